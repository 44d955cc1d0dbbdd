//! Every message of a run, and the copy of the log against which deliveries are checked.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::log::Record;
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::tasks::mqtt::{LogPosition, MqttMessage};
use sprawl_core::time::WallTime;

use super::{CLOCK_ERROR, Run};
use crate::invariants::mqtt::ConnectionIndex;

/// The index of a message in the ledger, which is also its first user property.
pub(super) type MessageNumber = usize;

/// A message that a client has created.
pub(super) struct Entry {
    pub(super) number: MessageNumber,
    pub(super) topic: TopicName,
    pub(super) message: MqttMessage,
    /// A time before the message was stored.
    pub(super) created: Duration,
    pub(super) delay: Duration,
    pub(super) will_of: Option<ConnectionIndex>,
    /// A message with the same MQTT topic that must be stored first.
    pub(super) follows: Option<MessageNumber>,
    pub(super) is_accepted: bool,
    /// Whether the message is part of a request that must have no effect.
    pub(super) is_forbidden: bool,
    pub(super) stored: Option<Stored>,
}

pub(super) struct Stored {
    pub(super) position: LogPosition,
    pub(super) record: Record,
}

pub(super) struct Ledger {
    pub(super) entries: Vec<Entry>,
    logs: BTreeMap<PartitionId, Log>,
    pub(super) stored_wills: u64,
    /// The numbers of deliveries that nodes have called undeliverable, and with a reply.
    pub(super) attempted_discards: u64,
    pub(super) confirmed_discards: u64,
}

/// The part of a partition that has been read.
struct Log {
    end: LogPosition,
    /// The offset below which messages may have been trimmed.
    start: Offset,
    numbers: BTreeMap<Offset, MessageNumber>,
}

impl Entry {
    pub(super) fn is_below(&self, ends: &[LogPosition]) -> bool {
        let Some(Stored { position, .. }) = &self.stored else { return false };
        ends.iter().any(|end| end.partition == position.partition && position.offset < end.offset)
    }

    pub(super) fn expires_at(&self) -> Option<WallTime> {
        let stored_at = self.stored.as_ref()?.record.header().time;
        Some(WallTime(stored_at.0 + u64::from(self.message.expiry_secs?) * 1_000))
    }

    pub(super) fn may_have_expired(&self, now: Duration) -> bool {
        let Some(secs) = self.message.expiry_secs else { return false };
        self.created + Duration::from_secs(secs.into()) <= now + CLOCK_ERROR
    }

    /// Whether the message had expired on every node at a time.
    pub(super) fn had_expired(&self, time: WallTime) -> bool {
        self.expires_at().is_some_and(|at| at.0 + (CLOCK_ERROR.as_millis() as u64) < time.0)
    }

    pub(super) fn may_be_due(&self, now: Duration) -> bool {
        self.created + self.delay <= now + CLOCK_ERROR
    }
}

impl Ledger {
    pub(super) fn new(ends: Vec<LogPosition>) -> Self {
        let log = |end| Log { end, start: Offset(0), numbers: BTreeMap::new() };
        Self {
            entries: Vec::new(),
            logs: ends.into_iter().map(|end| (end.partition, log(end))).collect(),
            stored_wills: 0,
            attempted_discards: 0,
            confirmed_discards: 0,
        }
    }

    pub(super) fn ends(&self) -> Vec<LogPosition> {
        self.logs.values().map(|log| log.end.clone()).collect()
    }

    pub(super) fn start(&self, partition: PartitionId) -> Offset {
        self.logs[&partition].start
    }

    pub(super) fn on_trimming(&mut self, below: &LogPosition) {
        self.log(below.partition).start = below.offset;
    }

    pub(super) fn is_trimmed(&self, entry: &Entry) -> bool {
        let Some(Stored { position, .. }) = &entry.stored else { return false };
        position.offset < self.start(position.partition)
    }

    pub(super) fn at(&self, partition: PartitionId, offset: Offset) -> Option<&Entry> {
        Some(&self.entries[*self.logs.get(&partition)?.numbers.get(&offset)?])
    }

    /// Describes an accepted message that is not in the log.
    pub(super) fn missing(&self) -> Option<String> {
        let entry = self.entries.iter().find(|it| it.is_accepted && it.stored.is_none())?;
        Some(format!("message {} was accepted, but is not in its topic", entry.number))
    }

    /// Checks the next record of a partition.
    pub(super) fn on_stored(&mut self, partition: PartitionId, record: Record, run: &Run) {
        let cluster = &run.cluster;
        let message = MqttMessage::from_record(&record).expect("all keys are MQTT topics");
        let number = number_of(&message);
        let offset = record.header().offset;
        cluster.log(|| format!("message {number} is at offset {offset} of partition {partition}"));
        let log = self.log(partition);
        let position = LogPosition { offset, ..log.end.clone() };
        log.numbers.insert(offset, number);
        log.end.offset = offset.next();

        let entry = &self.entries[number];
        if message != entry.message || position.topic != entry.topic {
            cluster.violated("SessionMatchesModel", format!("message {number} was changed"));
        }
        if entry.is_forbidden {
            let detail = format!("message {number} was stored, but its update had to be refused");
            cluster.violated("SessionMatchesModel", detail);
        }
        if let Some(earlier) = entry.follows.filter(|it| self.entries[*it].stored.is_none()) {
            let detail = format!("message {number} was stored before message {earlier}");
            cluster.violated("MqttKeepsOrder", detail);
        }
        if let Some(connection) = entry.will_of {
            if cluster.now() < run.plan.wills_allowed_from() {
                let detail =
                    format!("the will of connection {connection} did not wait for its grant");
                cluster.violated("WillIsTimely", detail);
            }
            self.stored_wills += 1;
            let now = cluster.now();
            run.connections.borrow_mut().on_will(connection, "the topic", now, &cluster.findings());
        } else if entry.stored.is_some() {
            cluster.violated("MqttExactlyOnce", format!("message {number} was stored twice"));
        }
        self.entries[number].stored = Some(Stored { position, record });
    }

    fn log(&mut self, partition: PartitionId) -> &mut Log {
        self.logs.get_mut(&partition).expect("the partition holds MQTT messages")
    }
}

pub(super) fn number_of(message: &MqttMessage) -> MessageNumber {
    let number = message.user_properties.first().and_then(|(_, value)| value.parse().ok());
    number.expect("a message keeps its first user property")
}
