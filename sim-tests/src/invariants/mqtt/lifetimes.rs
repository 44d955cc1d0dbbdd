//! SessionSurvives and SessionExpires for a client that returns after an absence, and the time at
//! which its will is due.

use std::fmt;
use std::time::Duration;

use crate::invariants::Findings;

/// The bounds on a time that a client cannot observe exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) earliest: Duration,
    /// `Duration::MAX` if there is no bound.
    pub(crate) latest: Duration,
}

/// The known state of a session after its connection has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Absence {
    /// The time at which the session learns of the end.
    pub(crate) ended: Window,
    /// The expiry interval. A request with an unknown outcome may have changed it.
    pub(crate) expiry: Window,
    pub(crate) will_delay: Duration,
    /// The most by which the nodes' clocks may shorten or lengthen an interval.
    pub(crate) clock_error: Duration,
}

impl Window {
    pub(crate) const ANY: Self = Self::starting(Duration::ZERO);
    pub(crate) const NEVER: Self = Self::starting(Duration::MAX);

    pub(crate) const fn starting(earliest: Duration) -> Self {
        Self { earliest, latest: Duration::MAX }
    }

    /// Returns the window between two times, in either order.
    pub(crate) fn between(one: Duration, other: Duration) -> Self {
        Self { earliest: one.min(other), latest: one.max(other) }
    }

    /// Moves the upper bound.
    pub(crate) fn extended(self, by: Duration) -> Self {
        Self { latest: self.latest.saturating_add(by), ..self }
    }

    pub(super) fn contains(self, time: Duration) -> bool {
        (self.earliest..=self.latest).contains(&time)
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NEVER => write!(f, "never"),
            Self { earliest, latest: Duration::MAX } => write!(f, "from {earliest:?} on"),
            Self { earliest, latest } => write!(f, "between {earliest:?} and {latest:?}"),
        }
    }
}

impl Absence {
    /// Returns the time at which the will is published: after its delay, or with the end of the
    /// session.
    pub(crate) fn will_due(self) -> Window {
        let Window { earliest, latest } = self.expiry;
        self.after(Window::between(earliest.min(self.will_delay), latest.min(self.will_delay)))
    }

    /// Returns the time at which the session ends.
    pub(crate) fn expires(self) -> Window {
        self.after(self.expiry)
    }

    /// Checks the Session Present flag of a CONNECT that took effect within `returned`.
    pub(crate) fn on_returned(
        self,
        client_id: &str,
        returned: Window,
        is_present: bool,
        findings: &Findings,
    ) {
        let expires = self.expires();
        let (invariant, state) = match is_present {
            true if returned.earliest > expires.latest => ("SessionExpires", "present"),
            false if returned.latest < expires.earliest => ("SessionSurvives", "gone"),
            true | false => return,
        };
        let detail = format!("the session of {client_id} was {state} {returned}");
        findings.violated(invariant, format!("{detail}, but expires {expires}"));
    }

    fn after(self, interval: Window) -> Window {
        Window {
            earliest: self.ended.earliest + interval.earliest.saturating_sub(self.clock_error),
            latest: self.ended.latest.saturating_add(interval.latest + self.clock_error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    const AT: fn(u64) -> Duration = Duration::from_secs;

    fn absence(expiry: (u64, u64), will_delay: u64, clock_error: u64) -> Absence {
        Absence {
            ended: Window::between(AT(10), AT(11)),
            expiry: Window::between(AT(expiry.0), AT(expiry.1)),
            will_delay: AT(will_delay),
            clock_error: AT(clock_error),
        }
    }

    fn returns(absence: Absence, at: u64, is_present: bool) -> Vec<&'static str> {
        let returned = Window::between(AT(at), AT(at + 1));
        violations_of(|all| absence.on_returned("a", returned, is_present, all))
    }

    #[test]
    fn session_is_present_until_its_expiry_and_gone_afterwards() {
        let exact = absence((5, 5), 0, 0);
        assert_eq!(returns(exact, 13, false), ["SessionSurvives"]);
        assert_eq!(returns(exact, 17, true), ["SessionExpires"]);
        for (at, is_present) in [(13, true), (14, false), (16, true), (17, false)] {
            assert_eq!(returns(exact, at, is_present), HOLDS);
        }
    }

    #[test]
    fn wrong_clocks_and_unknown_outcomes_widen_the_bounds() {
        for vague in [absence((5, 5), 0, 2), absence((7, 3), 0, 0)] {
            assert_eq!([returns(vague, 13, false), returns(vague, 17, true)], [HOLDS; 2]);
        }
    }

    #[test]
    fn will_is_due_after_its_delay_or_with_the_end_of_the_session() {
        assert_eq!(absence((5, 5), 2, 0).will_due(), Window::between(AT(12), AT(13)));
        assert_eq!(absence((1, 1), 2, 0).will_due(), Window::between(AT(11), AT(12)));
        assert_eq!(absence((5, 5), 2, 9).will_due(), Window::between(AT(10), AT(22)));
    }
}
