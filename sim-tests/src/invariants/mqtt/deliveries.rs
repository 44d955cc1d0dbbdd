//! MqttAtLeastOnce, MqttExactlyOnce and MqttKeepsOrder, checked on the messages that subscribers
//! pass to their applications. Each MQTT topic has one publisher and one QoS.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rmqtt_codec::types::QoS;

use crate::invariants::Findings;

/// The number of a subscription.
pub(crate) type SubscriptionIndex = usize;

#[derive(Debug)]
struct Message {
    topic: String,
    qos: QoS,
    /// The time of the first attempt.
    sent: Duration,
    /// Whether the broker accepted the message, once it has said so.
    is_accepted: Option<bool>,
}

#[derive(Debug)]
struct Subscription {
    client_id: String,
    qos: QoS,
    /// The arrival of the SUBACK.
    granted: Option<Duration>,
    is_ended: bool,
    /// Whether several clients share the messages, which then have no order.
    is_shared: bool,
    received: BTreeSet<usize>,
    /// The newest message received on each topic.
    newest: BTreeMap<String, usize>,
}

/// The published messages, and the subscriptions that match all of them. The payload of a message
/// is its number.
#[derive(Debug, Default)]
pub(crate) struct DeliveryHistory {
    messages: Vec<Message>,
    subscriptions: Vec<Subscription>,
}

impl DeliveryHistory {
    /// Registers a message before it is sent, and returns its number.
    pub(crate) fn add_message(&mut self, topic: &str, qos: QoS, sent: Duration) -> usize {
        self.messages.push(Message { topic: topic.to_owned(), qos, sent, is_accepted: None });
        self.messages.len() - 1
    }

    /// Records the PUBACK or PUBREC of a message.
    pub(crate) fn on_answered(&mut self, number: usize, is_accepted: bool) {
        self.messages[number].is_accepted = Some(is_accepted);
    }

    /// Returns the time at which a message was first sent.
    pub(crate) fn sent(&self, number: usize) -> Duration {
        self.messages[number].sent
    }

    /// Returns the accepted messages that were first sent after a time.
    pub(crate) fn accepted_since(&self, time: Duration) -> BTreeSet<usize> {
        let is_due = |message: &Message| message.is_accepted == Some(true) && time < message.sent;
        (0..self.messages.len()).filter(|number| is_due(&self.messages[*number])).collect()
    }

    /// Registers a subscription before its SUBSCRIBE is sent.
    pub(crate) fn add_subscription(&mut self, client_id: &str, qos: QoS) -> SubscriptionIndex {
        self.subscriptions.push(Subscription {
            client_id: client_id.to_owned(),
            qos,
            granted: None,
            is_ended: false,
            is_shared: false,
            received: BTreeSet::new(),
            newest: BTreeMap::new(),
        });
        self.subscriptions.len() - 1
    }

    /// Registers a shared subscription, which has received a message once any member has.
    pub(crate) fn add_shared(&mut self, name: &str) -> SubscriptionIndex {
        let index = self.add_subscription(name, QoS::AtLeastOnce);
        self.subscriptions[index].is_shared = true;
        index
    }

    pub(crate) fn on_granted(&mut self, index: SubscriptionIndex, now: Duration) {
        self.subscriptions[index].granted.get_or_insert(now);
    }

    /// Records the end of a session. It may miss later messages, but no earlier ones.
    pub(crate) fn on_ended(&mut self, index: SubscriptionIndex) {
        self.subscriptions[index].is_ended = true;
    }

    /// Checks a message. Returns whether the subscription has received it before.
    pub(crate) fn on_received(
        &mut self,
        index: SubscriptionIndex,
        topic: &str,
        qos: QoS,
        number: usize,
        findings: &Findings,
    ) -> bool {
        let subscription = &mut self.subscriptions[index];
        let what = format!("{} received message {number} on {topic}", subscription.client_id);
        let Some(message) = self.messages.get(number).filter(|sent| sent.topic == topic) else {
            findings.violated("NoPhantom", format!("{what}, which was not published"));
            return false;
        };
        if qos != message.qos.min(subscription.qos) {
            let expected = message.qos.min(subscription.qos) as u8;
            let detail = format!("{what} with QoS {} instead of {expected}", qos as u8);
            findings.violated("AttributesPreserved", detail);
        }
        if !subscription.received.insert(number) {
            if qos == QoS::ExactlyOnce {
                findings.violated("MqttExactlyOnce", format!("{what} twice"));
            }
            return true;
        }
        let newest = subscription.newest.entry(topic.to_owned()).or_insert(number);
        // The publisher did not wait for a rejected message, or for one before the subscription.
        let is_ordered = message.is_accepted != Some(false)
            && subscription.granted.is_some_and(|granted| granted < message.sent);
        if number < *newest && is_ordered && !subscription.is_shared {
            findings.violated("MqttKeepsOrder", format!("{what} after message {newest}"));
        }
        *newest = number.max(*newest);
        false
    }

    /// Describes an accepted message that a subscription has yet to receive.
    pub(crate) fn missing(&self) -> Option<String> {
        self.subscriptions.iter().find_map(|subscription| {
            let granted = subscription.granted?;
            let is_missing = |(number, message): &(usize, &Message)| {
                let is_passed = || subscription.newest.get(&message.topic) > Some(number);
                message.is_accepted == Some(true)
                    && granted < message.sent
                    && !subscription.received.contains(number)
                    && (!subscription.is_ended || is_passed())
            };
            let (number, message) = self.messages.iter().enumerate().find(is_missing)?;
            let id = &subscription.client_id;
            let topic = &message.topic;
            Some(format!("{id} never received message {number} on {topic}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    /// Returns a history with one subscription. Message 0 precedes it, and 1 to 3 follow.
    fn published(qos: QoS, subscribed: QoS) -> DeliveryHistory {
        let mut history = DeliveryHistory::default();
        let index = history.add_subscription("s", subscribed);
        history.on_granted(index, Duration::from_secs(1));
        for sent in [0, 2, 3, 4] {
            let number = history.add_message("t", qos, Duration::from_secs(sent));
            history.on_answered(number, true);
        }
        history
    }

    fn receive(history: &mut DeliveryHistory, qos: QoS, numbers: &[usize]) -> Vec<&'static str> {
        violations_of(|all| {
            numbers.iter().for_each(|number| _ = history.on_received(0, "t", qos, *number, all));
        })
    }

    #[test]
    fn only_qos_2_on_both_sides_forbids_duplicates() {
        let one = QoS::AtLeastOnce;
        let two = QoS::ExactlyOnce;
        assert_eq!(receive(&mut published(one, two), one, &[1, 2, 1]), HOLDS);
        assert_eq!(receive(&mut published(two, one), one, &[1, 2, 1]), HOLDS);
        assert_eq!(receive(&mut published(two, two), two, &[1, 2, 1]), ["MqttExactlyOnce"]);
        assert_eq!(receive(&mut published(two, two), one, &[1]), ["AttributesPreserved"]);
        assert_eq!(receive(&mut published(two, two), two, &[9]), ["NoPhantom"]);
    }

    #[test]
    fn first_deliveries_of_accepted_messages_are_in_order() {
        let qos = QoS::AtLeastOnce;
        assert_eq!(receive(&mut published(qos, qos), qos, &[1, 3, 2]), ["MqttKeepsOrder"]);
        let mut history = published(qos, qos);
        history.on_answered(2, false);
        assert_eq!(receive(&mut history, qos, &[1, 0, 3, 2]), HOLDS);
    }

    #[test]
    fn subscription_needs_the_accepted_messages_after_its_suback() {
        let qos = QoS::AtLeastOnce;
        let mut history = published(qos, qos);
        history.on_answered(2, false);
        receive(&mut history, qos, &[1]);
        assert_eq!(history.missing().as_deref(), Some("s never received message 3 on t"));
        receive(&mut history, qos, &[3]);
        assert_eq!(history.missing(), None);
    }

    #[test]
    fn shared_subscription_needs_every_message_in_any_order() {
        let mut history = DeliveryHistory::default();
        let qos = QoS::AtLeastOnce;
        let index = history.add_shared("s");
        history.on_granted(index, Duration::ZERO);
        for _ in 0..2 {
            let number = history.add_message("t", qos, Duration::from_secs(1));
            history.on_answered(number, true);
        }
        assert_eq!(receive(&mut history, qos, &[1]), HOLDS);
        assert_eq!(history.missing().as_deref(), Some("s never received message 0 on t"));
        assert_eq!(receive(&mut history, qos, &[0]), HOLDS);
        assert_eq!(history.missing(), None);
    }

    #[test]
    fn ended_session_may_miss_a_suffix_but_has_no_gap() {
        let qos = QoS::AtLeastOnce;
        let mut history = published(qos, qos);
        history.on_ended(0);
        receive(&mut history, qos, &[1]);
        assert_eq!(history.missing(), None);
        receive(&mut history, qos, &[3]);
        assert_eq!(history.missing().as_deref(), Some("s never received message 2 on t"));
    }
}
