//! OneActingConnection, SessionSurvives, WillAtMostOnce, WillOnlyAfterFailure and WillIsTimely,
//! checked on the connections of all client ids.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Window;
use crate::invariants::Findings;

/// The number of a connection, which is also the payload of its will.
pub(crate) type ConnectionIndex = usize;

#[derive(Debug)]
struct Connection {
    client_id: String,
    /// The arrival of a successful CONNACK. The connection began to act no later than this.
    accepted: Option<Duration>,
    /// A time before which the connection had not stopped acting.
    active_until: Duration,
    /// Whether the will must be published.
    is_will_due: bool,
    /// Whether a normal DISCONNECT is known to have taken effect.
    is_disconnected: bool,
    /// The first arrival of the will at any subscriber.
    will_seen: Option<Duration>,
    /// The time in which the will must arrive, if it does.
    will_window: Window,
}

/// The connections of a run, including failed attempts.
#[derive(Debug, Default)]
pub(crate) struct ConnectionHistory {
    connections: Vec<Connection>,
    /// The client ids whose sessions must be present.
    sessions: BTreeSet<String>,
    /// The wills that arrived, each with its subscriber.
    wills: BTreeSet<(ConnectionIndex, String)>,
}

impl ConnectionHistory {
    /// Registers a connection before its CONNECT is sent.
    pub(crate) fn add(&mut self, client_id: &str, now: Duration) -> ConnectionIndex {
        self.connections.push(Connection {
            client_id: client_id.to_owned(),
            accepted: None,
            active_until: now,
            is_will_due: false,
            is_disconnected: false,
            will_seen: None,
            will_window: Window::ANY,
        });
        self.connections.len() - 1
    }

    pub(crate) fn on_accepted(&mut self, index: ConnectionIndex, now: Duration) {
        self.connections[index].accepted = Some(now);
    }

    /// Checks the Session Present flag for a client that never ends its session.
    pub(crate) fn on_resumed(&mut self, client_id: &str, is_present: bool, findings: &Findings) {
        if !self.sessions.insert(client_id.to_owned()) && !is_present {
            findings.violated("SessionSurvives", format!("the session of {client_id} is gone"));
        }
    }

    /// Returns the client ids whose sessions must be present.
    pub(crate) fn lasting_sessions(&self) -> &BTreeSet<String> {
        &self.sessions
    }

    /// Checks that a connection was entitled to an operation that began at `began` and succeeded.
    pub(crate) fn on_acted(
        &mut self,
        index: ConnectionIndex,
        began: Duration,
        findings: &Findings,
    ) {
        let connection = &mut self.connections[index];
        connection.active_until = connection.active_until.max(began);
        let connection = &self.connections[index];
        let began_before = |first: &Connection, second: &Connection| {
            first.accepted.is_some_and(|accepted| accepted < second.active_until)
        };
        let overlaps = |(number, other): &(usize, &Connection)| {
            *number != index
                && other.client_id == connection.client_id
                && began_before(other, connection)
                && began_before(connection, other)
        };
        if let Some((other, _)) = self.connections.iter().enumerate().find(overlaps) {
            let id = &connection.client_id;
            let detail = format!("connections {other} and {index} both acted for {id}");
            findings.violated("OneActingConnection", detail);
        }
        self.check_will(index, findings);
    }

    /// Records that a connection with a will ended without a DISCONNECT, and that its session does
    /// not resume before the will's delay has passed.
    pub(crate) fn on_failed(&mut self, index: ConnectionIndex) {
        self.connections[index].is_will_due = true;
    }

    /// Records the time in which a will must arrive, if it does.
    pub(crate) fn expect_will(
        &mut self,
        index: ConnectionIndex,
        window: Window,
        findings: &Findings,
    ) {
        self.connections[index].will_window = window;
        self.check_will(index, findings);
    }

    /// Records that a normal DISCONNECT took effect.
    pub(crate) fn on_disconnected(&mut self, index: ConnectionIndex, findings: &Findings) {
        self.connections[index].is_disconnected = true;
        self.check_will(index, findings);
    }

    /// Checks a will that a subscriber received with QoS 2.
    pub(crate) fn on_will(
        &mut self,
        index: ConnectionIndex,
        subscriber: &str,
        now: Duration,
        findings: &Findings,
    ) {
        if !self.wills.insert((index, subscriber.to_owned())) {
            let detail = format!("{subscriber} received the will of connection {index} twice");
            findings.violated("WillAtMostOnce", detail);
        }
        self.connections[index].will_seen.get_or_insert(now);
        self.check_will(index, findings);
    }

    /// Describes a will that is due and that no subscriber has received.
    pub(crate) fn missing_will(&self) -> Option<String> {
        let is_missing = |one: &Connection| one.is_will_due && one.will_seen.is_none();
        let index = self.connections.iter().position(is_missing)?;
        let id = &self.connections[index].client_id;
        Some(format!("the will of connection {index} of {id} never arrived"))
    }

    fn check_will(&self, index: ConnectionIndex, findings: &Findings) {
        let connection = &self.connections[index];
        let window = connection.will_window;
        if let Some(seen) = connection.will_seen.filter(|seen| !window.contains(*seen)) {
            let id = &connection.client_id;
            let detail = format!("the will of {id} arrived at {seen:?}, but was due {window}");
            findings.violated("WillIsTimely", detail);
        }
        let reason = match connection.will_seen {
            Some(_) if connection.is_disconnected => "ended with a normal DISCONNECT",
            Some(seen) if seen < connection.active_until => "acted afterwards",
            Some(_) | None => return,
        };
        let detail = format!("the will of connection {index} was published, but it {reason}");
        findings.violated("WillOnlyAfterFailure", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    const AT: fn(u64) -> Duration = Duration::from_secs;

    /// Returns a history of connections, each with the times of its CONNECT and CONNACK.
    fn connected(connections: &[(&str, u64, u64)]) -> ConnectionHistory {
        let mut history = ConnectionHistory::default();
        for &(client_id, sent, accepted) in connections {
            let index = history.add(client_id, AT(sent));
            history.on_accepted(index, AT(accepted));
        }
        history
    }

    #[test]
    fn replaced_connection_finishes_only_earlier_operations() {
        let mut history = connected(&[("a", 0, 1), ("b", 2, 3), ("a", 4, 6)]);
        assert_eq!(violations_of(|all| history.on_acted(0, AT(5), all)), HOLDS);
        assert_eq!(violations_of(|all| history.on_acted(2, AT(7), all)), HOLDS);
        assert_eq!(violations_of(|all| history.on_acted(0, AT(7), all)), ["OneActingConnection"]);
    }

    #[test]
    fn only_one_of_two_concurrent_connections_acts() {
        for (first, second) in [(0, 1), (1, 0)] {
            let mut history = connected(&[("a", 0, 2), ("a", 1, 3)]);
            assert_eq!(violations_of(|all| history.on_acted(first, AT(5), all)), HOLDS);
            let found = violations_of(|all| history.on_acted(second, AT(4), all));
            assert_eq!(found, ["OneActingConnection"]);
        }
    }

    #[test]
    fn session_is_present_after_its_first_connack() {
        let mut history = ConnectionHistory::default();
        let mut resume = |is_present| violations_of(|all| history.on_resumed("a", is_present, all));
        assert_eq!([resume(false), resume(true)], [HOLDS; 2]);
        assert_eq!(resume(false), ["SessionSurvives"]);
    }

    #[test]
    fn due_will_arrives_once_per_subscriber() {
        let mut history = connected(&[("a", 0, 1)]);
        history.on_failed(0);
        assert!(history.missing_will().is_some());
        let mut receive = |by| violations_of(|all| history.on_will(0, by, AT(2), all));
        assert_eq!([receive("s"), receive("t")], [HOLDS; 2]);
        assert_eq!(receive("s"), ["WillAtMostOnce"]);
        assert_eq!(history.missing_will(), None);
    }

    #[test]
    fn will_arrives_within_its_window() {
        let window = Window { earliest: AT(4), latest: AT(6) };
        let arrives_at = |secs| {
            let mut history = connected(&[("a", 0, 1)]);
            history.on_will(0, "s", AT(secs), &Findings::default());
            violations_of(|all| history.expect_will(0, window, all))
        };
        assert_eq!(arrives_at(5), HOLDS);
        assert_eq!([arrives_at(3), arrives_at(7)], [["WillIsTimely"]; 2]);
    }

    #[test]
    fn will_contradicts_a_disconnect_or_a_later_operation() {
        let mut history = connected(&[("a", 0, 1), ("b", 0, 1), ("c", 0, 1)]);
        history.on_disconnected(0, &Findings::default());
        let mut receive = |index| violations_of(|all| history.on_will(index, "s", AT(3), all));
        assert_eq!(receive(0), ["WillOnlyAfterFailure"]);
        assert_eq!([receive(1), receive(2)], [HOLDS; 2]);
        assert_eq!(violations_of(|all| history.on_disconnected(1, all)), ["WillOnlyAfterFailure"]);
        assert_eq!(violations_of(|all| history.on_acted(2, AT(2), all)), HOLDS);
        assert_eq!(violations_of(|all| history.on_acted(2, AT(4), all)), ["WillOnlyAfterFailure"]);
    }
}
