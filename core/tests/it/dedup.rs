//! Id lists, and the memory budget of the dedup windows.

use std::time::Duration;

use sprawl_core::broker::log::{
    ControlRecord, Message, PublishOptions, PublishRequest, Recovery, Replica,
};
use sprawl_core::broker::request::Request;
use sprawl_core::health::ConcernKind;
use sprawl_core::ids::{MessageId, Source};
use sprawl_core::wire;

use crate::harness::{Disk, Node, published};

/// Publishes a message, and returns whether it was a duplicate.
fn publish(node: &mut Node, topic: &str, id: usize, bytes: usize) -> bool {
    let message = Message::published(id.to_string().parse().expect("an id"), vec![7; bytes]);
    let topic = topic.parse().expect("a topic");
    let request =
        PublishRequest { source: Source(1), topic, message, options: PublishOptions::default() };
    let request = node.request(Request::Publish(request));
    node.sync();
    published(node.responses.get(&request)).expect("the message is stored").1
}

/// Recovers the longest log, and also returns the bytes that this has read.
fn recover(disk: &Disk, damages_lists: bool) -> (Replica, usize) {
    let (id, log) = disk.logs.iter().max_by_key(|(_, log)| log.len()).expect("a partition");
    let mut recovery = Recovery::begin(*id, Some(&disk.checkpoints[id]));
    let mut bytes = 0;
    while let Some(index) = recovery.wanted_list().or(recovery.unread())
        && let Some(entry) = log.get(index.0 as usize - 1)
    {
        bytes += entry.len();
        match recovery.wanted_list() {
            Some(_) => recovery.feed_list(Some(entry.slice(usize::from(damages_lists)..))),
            None => assert!(recovery.feed(index, entry.clone())),
        }
    }
    (recovery.finish(), bytes)
}

#[test]
fn recovery_reads_id_lists_instead_of_messages_unless_they_are_damaged() {
    let mut node = Node::start(Disk::default());
    for id in 0..400 {
        publish(&mut node, "large", id, 256 << 10);
        node.advance(Duration::from_millis(400));
    }
    let (listed, few) = recover(&node.disk, false);
    let (replayed, many) = recover(&node.disk, true);
    assert!(few < 20 << 20 && many > 70 << 20, "{few} and {many} bytes");
    assert_eq!(listed.state_digest(), replayed.state_digest());
    for id in 0..400 {
        let hash = id.to_string().parse::<MessageId>().expect("an id").hash();
        assert_eq!(listed.remembers(hash), replayed.remembers(hash), "{id}");
        assert!(listed.remembers(hash) || id < 100, "{id}");
    }
}

#[test]
fn budget_evicts_only_old_ids_of_the_largest_window() {
    let mut node = Node::start(Disk::default());
    node.shards.iter_mut().for_each(|shard| shard.set_dedup_budget(100 * 64));
    let evicted =
        |node: &Node| node.shards.iter().map(|it| it.dedup_usage().evicted_ids).sum::<u64>();
    let quiet = ["a", "b", "c", "d"];
    assert!(quiet.iter().all(|topic| !publish(&mut node, topic, 0, 1)));
    for id in 0..140 {
        publish(&mut node, "busy", id, 1);
        node.advance(Duration::from_millis(100));
    }
    assert_eq!(evicted(&node), 0, "a forwarded publish may still be retried");
    node.advance(Duration::from_secs(15));
    publish(&mut node, "busy", 140, 1);
    assert!((60..80).contains(&evicted(&node)));
    let concerns = node.shards.iter().flat_map(|it| it.concerns(node.now.since_start));
    assert_eq!(concerns.map(|it| it.kind).collect::<Vec<_>>(), [ConcernKind::DedupWindowShort]);

    let mut node = node.crash();
    assert!(quiet.iter().all(|topic| publish(&mut node, topic, 0, 1)));
    assert!(publish(&mut node, "busy", 90, 1) && !publish(&mut node, "busy", 10, 1));
}

#[test]
fn stored_records_keep_their_meaning() {
    let decode = |bytes: &[u8]| {
        let record: ControlRecord = wire::decode(bytes).expect("a valid record");
        format!("{record:?}")
    };
    assert_eq!(decode(&[1, 19, 1, 7]), "Dedup(Evicted { below: EntryIndex(7) })");
    let list = [&[1, 19, 0, 2, 3, 4, 5, 1][..], &[7; 16], &[8, 9, 1, 10, 11, 24, 13]].concat();
    let expected = format!(
        "Dedup(Listed(IdList {{ first: EntryIndex(2), last: EntryIndex(3), time: WallTime(4), \
         idle: 5, ids: [ListedId {{ id: {:?}, slot_prefix: [8, 9], partition: Some(10), \
         entries: 11, offsets: 12, millis: 13 }}] }}))",
        [7; 16]
    );
    assert_eq!(decode(&list), expected);
}
