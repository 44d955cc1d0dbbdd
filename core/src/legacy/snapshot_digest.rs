//! The digest that ends old snapshots below feature level 3. Never change it.
//!
//! Release 0.1.0 computed it with `derive(Hash)` on Rust 1.95, on 64-bit little-endian machines.
//! This file spells that computation out, so that it depends neither on the compiler nor on fields
//! that the types gain later.

use core::net::SocketAddr;
use std::hash::Hasher as _;
use std::time::Duration;

use crate::cluster::metadata::{IsrState, Leaving, Node, Partition, Retired, View};
use crate::cluster::subscription::{Condition, Delivery, StartFrom, Subscription};
use crate::cluster::topic::{Durability, Tier, Topic, TopicConfig};
use crate::digest::Digest;
use crate::ids::PartitionId;

/// Computes the digest of a view. Settings are not covered: they do not exist below level 3.
pub(crate) fn of(
    view: &View,
    skipped_ids: &[(PartitionId, PartitionId)],
    replacements: &[(PartitionId, PartitionId)],
) -> u64 {
    let sums = [
        sum(view.nodes.iter(), |out, (disk, node)| out.wide(disk.0).node(node)),
        sum(view.nodes.retired(), |out, (disk, retired)| out.wide(disk.0).retired(retired)),
        sum(&view.topics, |out, (name, topic)| out.text(name.as_str()).topic(topic)),
        sum(view.partitions.iter(), |out, (id, partition)| out.word(id.0).partition(partition)),
        sum(view.subscriptions.iter(), |out, (id, one)| out.text(id.as_str()).subscription(one)),
    ];
    let pair = |out: DigestWriter, (a, b): &(PartitionId, PartitionId)| out.word(a.0).word(b.0);
    DigestWriter::default()
        .word(view.version.0)
        .option(view.cluster, |out, cluster| out.wide(cluster.0))
        .word(view.level)
        .option(view.store, |out, mark| {
            out.wide(mark.disk.0).word(mark.boot.0).word(mark.version.0)
        })
        .word(view.partitions.last_id().0)
        .list(skipped_ids, pair)
        .list(replacements, pair)
        .word(sums.len() as u64)
        .bytes(sums.map(u64::to_le_bytes).as_flattened())
        .0
        .finish()
}

/// Hashes each entry separately and sums the hashes, so that the order of the entries does not
/// matter.
fn sum<T>(
    entries: impl IntoIterator<Item = T>,
    feed: impl Fn(DigestWriter, T) -> DigestWriter,
) -> u64 {
    let hashes = entries.into_iter().map(|entry| feed(DigestWriter::default(), entry).0.finish());
    hashes.fold(0, u64::wrapping_add)
}

/// A builder that feeds values into the digest.
#[derive(Default)]
struct DigestWriter(Digest);

impl DigestWriter {
    /// Feeds an integer, a boolean, a length or an enum discriminant.
    fn word(mut self, word: impl Into<u64>) -> Self {
        self.0.write_u64(word.into());
        self
    }

    fn tag(self, discriminant: u8) -> Self {
        self.word(discriminant)
    }

    fn wide(mut self, number: u128) -> Self {
        self.0.write_u128(number);
        self
    }

    fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.write(bytes);
        self
    }

    fn text(self, text: &str) -> Self {
        self.bytes(text.as_bytes()).tag(0xff)
    }

    fn option<T>(self, value: Option<T>, feed: impl FnOnce(Self, T) -> Self) -> Self {
        match value {
            None => self.tag(0),
            Some(value) => feed(self.tag(1), value),
        }
    }

    fn list<T>(self, items: &[T], feed: impl FnMut(Self, &T) -> Self) -> Self {
        items.iter().fold(self.word(items.len() as u64), feed)
    }

    fn duration(self, duration: Duration) -> Self {
        self.word(duration.as_secs()).word(duration.subsec_nanos())
    }

    fn address(self, address: SocketAddr) -> Self {
        match address {
            SocketAddr::V4(v4) => {
                self.tag(0).word(u32::from_le_bytes(v4.ip().octets())).word(v4.port())
            }
            // The flow label and the scope id are not stored, so they read back as zero.
            SocketAddr::V6(v6) => {
                let ip = u128::from_le_bytes(v6.ip().octets());
                self.tag(1).wide(ip).word(v6.port()).word(0_u32).word(0_u32)
            }
        }
    }

    fn node(self, node: &Node) -> Self {
        let leaving = node.leaving.map(|leaving| match leaving {
            Leaving::Empty => 0,
            Leaving::AtOnce => 1,
            Leaving::GivenUp => 2,
        });
        self.word(node.id.0)
            .text(&node.name)
            .word(node.boot.0)
            .word(node.run)
            .address(node.address)
            .address(node.http)
            .text(&node.zone)
            .word(node.capacity)
            .word(node.level)
            .option(leaving, Self::tag)
            .option(node.down, |out, since| out.word(since.0))
            .word(node.is_full)
    }

    fn retired(self, retired: &Retired) -> Self {
        let Retired { id, name, zone, boot, at, .. } = retired;
        self.word(id.0).text(name).text(zone).word(boot.0).word(at.0)
    }

    fn topic(self, topic: &Topic) -> Self {
        self.text(topic.name.as_str())
            .config(&topic.config)
            .list(&topic.partitions, |out, range| out.word(range.slot).word(range.partition.0))
    }

    fn config(self, config: &TopicConfig) -> Self {
        let durability = match config.durability {
            Durability::Fsync => 0,
            Durability::Replicated => 1,
            Durability::Leader => 2,
        };
        let pinned = config.pinned.map(|tier| match tier {
            Tier::Memory => 0,
            Tier::Disk => 1,
            Tier::Cloud => 2,
        });
        self.word(config.partitions)
            .word(config.replication)
            .option(config.min_in_sync, Self::word)
            .tag(durability)
            .option(config.retention, Self::duration)
            .option(config.retention_bytes, Self::word)
            .option(config.ttl, Self::duration)
            .option(config.message_bytes_max, Self::word)
            .option(config.dead_letter_topic.as_ref(), |out, name| out.text(name.as_str()))
            .word(config.compaction)
            .option(pinned, Self::tag)
    }

    fn partition(self, partition: &Partition) -> Self {
        let tag_of = |state| match state {
            IsrState::Whole => 0,
            IsrState::Tail => 1,
            IsrState::Lost => 2,
            IsrState::Unsure => 3,
        };
        self.word(partition.id.0)
            .text(partition.topic.as_str())
            .config(&partition.config)
            .word(partition.number)
            .word(partition.created.0)
            .word(partition.epoch.0)
            .word(partition.version)
            .wide(partition.leader.0)
            .list(&partition.replicas, |out, disk| out.wide(disk.0))
            .list(&partition.in_sync, |out, one| out.wide(one.disk.0).tag(tag_of(one.state)))
            .word(partition.min_in_sync)
            .word(partition.frozen)
            .word(partition.early)
            .word(partition.trusted)
            .option(partition.origin, |out, origin| {
                let home = out.wide(origin.home.cluster.0).word(origin.home.partition.0);
                home.word(origin.epoch.0).word(origin.index.0)
            })
    }

    fn subscription(self, subscription: &Subscription) -> Self {
        let out = self
            .text(subscription.id.as_str())
            .word(subscription.created.0)
            .list(&subscription.topics, |out, pattern| out.text(pattern.as_str()));
        // A set was hashed without its length.
        let out = subscription.matched.iter().fold(out, |out, name| out.text(name.as_str()));
        let out = match subscription.from {
            StartFrom::Latest => out.tag(0),
            StartFrom::Earliest => out.tag(1),
            StartFrom::Offset(offset) => out.tag(2).word(offset.0),
            StartFrom::Time(at) => out.tag(3).word(at.0),
        };
        out.delivery(&subscription.delivery).word(subscription.used.0)
    }

    fn delivery(self, delivery: &Delivery) -> Self {
        self.duration(delivery.ack_wait)
            .word(delivery.max_deliver)
            .list(&delivery.backoff, |out, backoff| out.duration(*backoff))
            .option(delivery.filter.key.as_ref(), Self::test)
            .list(&delivery.filter.headers, |out, (name, test)| out.text(name).test(test))
            .duration(delivery.expires.into())
    }

    fn test(self, test: &Condition) -> Self {
        match test {
            Condition::OneOf(texts) => self.tag(0).list(texts, |out, text| out.text(text)),
            Condition::Prefix(prefix) => self.tag(1).text(prefix),
            Condition::Exists(exists) => self.tag(2).word(*exists),
            Condition::Mqtt(filter) => self.tag(3).text(filter.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::cluster::metadata::{Change, IsrMember, single_node_view};
    use crate::cluster::remote::{Origin, RemotePartition, StoreMark};
    use crate::cluster::subscription::{EXPIRES_TEMPORARY, Expires, Filter};
    use crate::ids::{Boot, ChangeIndex, ClusterId, DiskId, EntryIndex, Epoch, NodeId, Offset};
    use crate::time::WallTime;

    fn changes() -> Vec<Change> {
        let filter = Filter {
            key: Some(Condition::Prefix("eu-".into())),
            headers: vec![
                ("kind".into(), Condition::OneOf(vec!["paid".into(), "more than eight".into()])),
                ("trace".into(), Condition::Exists(true)),
            ],
        };
        let plain = Delivery { expires: Expires::After(EXPIRES_TEMPORARY), ..Delivery::default() };
        let delivery =
            Delivery { filter, backoff: vec![Duration::from_millis(1_500)], ..plain.clone() };
        let topics =
            Durability::ALL.into_iter().zip(Tier::ALL).map(|((name, durability), tier)| {
                let config = TopicConfig {
                    partitions: 2,
                    replication: 2,
                    min_in_sync: Some(1),
                    durability,
                    retention: None,
                    retention_bytes: Some(1 << 40),
                    ttl: Some(Duration::from_millis(2_250)),
                    message_bytes_max: Some(100),
                    dead_letter_topic: "dead".parse().ok(),
                    compaction: true,
                    pinned: Some(tier.1),
                };
                Change::create_topic(name.parse().expect("valid topic name"), config)
            });
        let offset = StartFrom::Offset(Offset(5));
        let time = StartFrom::Time(WallTime(6));
        let starts = [StartFrom::Latest, StartFrom::Earliest, offset, time];
        let subscriptions =
            starts.into_iter().enumerate().map(|(number, from)| Change::Subscribe {
                id: format!("s{number}").parse().expect("valid subscription id"),
                topics: ["*", "plain"].map(|text| text.parse().expect("valid pattern")).into(),
                from,
                delivery: Box::new(if number == 0 { plain.clone() } else { delivery.clone() }),
                at: WallTime(7),
                group: None,
                creatable: None,
            });
        topics.chain(subscriptions).collect()
    }

    /// A view with every enum variant, and with each option both set and unset.
    fn sample() -> View {
        let mut view = single_node_view();
        changes().iter().for_each(|change| view.apply(view.version.next(), change));
        let first = Node::clone(&view.nodes[&DiskId(1)]);
        for (disk, leaving) in (2..).zip([Leaving::Empty, Leaving::AtOnce, Leaving::GivenUp]) {
            let http = "[2001:db8::1]:9070".parse().expect("valid address");
            let leaving = Some(leaving);
            let down = Some(WallTime(8));
            let node = Node { http, leaving, down, is_full: true, ..first.clone() };
            view.nodes.insert(DiskId(disk << 70), Arc::new(node));
        }
        let name = "gone".into();
        let zone = "z".into();
        let boot = Boot(9);
        view.nodes.insert_retired(
            DiskId(11),
            Arc::new(Retired { id: NodeId(12), name, zone, boot, at: ChangeIndex(10) }),
        );
        let partition = view.partitions.get_mut(&PartitionId(1)).expect("the first partition");
        let states = [IsrState::Tail, IsrState::Lost, IsrState::Unsure];
        partition.in_sync.extend(states.map(|state| IsrMember { disk: DiskId(13), state }));
        let home = RemotePartition { cluster: ClusterId(14), partition: PartitionId(15) };
        partition.origin = Some(Origin { home, epoch: Epoch(16), index: EntryIndex(17) });
        partition.frozen = true;
        partition.trusted = 18;
        view.store = Some(StoreMark { disk: DiskId(19), boot: Boot(20), version: ChangeIndex(21) });
        view.level = 2;
        // The sample must not follow the build's feature level.
        for disk in view.nodes.keys().copied().collect::<Vec<_>>() {
            view.nodes.update_node(disk, |node| node.level = 2);
        }
        view
    }

    /// The expected values come from the `derive(Hash)` computation of release 0.1.0.
    #[test]
    fn digests_equal_those_of_the_release() {
        assert_eq!(of(&View::default(), &[], &[]), 12_051_622_298_149_138_891);
        let skipped_ids = [(PartitionId(22), PartitionId(23))];
        let replacements = [(PartitionId(24), PartitionId(25))];
        assert_eq!(of(&sample(), &skipped_ids, &replacements), 15_429_969_672_568_278_957);
    }
}
