//! Random publishes, retries, moves, lagging views, lost responses and leader changes. Each message
//! must be stored once, and consumed in the order in which its key was published.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::broker::log::PublishRequest;
use sprawl_core::broker::request::{Delivered, Request, Response, Routed, Settlement};
use sprawl_core::cluster::topic::{Resize, TopicConfig};
use sprawl_core::ids::{DiskId, IdHash, RequestId};

use super::{cluster_with, election, finish_moves, switches};
use crate::forwarding::{pull, subscribe};
use crate::harness::cluster::brokers::{BrokerCluster, Link};
use crate::harness::{id_of, subscription, topic};
use crate::resize::keyed;

const SEEDS: u64 = 24;
const KEYS: u64 = 12;
const STEPS: usize = 500;

/// A key, and the position of a message among those of the key.
type Message = (u64, u64);

struct World {
    nodes: BrokerCluster,
    /// The last random number.
    random: u64,
    /// The number of messages sent for each key.
    sent: BTreeMap<u64, u64>,
    /// The requests that have no response yet, with their messages.
    publishing: BTreeMap<RequestId, Vec<Message>>,
    /// The partition and offset that each message was acknowledged with.
    acknowledged: BTreeMap<Message, (u32, u64)>,
    pulling: Option<RequestId>,
    consumed: BTreeMap<Message, (u32, u64)>,
    moves: usize,
}

fn request_of((key, position): Message) -> PublishRequest {
    keyed(&format!("{key}-{position}"), &format!("key-{key}"))
}

impl World {
    fn new(seed: u64) -> Self {
        let partitions = 1 + seed as u32 % 3;
        let mut nodes = cluster_with(TopicConfig { partitions, ..TopicConfig::default() });
        subscribe(&mut nodes, &["orders"]);
        let (sent, publishing, acknowledged, consumed) = Default::default();
        Self {
            nodes,
            random: seed,
            sent,
            publishing,
            acknowledged,
            pulling: None,
            consumed,
            moves: 0,
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = IdHash::of(&self.random.to_le_bytes()).slot();
        self.random % bound
    }

    fn step(&mut self) {
        let disk = 1 + u128::from(self.below(3));
        let view = self.nodes.newest_view();
        let count = view.topics[&topic()].config.partitions;
        let partition = self.below(count.into()) as u32;
        match self.below(100) {
            0..30 => self.publish(),
            30..38 => self.retry(disk),
            38..44 => {
                let resize = match self.below(9) {
                    0 if count < 6 => Resize::Grow { partitions: count + 2 },
                    1..5 if count < 8 => Resize::Split { partition },
                    _ => Resize::Merge { partition, into: None },
                };
                if let Ok(change) = view.resizing(&topic(), resize, None) {
                    self.nodes.append(change);
                }
            }
            44..46 => self.nodes.append(election(&self.nodes, partition)),
            46..66 => self.nodes.catch_up(DiskId(disk)),
            66..70 => self.nodes.env.partitioned = self.below(3) == 0,
            70..76 => {
                let link = if self.below(5) == 0 { Link::ResponseLost } else { Link::Good };
                self.nodes.set_link(disk, link);
            }
            76..82 => self.nodes.replicate_next(),
            82..86 => self.consume(disk),
            _ => self.nodes.advance(Duration::from_millis(40)),
        }
        for change in switches(&mut self.nodes) {
            self.moves += 1;
            self.nodes.append(change);
        }
        self.collect();
    }

    /// Publishes the next messages of a key through the key's node, without awaiting earlier ones.
    fn publish(&mut self) {
        let key = self.below(KEYS);
        let count = 1 + self.below(3);
        let sent = self.sent.entry(key).or_default();
        let messages: Vec<Message> = (*sent..*sent + count).map(|at| (key, at)).collect();
        *sent += count;
        let request = match messages[..] {
            [only] => Request::Publish(request_of(only)),
            _ => {
                let all = messages.iter().copied().map(request_of).collect();
                Request::PublishBatch(all, Routed::default())
            }
        };
        let id = self.nodes.send(1 + u128::from(key % 3), request);
        self.publishing.insert(id, messages);
    }

    /// Repeats an acknowledged publish through any node.
    fn retry(&mut self, disk: u128) {
        let at = self.below(self.acknowledged.len() as u64 + 1) as usize;
        if let Some(message) = self.acknowledged.keys().nth(at).copied() {
            let id = self.nodes.send(disk, Request::Publish(request_of(message)));
            self.publishing.insert(id, vec![message]);
        }
    }

    fn consume(&mut self, disk: u128) {
        if self.pulling.is_none() {
            self.pulling = Some(pull(&mut self.nodes, disk, Duration::ZERO));
        }
    }

    fn collect(&mut self) {
        let responses = &mut self.nodes.env.responses;
        for (id, messages) in self.publishing.extract_if(.., |id, _| responses.contains_key(id)) {
            let outcomes = match &responses[&id] {
                Response::Batch(outcomes) => outcomes.clone(),
                other => vec![other.clone()],
            };
            for (message, outcome) in messages.into_iter().zip(outcomes) {
                if let Response::Published { partition, offset, .. } = outcome {
                    let first = *self.acknowledged.entry(message).or_insert((partition, offset.0));
                    assert_eq!(first, (partition, offset.0), "{message:?} is stored twice");
                }
            }
        }
        if let Some(response) = self.pulling.and_then(|id| responses.remove(&id)) {
            self.pulling = None;
            if let Response::Pulled(messages) = response {
                self.on_pulled(&messages);
            }
        }
    }

    fn on_pulled(&mut self, messages: &[Delivered]) {
        for Delivered { partition, record, .. } in messages {
            let id = id_of(record);
            let (key, position) = id.split_once('-').expect("a key and a position");
            let message: Message =
                (key.parse().expect("a key"), position.parse().expect("a number"));
            let place = (*partition, record.header().offset.0);
            assert_eq!(*self.consumed.entry(message).or_insert(place), place, "{id} twice");
            // A plain subscription reorders redeliveries within a partition, but not across a move.
            let earlier = self.acknowledged.range((message.0, 0)..message);
            let mut elsewhere = earlier.filter(|(_, (number, _))| number != partition);
            let missed = elsewhere.find(|(one, _)| !self.consumed.contains_key(one));
            assert_eq!(missed, None, "{id} overtook a message of its key");
        }
        let tokens = messages.iter().map(|one| one.token).collect();
        let subscription = subscription();
        self.nodes.send(1, Request::Settle { subscription, tokens, settlement: Settlement::Ack });
    }

    /// Ends all faults, and consumes everything.
    fn finish(&mut self) {
        self.nodes.env.partitioned = false;
        for disk in 1..=3 {
            self.nodes.set_link(disk, Link::Good);
            self.nodes.catch_up(DiskId(disk));
        }
        finish_moves(&mut self.nodes);
        for _ in 0..300 {
            self.consume(1);
            self.nodes.advance(Duration::from_millis(100));
            self.collect();
            let is_consumed = |message| self.consumed.contains_key(message);
            if self.publishing.is_empty() && self.acknowledged.keys().all(is_consumed) {
                return;
            }
        }
        panic!("{} of {} messages were consumed", self.consumed.len(), self.acknowledged.len());
    }
}

#[test]
fn keys_stay_in_order_and_ids_are_stored_once() {
    let mut moves = 0;
    let mut sent = 0;
    let mut stored = 0;
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        world.finish();
        let mut last = BTreeMap::new();
        for (&(key, position), &(partition, offset)) in &world.acknowledged {
            assert_eq!(world.consumed[&(key, position)], (partition, offset));
            let before = last.insert((key, partition), offset);
            assert!(before < Some(offset), "{key}-{position} is stored before an earlier message");
        }
        let places: BTreeSet<_> = world.consumed.values().collect();
        assert_eq!(places.len(), world.consumed.len());
        moves += world.moves;
        sent += world.sent.values().sum::<u64>();
        stored += world.acknowledged.len() as u64;
    }
    // Only a leader change rejects a publish for good.
    assert!(moves as u64 > 4 * SEEDS && stored * 100 > sent * 95, "{moves}, {stored} of {sent}");
}
