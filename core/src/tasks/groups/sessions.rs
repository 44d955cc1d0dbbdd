//! The members' sessions. They are kept in memory, and start afresh after a failover (rule N2).
//!
//! A heartbeat therefore writes nothing. A new coordinator gives every member a full timeout,
//! because the time without a coordinator would otherwise expire all members at once.
//!
//! Ended sessions are remembered for a while. This keeps the id of a member that has left from
//! joining again, and tells `transfers` what should happen to that member's leases.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::broker::command::Handoff;
use crate::ids::{MemberId, SubscriptionId};
use crate::marks::rare_branch;
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The maximum number of ended sessions that are remembered.
const ENDED_MAX: usize = 16_384;
/// The time after its timeout for which an ended session is remembered.
const ENDED_KEPT: Duration = Duration::from_secs(24 * 3_600);
/// The maximum number of timers that one step examines.
const TIMERS_PER_STEP_MAX: Limit<usize> = Limit::new(1_024, "session-timers", &[1]);
/// The interval at which a member's partitions are checked against the assignment.
const AUDIT_INTERVAL: Limit<Duration> =
    Limit::new(Duration::from_secs(60), "assignment-audit-ms", &[300, 2_000]);

/// A group, and one of its members.
type Key = (SubscriptionId, MemberId);

/// The sessions of all groups of a coordinator.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    live: BTreeMap<Key, Session>,
    /// One timer per live session. A heartbeat does not move it: it is set again when it fires.
    timers: BTreeSet<(Time, Key)>,
    /// The way in which each recent session ended, and their order with the time to forget each.
    ended: BTreeMap<Key, Handoff>,
    ended_order: VecDeque<(Key, Time)>,
}

#[derive(Debug)]
struct Session {
    timeout: Duration,
    heartbeat: Time,
    timer: Time,
    audited: Time,
}

impl Sessions {
    pub(super) fn begin(&mut self, key: Key, timeout: Duration, now: Time) {
        while let Some((old, _)) = self.ended_order.pop_front_if(|(_, until)| *until <= now) {
            self.ended.remove(&old);
        }
        let timer = now + timeout;
        self.timers.insert((timer, key.clone()));
        self.live.insert(key, Session { timeout, heartbeat: now, timer, audited: now });
    }

    /// Records a heartbeat. Returns whether the member's partitions are due for an audit.
    pub(super) fn renew(&mut self, key: &Key, now: Time) -> bool {
        let Some(session) = self.live.get_mut(key) else { return false };
        session.heartbeat = now;
        let is_due = now.since(session.audited) >= AUDIT_INTERVAL.get();
        if is_due {
            session.audited = now;
        }
        is_due
    }

    /// Ends a session, and remembers the treatment of the member's leases.
    pub(super) fn end(&mut self, key: Key, handoff: Handoff) {
        let Some(session) = self.live.remove(&key) else { return };
        self.timers.remove(&(session.timer, key.clone()));
        if self.ended_order.len() >= ENDED_MAX
            && let Some((oldest, _)) = self.ended_order.pop_front()
        {
            self.ended.remove(&oldest);
        }
        self.ended.insert(key.clone(), handoff);
        self.ended_order.push_back((key, session.deadline() + ENDED_KEPT));
    }

    /// The handoff with which a recent session ended.
    pub(super) fn ended(&self, key: &Key) -> Option<Handoff> {
        self.ended.get(key).copied()
    }

    /// The time since a member's last heartbeat.
    pub(super) fn idle(&self, key: &Key, now: Time) -> Duration {
        self.live.get(key).map_or(Duration::ZERO, |session| now.since(session.heartbeat))
    }

    /// Ends all expired sessions of one group, and returns the group and those members.
    pub(super) fn expire_group(&mut self, now: Time) -> Option<(SubscriptionId, Vec<MemberId>)> {
        let group = self.find_expired(now)?;
        rare_branch("member-expired", None);
        let of_group = self.live.range((group.clone(), MemberId(0))..);
        let expired: Vec<MemberId> = of_group
            .take_while(|((other, _), _)| *other == group)
            .filter(|(_, session)| session.deadline() <= now)
            .map(|((_, member), _)| *member)
            .collect();
        expired.iter().for_each(|&member| self.end((group.clone(), member), Handoff::Expire));
        Some((group, expired))
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub(super) fn check(&self, members: usize) -> Result<(), String> {
        let live = self.live.len();
        let timers = self.timers.len();
        let ended = self.ended.len();
        if live != members || timers != members || ended > ENDED_MAX {
            return Err(format!(
                "{members} members have {live} sessions, {timers} timers and {ended} ended sessions"
            ));
        }
        Ok(())
    }

    /// Sets the due timers of renewed sessions again, until it finds a group with an expired one.
    fn find_expired(&mut self, now: Time) -> Option<SubscriptionId> {
        for _ in 0..TIMERS_PER_STEP_MAX.get() {
            let (_, key) = self.timers.first().filter(|(at, _)| *at <= now)?.clone();
            let session = self.live.get_mut(&key).expect("every timer has a session");
            if session.deadline() <= now {
                return Some(key.0);
            }
            session.timer = session.deadline();
            if is_planted("renewed-session-lingers") {
                session.timer = now + session.timeout * 5;
            }
            self.timers.pop_first();
            self.timers.insert((session.timer, key));
        }
        None
    }
}

impl Session {
    fn deadline(&self) -> Time {
        self.heartbeat + self.timeout
    }
}
