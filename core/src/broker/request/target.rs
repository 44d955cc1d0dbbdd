//! Maps a request to its partition and to the shard that should receive it.

use super::Request;
use crate::broker::log::PublishRequest;
use crate::cluster::metadata::View;
use crate::ids::{ChangeIndex, PartitionId, ShardId, TopicName, shard_of};

/// Returns the best shard to receive a request. Every shard accepts every request, but the returned
/// shard avoids a forward between shards, unless a publish must enter elsewhere to keep its order.
#[must_use]
pub fn entry_shard(view: &View, shards: u16, request: &Request) -> ShardId {
    let first = if let Request::PublishBatch(items, _) = request {
        items.first()
    } else if let Request::Publish(item) = request {
        Some(item)
    } else {
        None
    };
    match first.and_then(|item| entry_partition(view, item)) {
        Some(partition) => shard_of(partition, shards),
        None => peer_entry_shard(view, shards, request),
    }
}

/// Returns the best shard to receive a request from another node, which keeps its order itself.
#[must_use]
pub fn peer_entry_shard(view: &View, shards: u16, request: &Request) -> ShardId {
    target(view, request).map_or(ShardId(0), |partition| shard_of(partition, shards))
}

/// Returns the partition at whose shard a client's message must enter, if a move may have made that
/// differ from the message's partition. The entry shard orders the publishes of a key or producer,
/// so it never changes (rule V6).
#[must_use]
pub fn entry_partition(view: &View, message: &PublishRequest) -> Option<PartitionId> {
    let PublishRequest { topic, message, .. } = message;
    if !message.is_ordered() || !view.settings.has_moved_ranges(topic) {
        return None;
    }
    view.origin_partition(topic, message.key.as_deref(), || message.slot())
}

/// Returns the partition whose shard should receive a request; `None` if any shard will do.
#[must_use]
pub fn target(view: &View, request: &Request) -> Option<PartitionId> {
    match request {
        Request::Publish(submission) => target_of(view, submission),
        Request::PublishBatch(items, _) => items.first().and_then(|item| target_of(view, item)),
        Request::Fetch { topic, partition, .. } | Request::Trim { topic, partition, .. } => {
            view.partition_number(topic, *partition).map(|partition| partition.id)
        }
        Request::Pull { subscription, .. } | Request::Await { subscription, .. } => {
            let subscription = view.subscriptions.get(&subscription.without_member())?;
            view.partitions_of(subscription).next().map(|partition| partition.id)
        }
        Request::Settle { tokens, .. } => tokens.first().map(|token| token.partition),
        Request::Command(command) => {
            view.partition_number(&command.topic, command.partition).map(|partition| partition.id)
        }
        Request::Local(request) => request.partition(),
        Request::Describe => None,
    }
}

/// The partitions of a batch's messages, resolved against one metadata version. A shard with the
/// same version skips the lookup. The default value holds no partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Routed {
    /// The metadata version.
    pub version: ChangeIndex,
    /// The partition of each message; `None` where its topic does not exist.
    pub partitions: Vec<Option<PartitionId>>,
}

impl Routed {
    /// Resolves the partition of each message. Consecutive messages to a single-partition topic
    /// share one lookup.
    #[must_use]
    pub fn by(view: &View, items: &[PublishRequest]) -> Self {
        let mut last: Option<(&TopicName, PartitionId)> = None;
        let partitions = items.iter().map(|item| {
            let topic = &item.topic;
            if let Some((same, partition)) = last
                && same == topic
            {
                return Some(partition);
            }
            if let [only] = view.topics.get(topic)?.partitions.as_slice() {
                last = Some((topic, only.partition));
            }
            target_of(view, item)
        });
        Self { version: view.version, partitions: partitions.collect() }
    }

    /// The partition of message `at`, if `view` has the version that the batch was resolved
    /// against.
    pub(crate) fn of(&self, view: &View, at: u32) -> Option<PartitionId> {
        if self.version != view.version {
            return None;
        }
        self.partitions.get(at as usize).copied().flatten()
    }
}

/// Returns the partition of a message, if its topic exists.
#[must_use]
pub fn target_of(view: &View, submission: &PublishRequest) -> Option<PartitionId> {
    let PublishRequest { topic, message, .. } = submission;
    view.partition_for(topic, message.key.as_deref(), || message.slot())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{Message, PublishOptions};
    use crate::cluster::metadata::{Change, single_node_view};
    use crate::cluster::topic::TopicConfig;
    use crate::ids::Source;

    fn view(topics: &[(&str, u32)]) -> View {
        let mut view = single_node_view();
        for &(name, partitions) in topics {
            let config = TopicConfig { partitions, ..TopicConfig::default() };
            let change = Change::create_topic(name.parse().expect("a valid name"), config);
            view.apply(view.version.next(), &change);
        }
        view
    }

    fn submission((number, topic): (usize, &str)) -> PublishRequest {
        let id = number.to_string().parse().expect("a valid id");
        let message = Message::published(id, "");
        let topic = topic.parse().expect("a valid name");
        PublishRequest { source: Source(1), topic, message, options: PublishOptions::default() }
    }

    #[test]
    fn batch_routing_matches_per_message_routing() {
        let view = view(&[("one", 1), ("other", 1), ("many", 16)]);
        let topics = ["one", "one", "many", "many", "many", "one", "none", "one", "other", "other"];
        let topics = topics.into_iter().chain(["many"; 50]);
        let items: Vec<PublishRequest> = topics.enumerate().map(submission).collect();
        let expected: Vec<_> = items.iter().map(|item| target_of(&view, item)).collect();
        let routed = Routed::by(&view, &items);
        assert_eq!(routed.partitions, expected);
        assert!((0..).zip(expected).all(|(at, one)| routed.of(&view, at) == one));
        let mut newer = view;
        newer.version = newer.version.next();
        assert!(
            (0..60).all(|at| routed.of(&newer, at).is_none()),
            "a newer metadata version needs a new lookup"
        );
    }
}
