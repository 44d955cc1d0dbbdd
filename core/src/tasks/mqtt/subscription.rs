//! MQTT subscriptions, and the way in which they select a message. These are stored forms.

use serde::{Deserialize, Serialize};

use super::message::{MqttMessage, Qos};
use crate::cluster::metadata::Partition;
use crate::ids::{Offset, PartitionId, TopicName};
use crate::mqtt_topic::TopicFilter;

/// The maximum number of subscription identifiers for which a client receives one message.
pub const IDENTIFIERS_MAX: usize = 32;

/// An offset in a partition: the place of a message, or the end of the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogPosition {
    /// The Sprawl topic.
    pub topic: TopicName,
    /// The partition's number within the topic.
    pub number: u32,
    /// The partition's id, which tells it from one of a re-created topic.
    pub partition: PartitionId,
    /// The offset.
    pub offset: Offset,
}

/// The options of a subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SubscriptionOptions {
    /// The granted quality of service.
    pub qos: Qos,
    /// Whether the client's own messages are left out.
    pub no_local: bool,
    /// Whether messages keep their retain flag.
    pub retain_as_published: bool,
    /// The Subscription Identifier.
    pub identifier: Option<u32>,
}

/// A subscription of a session.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MqttSubscription {
    /// The filter. A shared one is only stored: the task queues nothing for it.
    pub filter: TopicFilter,
    /// The options.
    pub options: SubscriptionOptions,
    /// The end of each partition of the Sprawl topics that the subscription reads, at its start.
    /// For a shared filter it is the start of the share, which old rows lack.
    pub from: Vec<LogPosition>,
}

/// The form in which a client receives a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DeliveryOptions {
    /// The quality of service.
    pub qos: Qos,
    /// The retain flag.
    pub retain: bool,
    /// The Subscription Identifier, if any. Only a delivery that 0.3.0 stored may have several.
    pub identifiers: Vec<u32>,
}

impl MqttSubscription {
    /// Whether the message at `position` is in one of the subscription's Sprawl topics, and was
    /// stored after its start. A partition that was created later is read from its first message.
    #[must_use]
    pub fn covers(&self, position: &LogPosition) -> bool {
        let is_later =
            |end: &LogPosition| end.partition == position.partition && end.offset > position.offset;
        self.from.iter().any(|end| end.topic == position.topic) && !self.from.iter().any(is_later)
    }

    /// Takes the start of the subscription that this one replaces, so that no message is skipped.
    pub(super) fn after(mut self, old: &Self) -> Self {
        for end in &mut self.from {
            end.offset = old.start(&end.topic, end.number, end.partition).unwrap_or(end.offset);
        }
        self
    }

    /// Returns the first offset of a partition that the subscription covers, if it reads it.
    pub(super) fn start_in(&self, partition: &Partition) -> Option<Offset> {
        self.start(&partition.topic, partition.number, partition.id)
    }

    /// Puts the starts in the order in which a session keeps and searches them.
    pub(super) fn sorted(mut self) -> Self {
        self.from.sort_by(|one, other| (&one.topic, one.number).cmp(&(&other.topic, other.number)));
        self
    }

    fn start(&self, topic: &TopicName, number: u32, id: PartitionId) -> Option<Offset> {
        let at = self.from.partition_point(|end| (&end.topic, end.number) < (topic, number));
        // A partition that was added later has no start, but follows one of its topic.
        let nearest = self.from[at.saturating_sub(1)..].iter().take(2);
        let own = nearest.filter(|end| end.topic == *topic);
        own.map(|end| if end.partition == id { end.offset } else { Offset(0) }).max()
    }
}

impl DeliveryOptions {
    /// Returns the form for one subscription that matches a message, or `None` if No Local leaves
    /// the message out.
    #[must_use]
    pub fn of(message: &MqttMessage, client: &str, options: &SubscriptionOptions) -> Option<Self> {
        if options.no_local && message.publisher.as_deref() == Some(client) {
            return None;
        }
        Some(Self {
            qos: options.qos.min(message.qos),
            retain: message.retain && options.retain_as_published,
            identifiers: Vec::from_iter(options.identifier),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a subscription with these topics, partition numbers, partition ids and offsets.
    fn starting(starts: &[(&str, u32, u64, u64)]) -> MqttSubscription {
        let position = |&(topic, number, id, offset): &(&str, u32, u64, u64)| {
            let topic = topic.parse().expect("a name");
            LogPosition { topic, number, partition: PartitionId(id), offset: Offset(offset) }
        };
        let filter = "#".parse().expect("a filter");
        let options = SubscriptionOptions::default();
        MqttSubscription { filter, options, from: starts.iter().map(position).collect() }
    }

    #[test]
    fn replacement_keeps_starts_and_reads_newer_partitions_from_their_first_message() {
        let old = starting(&[("d", 0, 1, 5), ("b", 0, 2, 6), ("b", 1, 3, 7)]).sorted();
        let start = |topic, number, id| starting(&[(topic, number, id, 9)]).after(&old).from;
        let start = |topic, number, id| start(topic, number, id)[0].offset.0;
        assert_eq!([start("d", 0, 1), start("b", 0, 2), start("b", 1, 3)], [5, 6, 7]);
        assert_eq!([start("b", 2, 4), start("d", 7, 4), start("d", 0, 4)], [0; 3]);
        assert_eq!([start("a", 0, 4), start("c", 0, 4), start("e", 0, 4)], [9; 3]);
    }
}
