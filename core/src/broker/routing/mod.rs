//! From a topic and a key to the partition that answers, and the requests that are on their way.
//!
//! A message without key goes to the partition of its id, so that a repeat finds the first one.
//! Every request ends as answered, refused or unknown: whatever waits here has a deadline.

pub(super) mod attempts;
pub(super) mod breaker;
mod calls;
mod dice;
pub(super) mod errands;
pub(super) mod sequencer;
pub(super) mod topic_wait;
pub mod wire;

use std::time::Duration;

pub use calls::{Answer, Ask, CallFailed, HOPS_MAX, Hops, ROUTES_TOLD_MAX, Told};
pub use errands::{PAUSE_MAX, PAUSE_MIN, READ_WAIT, ROUTE_WAIT};
pub use sequencer::is_ordered;

use super::replica::{Envelope, Submission};
use crate::cluster::metadata::View;
use crate::ids::{ChangeIndex, IdHash, PartitionId, TopicName};
use crate::machine::Request;

/// How long a message waits for its topic to be made; up to twice as long behind many new topics.
pub const TOPIC_WAIT: Duration = Duration::from_secs(5);
/// How many messages wait for topics to be made, at most: also a batch that no other fits beside.
pub const WANTED_MAX: usize = BATCH_ITEMS_MAX;
/// How many bytes of payload they hold, at most.
pub const WANTED_BYTES_MAX: usize = 64 << 20;
/// How many pulls wait in a shard at most.
pub const PULLS_MAX: usize = 16_384;
/// How many batches of messages wait for their answers at most.
pub const BATCHES_MAX: usize = 4_096;
/// How many requests with verdicts wait for their answers at most.
pub const VERDICTS_MAX: usize = 16_384;
/// How many messages a batch has at most.
pub const BATCH_ITEMS_MAX: usize = 10_000;
/// How many requests forwarded to other shards wait for their answers at most.
pub const FORWARDS_MAX: usize = 16_384;

/// The partition whose shard a request is for; `None` when any shard will do.
#[must_use]
pub fn target(view: &View, request: &Request) -> Option<PartitionId> {
    match request {
        Request::Publish(submission) => target_of(view, submission),
        Request::PublishBatch(items, _) => items.first().and_then(|item| target_of(view, item)),
        Request::Fetch { topic, partition, .. } | Request::Trim { topic, partition, .. } => {
            view.partition_number(topic, *partition).map(|partition| partition.id)
        }
        Request::Pull { subscription, .. } | Request::Await { subscription, .. } => {
            let subscription = view.subscriptions.get(subscription)?;
            view.partitions_of(subscription).next().map(|partition| partition.id)
        }
        Request::Settle { tokens, .. } => tokens.first().map(|token| token.partition),
        Request::Describe => None,
    }
}

/// Where the messages of a batch go, by one version of the view: who has the same need not look
/// again. By default, nobody has looked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Routed {
    /// The version.
    pub version: ChangeIndex,
    /// The partition of each message; `None` where its topic does not exist.
    pub partitions: Vec<Option<PartitionId>>,
}

impl Routed {
    /// Where these messages go by this view. A topic of one partition is looked up once for as many
    /// messages as follow one another to it.
    #[must_use]
    pub fn by(view: &View, items: &[Submission]) -> Self {
        let mut last: Option<(&TopicName, PartitionId)> = None;
        let partitions = items.iter().map(|item| {
            let Submission { topic, draft, .. } = item;
            if let Some((same, partition)) = last
                && same == topic
            {
                return Some(partition);
            }
            let mut by_slot = false;
            let partition = view.partition_at(topic, || {
                by_slot = true;
                slot(&draft.envelope)
            })?;
            last = (!by_slot).then_some((topic, partition));
            Some(partition)
        });
        Self { version: view.version, partitions: partitions.collect() }
    }

    /// The partition of the message at this place, where the view is the one that was looked at.
    pub(crate) fn of(&self, view: &View, at: u32) -> Option<PartitionId> {
        let partitions = (self.version == view.version).then_some(&self.partitions)?;
        partitions.get(at as usize).copied().flatten()
    }
}

/// The partition that a message is for, if its topic exists.
#[must_use]
pub fn target_of(view: &View, submission: &Submission) -> Option<PartitionId> {
    let Submission { topic, draft, .. } = submission;
    view.partition_at(topic, || slot(&draft.envelope))
}

/// Where a message falls in the key-hash space: by its key, without one by its producer, so that
/// all of a producer's numbers meet, and without either by its id.
#[must_use]
pub fn slot(envelope: &Envelope) -> u64 {
    match (&envelope.key, &envelope.sequence) {
        (Some(key), _) => IdHash::of(key.as_bytes()).slot(),
        (None, Some(sequence)) => IdHash::of(sequence.producer.as_str().as_bytes()).slot(),
        (None, None) => envelope.id.hash().slot(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::replica::{Draft, Terms};
    use super::*;
    use crate::cluster::metadata::{Change, founded};
    use crate::cluster::topic::TopicConfig;
    use crate::ids::Source;

    fn view(topics: &[(&str, u32)]) -> View {
        let mut view = founded();
        for &(name, partitions) in topics {
            let config = TopicConfig { partitions, ..TopicConfig::default() };
            let change = Change::CreateTopic { name: name.parse().expect("a name"), config };
            view.apply(view.version.next(), &change);
        }
        view
    }

    fn submission((number, topic): (usize, &str)) -> Submission {
        let id = number.to_string().parse().expect("an id");
        let envelope =
            Envelope { id, key: None, sequence: None, content_type: None, headers: Vec::new() };
        let draft = Draft { envelope, payload: Bytes::new() };
        let topic = topic.parse().expect("a name");
        Submission { source: Source(1), topic, draft, terms: Terms::default() }
    }

    #[test]
    fn a_batch_is_routed_as_its_messages_are_one_by_one() {
        let view = view(&[("one", 1), ("other", 1), ("many", 16)]);
        let topics = ["one", "one", "many", "many", "many", "one", "none", "one", "other", "other"];
        let topics = topics.into_iter().chain(["many"; 50]);
        let items: Vec<Submission> = topics.enumerate().map(submission).collect();
        let wanted: Vec<_> = items.iter().map(|item| target_of(&view, item)).collect();
        let routed = Routed::by(&view, &items);
        assert_eq!(routed.partitions, wanted);
        assert!((0..).zip(wanted).all(|(at, one)| routed.of(&view, at) == one));
        let mut newer = view;
        newer.version = newer.version.next();
        assert!((0..60).all(|at| routed.of(&newer, at).is_none()), "another view is asked anew");
    }
}
