//! MqttFollowsSubscriptions, MqttAtMostOnce and NoExpiredDelivery, checked on the messages of a
//! client that has topics to itself, and changes its subscriptions one at a time.

use std::collections::{BTreeMap, BTreeSet};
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
    /// The identifier and the QoS of each copy that has yet to arrive.
    awaited: Vec<(Vec<u32>, QoS)>,
    /// The filters for which it has arrived with its own QoS, and not as a retained message. `None`
    /// stands for all without an identifier.
    streamed_for: BTreeSet<Option<String>>,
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

    /// Registers a message before it is sent, and returns its number.
    pub(crate) fn add_message(&mut self, echo: Echo) -> usize {
        let forms = echo.forms(self.current().subscriptions.values());
        let message = Published {
            echo,
            state: self.states.len() - 1,
            expired_by: None,
            awaited: forms.into_iter().map(|(qos, _, identifiers)| (identifiers, qos)).collect(),
            streamed_for: BTreeSet::new(),
        };
        self.messages.push(message);
        self.messages.len() - 1
    }

    /// Records that a message need not arrive.
    pub(crate) fn excuse(&mut self, number: usize) {
        self.messages[number].awaited.clear();
    }

    /// Records that the copies of a message with QoS 0 need not arrive.
    pub(crate) fn excuse_qos_0(&mut self, number: usize) {
        self.messages[number].awaited.retain(|(_, qos)| *qos != QoS::AtMostOnce);
    }

    /// Records a time by which a message has expired.
    pub(crate) fn on_expiring(&mut self, number: usize, expired_by: Duration) {
        self.messages[number].expired_by = Some(expired_by);
    }

    /// Describes a message of which a copy has yet to arrive.
    pub(crate) fn missing(&self) -> Option<String> {
        let number = self.messages.iter().position(|message| !message.awaited.is_empty())?;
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
        let filter = identifiers.first().and_then(|identifier| self.filter_of(*identifier));
        let message = &mut self.messages[number];
        message.awaited.retain(|(awaited, _)| awaited.as_slice() != identifiers);
        if !retain && qos == message.echo.qos && !message.streamed_for.insert(filter) {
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
                if may_be_retained { echo.forms(state.reads_retained.iter()) } else { Vec::new() };
            let retained = retained
                .into_iter()
                .map(|(qos, _, identifiers)| (qos.min(qos_max), true, identifiers));
            let mut forms = echo.forms(state.subscriptions.values()).into_iter().chain(retained);
            *position >= message.state.max(self.session_start) && forms.any(|one| one == *form)
        };
        states.find(explains).map(|(_, state)| state.sent)
    }

    fn filter_of(&self, identifier: u32) -> Option<String> {
        let mut all = self.states.iter().flat_map(|state| state.subscriptions.values());
        all.find(|one| one.identifier == Some(identifier)).map(|one| one.filter.clone())
    }

    fn current(&self) -> &State {
        self.states.last().expect("there is a first state")
    }
}

impl Echo {
    /// Returns the copies that subscriptions get of this message: one for each identifier, and one
    /// for all that have none.
    fn forms<'a>(&self, subscriptions: impl Iterator<Item = &'a Subscription>) -> Vec<Form> {
        let wants = |one: &&Subscription| {
            let prefix = one.filter.strip_suffix('+');
            prefix.map_or(one.filter == self.topic, |prefix| self.topic.starts_with(prefix))
                && !(one.options.no_local && self.is_own)
        };
        let mut forms: BTreeMap<Option<u32>, Form> = BTreeMap::new();
        for one in subscriptions.filter(wants) {
            let lowest = (QoS::AtMostOnce, false, Vec::from_iter(one.identifier));
            let (qos, retain, _) = forms.entry(one.identifier).or_insert(lowest);
            *qos = one.options.qos.min(self.qos).max(*qos);
            *retain |= self.retain && one.options.retain_as_published;
        }
        forms.into_values().collect()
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
            number: history.add_message(echo),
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
    fn overlapping_subscriptions_each_get_one_copy_at_their_own_qos() {
        let mut history = subscribed(QoS::AtMostOnce);
        subscribe(&mut history, "t/+", QoS::ExactlyOnce, 2);
        let one = publish(&mut history, QoS::ExactlyOnce, false);
        assert_eq!(receive(&mut history, &one), UNWANTED);
        assert_eq!(receive(&mut history, &Arrival { identifiers: &[1, 2], ..one }), UNWANTED);
        assert_eq!(receive(&mut history, &Arrival { qos: QoS::AtMostOnce, ..one }), HOLDS);
        history.excuse_qos_0(one.number);
        assert_eq!(history.missing().as_deref(), Some("c never received message 0 on t/a"));
        assert_eq!(receive(&mut history, &Arrival { identifiers: &[2], ..one }), HOLDS);
        assert_eq!(history.missing(), None);
        subscribe(&mut history, "t/+", QoS::ExactlyOnce, 3);
        let again = Arrival { identifiers: &[3], ..one };
        assert_eq!(receive(&mut history, &again), ["MqttExactlyOnce"]);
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
