//! The outcomes of publishes and appends: limits, deduplication and conditions.

use std::collections::BTreeSet;

use super::{Entry, Log, Message, Model, Place, Topic};
use crate::worlds::cluster::http_api::times::{CLOCK_ERROR, Window, millis};

/// The number of a writer's batches whose retries get the original offset.
const REMEMBERED_BATCHES: usize = 5;

/// A message to publish.
#[derive(Clone, Default)]
pub(crate) struct Draft {
    pub(crate) topic: String,
    pub(crate) message: Message,
    pub(crate) ttl: Option<u64>,
    pub(crate) delay: Option<u64>,
    pub(crate) deliver_at: Option<u64>,
    pub(crate) expected_offset: Option<u64>,
    /// Whether the request names the producer, but leaves its sequence number out.
    pub(crate) omits_sequence: bool,
}

/// An atomic batch.
pub(crate) struct Append {
    pub(crate) messages: Vec<Message>,
    /// The TTL and the delay of the first message. The others have none of their own.
    pub(crate) timing: Draft,
    pub(crate) writer: Option<(String, Writer)>,
    pub(crate) expected_offset: Option<u64>,
}

/// The position of a writer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Writer {
    pub(crate) epoch: u64,
    pub(crate) sequence: u64,
}

pub(crate) enum Verdict {
    Stored {
        partition: usize,
        offset: u64,
        is_duplicate: bool,
    },
    /// Nothing was stored, with the status for each reason.
    Refused(Vec<u16>),
    /// The sequence number is too old for the partition to tell whether it was stored.
    Passed,
}

impl Message {
    /// Returns what selects the partition: the key, or else the producer, or else the id.
    pub(crate) fn routed_by(&self) -> Option<&[u8]> {
        let name = self.producer.as_ref().map(|(name, _)| name).or(self.id.as_ref());
        self.key.as_deref().or(name.map(String::as_bytes))
    }

    fn exceeds_limits(&self) -> bool {
        self.id.as_ref().is_some_and(|id| id.len() > 256)
            || self.key.as_ref().is_some_and(|key| key.len() > 4_096)
            || self.content_type.as_ref().is_some_and(|kind| kind.len() > 256)
            || self.headers.len() > 100
            || self.priority() > 9
    }
}

impl Draft {
    /// Whether it is refused whatever the state of its topic.
    pub(crate) fn is_invalid(&self) -> bool {
        self.message.exceeds_limits()
            || self.topic.starts_with('_')
            || self.omits_sequence
            || self.delay.is_some() && self.deliver_at.is_some()
    }

    fn expires_before_due(&self, topic: &Topic, window: Window) -> bool {
        let scheduled = self.deliver_at.filter(|at| *at > window.latest);
        let delay = self.delay.or(scheduled.map(|at| at - window.earliest));
        let lifetimes = [self.ttl.or(topic.ttl()), millis(&topic.settings["retention"])];
        lifetimes.into_iter().flatten().any(|lifetime| delay >= Some(lifetime))
    }

    /// Returns the entry of a message with this timing.
    fn entry(&self, message: Message, topic: &Topic, window: Window) -> Entry {
        // The node that takes the request turns the time into a delay.
        let took = window.latest - window.earliest;
        let scheduled = self.deliver_at.filter(|at| *at > window.latest);
        let scheduled =
            scheduled.map(|at| Window { earliest: at - CLOCK_ERROR, latest: at + took });
        let ttl = self.ttl.or(topic.ttl());
        Entry { delay: self.delay, scheduled, ..Entry::new(message, window, ttl) }
    }
}

impl Append {
    /// Whether it is refused whatever the state of its partition.
    pub(crate) fn is_invalid(&self) -> bool {
        let ids = Vec::from_iter(self.messages.iter().filter_map(|one| one.id.as_ref()));
        self.messages.is_empty()
            || self.timing.is_invalid()
            || self.messages.iter().any(Message::exceeds_limits)
            || BTreeSet::from_iter(&ids).len() < ids.len()
            || self.writer.as_ref().is_some_and(|(id, _)| id.starts_with('_'))
    }
}

impl Log {
    /// Returns the position at which a writer continues in its epoch.
    pub(crate) fn next_of(&self, id: &str) -> Option<Writer> {
        let (last, count, _) = self.writers.get(id)?.last()?;
        Some(Writer { epoch: last.epoch, sequence: last.sequence + count })
    }

    /// Judges a batch by its writer. Returns `None` if it is the writer's next one.
    fn judge_writer(&self, partition: usize, id: &str, at: Writer, count: u64) -> Option<Verdict> {
        let next = match self.next_of(id) {
            Some(next) if at.epoch < next.epoch => return Some(Verdict::Refused(vec![409])),
            Some(next) if at.epoch == next.epoch => next.sequence,
            Some(_) | None => 0,
        };
        if at.sequence == next {
            return None;
        }
        if at.sequence + count > next {
            return Some(Verdict::Refused(vec![409]));
        }
        let mut recent = self.writers[id].iter().rev().take(REMEMBERED_BATCHES);
        Some(match recent.find(|(start, length, _)| *start == at && *length == count) {
            Some(&(.., offset)) => Verdict::Stored { partition, offset, is_duplicate: true },
            None => Verdict::Passed,
        })
    }
}

impl Model {
    /// Applies a publish. `id` is the one in its response, which counts if the draft has none.
    pub(crate) fn publish(&mut self, draft: &Draft, id: &str, window: Window) -> Verdict {
        if draft.is_invalid() {
            return Verdict::Refused(vec![422]);
        }
        self.ensure_topic(&draft.topic);
        let id = draft.message.id.as_deref().unwrap_or(id);
        let ids_since = draft.message.id.is_none().then_some(0);
        let message = Message { id: Some(id.to_owned()), ids_since, ..draft.message.clone() };
        let topic = &self.topics[&draft.topic];
        let partition = topic.route(&message);
        // An id follows its key into another partition.
        let searched =
            if topic.resizes > 0 { 0..topic.logs.len() } else { partition..partition + 1 };
        for partition in searched {
            if let Some(offset) = topic.logs[partition].find(id) {
                return Verdict::Stored { partition, offset, is_duplicate: true };
            }
        }
        let log = &topic.logs[partition];
        if let Some((name, number)) = &message.producer {
            let numbered = (0..).zip(&log.entries).filter_map(|(offset, entry)| {
                let (own, latest) = entry.message.producer.as_ref()?;
                (own == name).then_some((offset, latest))
            });
            match numbered.last() {
                Some((_, latest)) if number < latest => return Verdict::Passed,
                Some((offset, latest)) if number == latest => {
                    return Verdict::Stored { partition, offset, is_duplicate: true };
                }
                Some(_) | None => {}
            }
        }

        let refusals = statuses([
            (topic.is_too_large(&message), 413),
            (draft.expires_before_due(topic, window), 422),
            (draft.expected_offset.is_some_and(|offset| offset != log.end()), 409),
        ]);
        if !refusals.is_empty() {
            return Verdict::Refused(refusals);
        }
        let entry = draft.entry(message, topic, window);
        let offset = self.store(&(draft.topic.clone(), partition), entry);
        Verdict::Stored { partition, offset, is_duplicate: false }
    }

    /// Notes that a node generates up to `count` ids, which may displace those that are stored.
    pub(crate) fn age_generated_ids(&mut self, count: u64) {
        let logs = self.topics.values_mut().flat_map(|topic| &mut topic.logs);
        for entry in logs.flat_map(|log| &mut log.entries) {
            entry.message.ids_since = entry.message.ids_since.map(|since| since + count);
        }
    }

    /// Returns the verdict on a publish to a topic that exists, without applying it.
    pub(crate) fn preview(&self, draft: &Draft, id: &str, window: Window) -> Verdict {
        let topics = [(draft.topic.clone(), self.topics[&draft.topic].clone())].into();
        Self { topics, ..Self::default() }.publish(draft, id, window)
    }

    /// Applies a valid append to a partition that exists.
    pub(crate) fn append(&mut self, place: &Place, batch: &Append, window: Window) -> Verdict {
        let partition = place.1;
        let topic = &self.topics[&place.0];
        let log = &topic.logs[partition];
        let count = batch.messages.len() as u64;
        if let Some((id, at)) = &batch.writer
            && let Some(verdict) = log.judge_writer(partition, id, *at, count)
        {
            return verdict;
        }
        let known = Vec::from_iter(batch.messages.iter().map(|one| log.find(one.id.as_ref()?)));
        if let (None, Some(offset)) = (&batch.writer, known[0])
            && known.iter().copied().eq((offset..offset + count).map(Some))
        {
            return Verdict::Stored { partition, offset, is_duplicate: true };
        }
        let offset = log.end();
        let refusals = statuses([
            (known.iter().any(Option::is_some), 409),
            (batch.messages.iter().any(|one| topic.is_too_large(one)), 413),
            (batch.timing.expires_before_due(topic, window), 422),
            (batch.expected_offset.is_some_and(|expected| expected != offset), 409),
        ]);
        if !refusals.is_empty() {
            return Verdict::Refused(refusals);
        }
        let plain = Draft::default();
        let timings = std::iter::once(&batch.timing).chain(std::iter::repeat(&plain));
        let entries = batch.messages.iter().zip(timings);
        let entries = Vec::from_iter(entries.map(|(one, it)| it.entry(one.clone(), topic, window)));
        for entry in entries {
            self.store(place, entry);
        }
        if let Some((id, at)) = &batch.writer {
            let log = &mut self.topic_mut(&place.0).logs[partition];
            let batches = log.writers.entry(id.clone()).or_default();
            batches.retain(|(earlier, ..)| earlier.epoch == at.epoch);
            batches.push((*at, count, offset));
        }
        Verdict::Stored { partition, offset, is_duplicate: false }
    }
}

fn statuses<const N: usize>(reasons: [(bool, u16); N]) -> Vec<u16> {
    reasons.into_iter().filter(|(holds, _)| *holds).map(|(_, status)| status).collect()
}
