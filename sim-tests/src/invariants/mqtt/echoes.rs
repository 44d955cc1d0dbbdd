//! MqttFollowsSubscriptions, MqttAtMostOnce and NoExpiredDelivery, checked on the messages of a
//! client that has topics to itself, and changes its subscriptions one at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use rmqtt_codec::types::QoS;
use rmqtt_codec::v5::{RetainHandling, SubscriptionOptions};

use crate::invariants::{Findings, wording};

/// A subscription. Its filter is a topic name, or ends with its only `+`.
#[derive(Clone, Debug)]
pub(crate) struct Subscription {
    pub(crate) filter: String,
    pub(crate) options: SubscriptionOptions,
    pub(crate) identifier: Option<u32>,
}

/// A change of the client's subscriptions.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Subscribe(Subscription),
    Unsubscribe(String),
    CleanStart,
}

/// A message on one of the client's topics.
#[derive(Clone, Debug)]
pub(crate) struct Echo {
    pub(crate) topic: String,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    /// Whether the client itself publishes it.
    pub(crate) is_own: bool,
}

/// A message as the client received it.
#[derive(Debug)]
pub(crate) struct Arrival<'a> {
    pub(crate) number: usize,
    pub(crate) topic: &'a str,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) identifiers: &'a [u32],
    pub(crate) is_duplicate: bool,
    /// The time of the connection's CONNECT.
    pub(crate) connected: Duration,
}

/// The QoS, the retain flag and the Subscription Identifiers of a delivery.
type Form = (QoS, bool, Vec<u32>);

/// The subscriptions after a change.
#[derive(Debug, Default)]
struct State {
    subscriptions: BTreeMap<String, Subscription>,
    /// The subscription that the change added, if it gets the retained messages.
    reads_retained: Option<Subscription>,
    /// The time at which the change was first sent.
    sent: Duration,
}

#[derive(Debug)]
struct Published {
    echo: Echo,
    /// The position of the state in which the message was first sent.
    state: usize,
    expired_by: Option<Duration>,
    is_awaited: bool,
    /// Whether it has arrived with its own QoS, and not as a retained message.
    has_streamed: bool,
}

/// The changes and the messages of one client id. The payload of a message is its number.
#[derive(Debug)]
pub(crate) struct EchoHistory {
    client_id: String,
    is_persistent: bool,
    states: Vec<State>,
    /// The position of the first state of the current session.
    session_start: usize,
    messages: Vec<Published>,
}

impl EchoHistory {
    pub(crate) fn new(client_id: &str, is_persistent: bool) -> Self {
        let client_id = client_id.to_owned();
        let states = vec![State::default()];
        Self { client_id, is_persistent, states, session_start: 0, messages: Vec::new() }
    }

    /// Registers a change before it is sent. It must be acknowledged before the next message is.
    pub(crate) fn add_change(&mut self, change: Change, sent: Duration) {
        let subscriptions = self.current().subscriptions.clone();
        let mut state = State { subscriptions, reads_retained: None, sent };
        match change {
            Change::Subscribe(new) => {
                let is_new = state.subscriptions.insert(new.filter.clone(), new.clone()).is_none();
                state.reads_retained = match new.options.retain_handling {
                    RetainHandling::AtSubscribe => Some(new),
                    RetainHandling::AtSubscribeNew => is_new.then_some(new),
                    RetainHandling::NoAtSubscribe => None,
                };
            }
            Change::Unsubscribe(filter) => _ = state.subscriptions.remove(&filter),
            Change::CleanStart => {
                state.subscriptions.clear();
                self.session_start = self.states.len();
            }
        }
        self.states.push(state);
    }

    /// Registers a message before it is sent. Returns its number, and the QoS with which the
    /// current subscriptions get it, if they do.
    pub(crate) fn add_message(&mut self, echo: Echo) -> (usize, Option<QoS>) {
        let qos = echo.form(self.current().subscriptions.values()).map(|(qos, ..)| qos);
        let message = Published {
            echo,
            state: self.states.len() - 1,
            expired_by: None,
            is_awaited: qos.is_some(),
            has_streamed: false,
        };
        self.messages.push(message);
        (self.messages.len() - 1, qos)
    }

    /// Records that a message need not arrive.
    pub(crate) fn excuse(&mut self, number: usize) {
        self.messages[number].is_awaited = false;
    }

    /// Records a time by which a message has expired.
    pub(crate) fn on_expiring(&mut self, number: usize, expired_by: Duration) {
        self.messages[number].expired_by = Some(expired_by);
    }

    /// Describes a message that has yet to arrive.
    pub(crate) fn missing(&self) -> Option<String> {
        let number = self.messages.iter().position(|message| message.is_awaited)?;
        let id = &self.client_id;
        let topic = &self.messages[number].echo.topic;
        Some(format!("{id} never received message {number} on {topic}"))
    }

    pub(crate) fn on_received(&mut self, arrival: &Arrival<'_>, findings: &Findings) {
        let Arrival { number, topic, qos, retain, identifiers, .. } = *arrival;
        let what = format!("{} received message {number} on {topic}", self.client_id);
        let Some(message) = self.messages.get(number).filter(|sent| sent.echo.topic == topic)
        else {
            return findings.violated("NoPhantom", format!("{what}, which was not published"));
        };
        let Some(requested) = self.requested(message, &(qos, retain, identifiers.to_vec())) else {
            let form = format!(
                "QoS {}, retain {retain} and identifiers {}",
                qos as u8,
                wording::list(identifiers)
            );
            let detail = format!("{what} with {form}, which no subscription since asked for");
            return findings.violated("MqttFollowsSubscriptions", detail);
        };
        // A delivery that has begun is finished, even if the message expires meanwhile.
        let began = requested.max(arrival.connected);
        if !arrival.is_duplicate && message.expired_by.is_some_and(|expired| expired < began) {
            findings.violated("NoExpiredDelivery", format!("{what} after its expiry"));
        }
        let message = &mut self.messages[number];
        message.is_awaited = false;
        if !retain && qos == message.echo.qos && std::mem::replace(&mut message.has_streamed, true)
        {
            match qos {
                QoS::AtMostOnce => findings.violated("MqttAtMostOnce", format!("{what} twice")),
                QoS::AtLeastOnce => {}
                QoS::ExactlyOnce => findings.violated("MqttExactlyOnce", format!("{what} twice")),
            }
        }
    }

    /// Returns the time of the first change that explains a delivery. The broker may match a
    /// message in any state from its first sending on, since it matches some time after storing.
    fn requested(&self, message: &Published, form: &Form) -> Option<Duration> {
        let echo = &message.echo;
        let mut states = self.states.iter().enumerate();
        let qos_max = if self.is_persistent { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
        let explains = |(position, state): &(usize, &State)| {
            let may_be_retained = echo.retain && *position > message.state;
            let retained =
                if may_be_retained { echo.form(state.reads_retained.iter()) } else { None };
            let retained =
                retained.map(|(qos, _, identifiers)| (qos.min(qos_max), true, identifiers));
            *position >= message.state.max(self.session_start)
                && [echo.form(state.subscriptions.values()), retained]
                    .iter()
                    .flatten()
                    .any(|one| one == form)
        };
        states.find(explains).map(|(_, state)| state.sent)
    }

    fn current(&self) -> &State {
        self.states.last().expect("there is a first state")
    }
}

impl Echo {
    /// Returns the one delivery that subscriptions get of this message, if they get any.
    fn form<'a>(&self, subscriptions: impl Iterator<Item = &'a Subscription>) -> Option<Form> {
        let wants = |one: &&Subscription| {
            let prefix = one.filter.strip_suffix('+');
            prefix.map_or(one.filter == self.topic, |prefix| self.topic.starts_with(prefix))
                && !(one.options.no_local && self.is_own)
        };
        let matching: Vec<_> = subscriptions.filter(wants).collect();
        let qos = matching.iter().map(|one| one.options.qos).max()?.min(self.qos);
        let retain = self.retain && matching.iter().any(|one| one.options.retain_as_published);
        let mut identifiers: Vec<u32> = matching.iter().filter_map(|one| one.identifier).collect();
        identifiers.sort_unstable();
        Some((qos, retain, identifiers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    const AT: fn(u64) -> Duration = Duration::from_secs;
    const UNWANTED: [&str; 1] = ["MqttFollowsSubscriptions"];

    fn subscribe(history: &mut EchoHistory, filter: &str, qos: QoS, identifier: u32) {
        let options = SubscriptionOptions { qos, ..SubscriptionOptions::default() };
        let new = Subscription { filter: filter.to_owned(), options, identifier: Some(identifier) };
        history.add_change(Change::Subscribe(new), AT(0));
    }

    /// Returns a history with subscription 1 to `t/a`.
    fn subscribed(qos: QoS) -> EchoHistory {
        let mut history = EchoHistory::new("c", true);
        subscribe(&mut history, "t/a", qos, 1);
        history
    }

    fn publish(history: &mut EchoHistory, qos: QoS, retain: bool) -> Arrival<'static> {
        let echo = Echo { topic: "t/a".to_owned(), qos, retain, is_own: true };
        Arrival {
            number: history.add_message(echo).0,
            topic: "t/a",
            qos,
            retain: false,
            identifiers: &[1],
            is_duplicate: false,
            connected: AT(0),
        }
    }

    fn receive(history: &mut EchoHistory, arrival: &Arrival<'_>) -> Vec<&'static str> {
        violations_of(|all| history.on_received(arrival, all))
    }

    #[test]
    fn only_messages_from_before_an_unsubscribe_may_follow_it() {
        let mut history = subscribed(QoS::AtLeastOnce);
        let before = publish(&mut history, QoS::AtLeastOnce, false);
        history.add_change(Change::Unsubscribe("t/a".to_owned()), AT(0));
        let after = publish(&mut history, QoS::AtLeastOnce, false);
        assert_eq!(history.missing().as_deref(), Some("c never received message 0 on t/a"));
        assert_eq!(receive(&mut history, &before), HOLDS);
        assert_eq!(history.missing(), None);
        assert_eq!(receive(&mut history, &after), UNWANTED);
        history.add_change(Change::CleanStart, AT(0));
        assert_eq!(receive(&mut history, &before), UNWANTED);
    }

    #[test]
    fn overlapping_subscriptions_get_one_message_at_their_highest_qos() {
        let mut history = subscribed(QoS::AtMostOnce);
        subscribe(&mut history, "t/+", QoS::ExactlyOnce, 2);
        let one = publish(&mut history, QoS::ExactlyOnce, false);
        assert_eq!(receive(&mut history, &one), UNWANTED);
        let both = Arrival { identifiers: &[1, 2], ..one };
        assert_eq!(receive(&mut history, &both), HOLDS);
        assert_eq!(receive(&mut history, &both), ["MqttExactlyOnce"]);
    }

    #[test]
    fn qos_0_message_arrives_again_only_as_the_retained_one() {
        let mut history = subscribed(QoS::AtLeastOnce);
        let streamed = publish(&mut history, QoS::AtMostOnce, true);
        let retained = Arrival { retain: true, ..streamed };
        assert_eq!(receive(&mut history, &streamed), HOLDS);
        assert_eq!(receive(&mut history, &retained), UNWANTED);
        subscribe(&mut history, "t/a", QoS::AtLeastOnce, 1);
        assert_eq!(receive(&mut history, &retained), HOLDS);
        assert_eq!(receive(&mut history, &streamed), ["MqttAtMostOnce"]);
    }

    #[test]
    fn expired_message_is_only_sent_again() {
        let mut history = subscribed(QoS::AtLeastOnce);
        let timely = publish(&mut history, QoS::AtLeastOnce, false);
        history.on_expiring(timely.number, AT(2));
        let late = Arrival { connected: AT(3), ..timely };
        assert_eq!(receive(&mut history, &timely), HOLDS);
        assert_eq!(receive(&mut history, &Arrival { is_duplicate: true, ..late }), HOLDS);
        assert_eq!(receive(&mut history, &late), ["NoExpiredDelivery"]);
    }
}
