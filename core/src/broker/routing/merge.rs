//! Merges the single publishes that reach a shard in the same turn, so that they share their
//! admission, forwarding, entry and write. Nothing waits for a later publish.
//!
//! A batch is answered when all its messages are, so only those that will not wait for each other
//! are merged. They go to the same partition, because another one may be unavailable. And unless
//! this shard can append them at once, they come from the same client, because an admission queue
//! may hold back another.

use std::collections::BTreeMap;

use crate::broker::log::PublishRequest;
use crate::broker::request::{Request, Response, Routed, target_of};
use crate::cluster::metadata::View;
use crate::ids::{DiskId, PartitionId, Source};

/// The most bytes in one merged batch, far below the limits on a forwarded request.
const MERGED_BYTES_MAX: usize = 1 << 20;
/// A merged batch is queued as a whole, so it may only take the admission queue divided by this.
const QUEUE_DIVISOR: usize = 16;

/// The extent to which a shard takes merged publishes now.
#[derive(Clone, Copy, Debug)]
pub struct MergeLimits {
    /// The most batches to make. The other publishes stay single.
    pub(crate) batches: usize,
    /// The capacity of the admission queue.
    pub(crate) queue_bytes: usize,
    /// This node, if its admission window is open.
    pub(crate) admitting: Option<DiskId>,
}

/// The receivers of the response to a request.
#[derive(Debug)]
pub enum Receivers<T> {
    /// The receiver of a request that was not merged.
    One(T),
    /// The receiver of each message of a merged batch.
    Merged(Vec<T>),
}

/// A partition, and the client of its publishes unless those of all clients are merged.
type Group = (PartitionId, Option<Source>);

/// The publishes of one group, in their order.
struct Merged<T> {
    messages: Vec<PublishRequest>,
    receivers: Vec<T>,
    bytes: usize,
}

/// Submits groups as requests.
struct Output<'a, F> {
    view: &'a View,
    batches_left: usize,
    submit: F,
}

/// Merges the publishes among `requests`, and passes every request to `submit`. A publish moves
/// only past publishes of other clients or for other partitions.
pub fn merge_publishes<T>(
    requests: impl ExactSizeIterator<Item = (Request, T)>,
    view: &View,
    limits: MergeLimits,
    submit: impl FnMut(Request, Receivers<T>),
) {
    let may_merge = requests.len() > 1 && limits.batches > 0;
    let bytes_max = MERGED_BYTES_MAX.min(limits.queue_bytes / QUEUE_DIVISOR);
    let mut output = Output { view, batches_left: limits.batches, submit };
    let mut open: BTreeMap<Group, Merged<T>> = BTreeMap::new();
    for (request, receiver) in requests {
        let group = if may_merge { group_of(&request, view, limits.admitting) } else { None };
        match (request, group) {
            (Request::Publish(message), Some(group)) => {
                let bytes = message.message.estimated_size();
                if open.get(&group).is_some_and(|it| it.bytes + bytes > bytes_max)
                    && let Some(full) = open.remove(&group)
                {
                    output.submit_group(group, full);
                }
                let merged = open.entry(group).or_insert_with(Merged::new);
                merged.messages.push(message);
                merged.receivers.push(receiver);
                merged.bytes += bytes;
            }
            (request, _) => {
                while let Some((group, merged)) = open.pop_first() {
                    output.submit_group(group, merged);
                }
                (output.submit)(request, Receivers::One(receiver));
            }
        }
    }
    open.into_iter().for_each(|(group, merged)| output.submit_group(group, merged));
}

/// The group of a publish that may be merged. A producer's sequence numbers keep their order across
/// partitions, because a newer view may put their keys into one.
fn group_of(request: &Request, view: &View, admitting: Option<DiskId>) -> Option<Group> {
    let Request::Publish(publish) = request else { return None };
    if publish.message.sequence.is_some() {
        return None;
    }
    let partition = target_of(view, publish)?;
    let is_admitted = Some(view.partitions.get(&partition)?.leader) == admitting;
    Some((partition, (!is_admitted).then(|| publish.source.client())))
}

impl<T> Receivers<T> {
    /// Passes each receiver its response.
    pub fn respond(self, response: Response, mut send: impl FnMut(T, Response)) {
        match (self, response) {
            (Self::One(receiver), response) => send(receiver, response),
            (Self::Merged(receivers), Response::Batch(outcomes)) => {
                assert_eq!(receivers.len(), outcomes.len(), "each message has one outcome");
                receivers.into_iter().zip(outcomes).for_each(|(to, outcome)| send(to, outcome));
            }
            (Self::Merged(receivers), response) => {
                receivers.into_iter().for_each(|to| send(to, response.clone()));
            }
        }
    }
}

impl<T> Merged<T> {
    fn new() -> Self {
        Self { messages: Vec::new(), receivers: Vec::new(), bytes: 0 }
    }
}

impl<F> Output<'_, F> {
    fn submit_group<T>(&mut self, (partition, _): Group, merged: Merged<T>)
    where
        F: FnMut(Request, Receivers<T>),
    {
        let Merged { messages, receivers, .. } = merged;
        if messages.len() == 1 || self.batches_left == 0 {
            for (message, receiver) in messages.into_iter().zip(receivers) {
                (self.submit)(Request::Publish(message), Receivers::One(receiver));
            }
            return;
        }
        self.batches_left -= 1;
        let partitions = vec![Some(partition); messages.len()];
        let routed = Routed { version: self.view.version, partitions };
        (self.submit)(Request::PublishBatch(messages, routed), Receivers::Merged(receivers));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{Message, PublishOptions};
    use crate::cluster::metadata::{Change, single_node_view};
    use crate::cluster::topic::TopicConfig;
    use crate::error::Refused;
    use crate::ids::Sequence;

    fn publish(topic: &str, payload_bytes: usize, sequence: Option<u64>) -> Request {
        let mut message = Message::published("id".parse().expect("an id"), vec![0; payload_bytes]);
        let producer = "producer".parse().expect("a valid name");
        message.sequence = sequence.map(|number| Sequence { producer, number });
        let topic = topic.parse().expect("a valid name");
        let options = PublishOptions::default();
        Request::Publish(PublishRequest { source: Source(1), topic, message, options })
    }

    fn merge(requests: Vec<Request>) -> Vec<Vec<usize>> {
        merge_within(requests, usize::MAX, true)
    }

    /// The positions of the requests in each submitted one.
    fn merge_within(requests: Vec<Request>, batches: usize, is_open: bool) -> Vec<Vec<usize>> {
        let mut view = single_node_view();
        for name in ["a", "b"] {
            let name = name.parse().expect("a valid name");
            view.apply(view.version.next(), &Change::create_topic(name, TopicConfig::default()));
        }
        let mut submitted = Vec::new();
        let requests = requests.into_iter().enumerate().map(|(at, request)| (request, at));
        let leader = view.partitions.values().next().map(|partition| partition.leader);
        let limits =
            MergeLimits { batches, queue_bytes: usize::MAX, admitting: leader.filter(|_| is_open) };
        merge_publishes(requests, &view, limits, |_, receivers| {
            let mut positions = Vec::new();
            receivers.respond(Response::Unknown, |at, _| positions.push(at));
            submitted.push(positions);
        });
        submitted
    }

    #[test]
    fn publishes_are_merged_by_partition() {
        let requests = ["a", "b", "a", "b", "a"].map(|topic| publish(topic, 10, None));
        assert_eq!(merge(requests.into()), [vec![0, 2, 4], vec![1, 3]]);
    }

    #[test]
    fn clients_share_a_batch_only_if_it_is_admitted_at_once() {
        let mut requests = vec![publish("a", 10, None); 4];
        for (client, request) in [1, 2, 1, 2].into_iter().zip(&mut requests) {
            let Request::Publish(publish) = request else { unreachable!() };
            publish.source = Source(client << 8);
        }
        assert_eq!(merge_within(requests.clone(), 9, true), [vec![0, 1, 2, 3]]);
        assert_eq!(merge_within(requests.clone(), 9, false), [vec![0, 2], vec![1, 3]]);
        assert_eq!(merge_within(requests, 1, false), [vec![0, 2], vec![1], vec![3]]);
    }

    #[test]
    fn no_publish_passes_a_request_that_is_not_merged() {
        for barrier in [Request::Describe, publish("missing", 1, None), publish("b", 1, Some(1))] {
            let small = || publish("a", 10, None);
            let requests = vec![small(), small(), barrier, small()];
            assert_eq!(merge(requests), [vec![0, 1], vec![2], vec![3]]);
        }
    }

    #[test]
    fn large_message_travels_alone_and_in_order() {
        let requests = [10, 10, MERGED_BYTES_MAX, 10].map(|bytes| publish("a", bytes, None));
        assert_eq!(merge(requests.into()), [vec![0, 1], vec![2], vec![3]]);
    }

    #[test]
    fn each_receiver_gets_its_own_outcome() {
        let outcomes = vec![Response::Unknown, Response::Refused(Refused::NotReady)];
        let mut refused = Vec::new();
        Receivers::Merged(vec![0, 1]).respond(Response::Batch(outcomes), |at, outcome| {
            refused.push((at, matches!(outcome, Response::Refused(_))));
        });
        assert_eq!(refused, [(0, false), (1, true)]);
    }
}
