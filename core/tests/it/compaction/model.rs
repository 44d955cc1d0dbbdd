//! Compares a compacted topic with its full history, under random writes, trims and crashes.

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};
use sprawl_core::broker::command::CompactCommand;
use sprawl_core::broker::log::{MessageKey, Record};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::ids::Offset;

use super::{DAY, LARGE, ask, compact, consume, offsets, publish, put, read, start};
use crate::harness::{Node, topic};
use crate::is_long_tier;
use crate::tiering::{self, advance, status};

const REGRESSIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/compaction.txt");

#[derive(Clone, Debug)]
enum Step {
    /// Appends a value of this size, or a tombstone. The empty key is no key.
    Put(&'static str, Option<usize>),
    /// Publishes a value, or a tombstone if its size is 0, with a delay.
    Delay(&'static str, usize, Duration),
    Advance(Duration),
    Compact,
    /// Starts a compaction, and crashes after this many writes.
    CrashDuringCompaction(u8),
    /// Starts a compaction, and trims this percentage of the log after this many writes.
    TrimDuringCompaction(u8, u64),
}

fn step() -> impl Strategy<Value = Step> {
    let key = || prop::sample::select(&["a", "b", "c", "d", "e", "f", "g", "h"][..]);
    let size = || prop::sample::select(&[0, 10, LARGE, LARGE, 3 * LARGE][..]);
    let time = || prop::sample::select(vec![Duration::from_secs(11), DAY / 2, DAY, 2 * DAY]);
    prop_oneof![
        12 => (key(), size()).prop_map(|(key, size)| Step::Put(key, Some(size))),
        3 => key().prop_map(|key| Step::Put(key, None)),
        1 => Just(Step::Put("", Some(10))),
        3 => (key(), size(), time()).prop_map(|(key, size, delay)| Step::Delay(key, size, delay)),
        3 => time().prop_map(Step::Advance),
        2 => Just(Step::Compact),
        3 => (0..6u8).prop_map(Step::CrashDuringCompaction),
        1 => (0..4u8, 0..=100u64).prop_map(|(at, share)| Step::TrimDuringCompaction(at, share)),
    ]
}

/// Every message that was stored, by offset, with its key.
#[derive(Default)]
struct History(Vec<(Record, Option<MessageKey>)>);

impl History {
    /// Adds the newest message, which compaction never removes.
    fn record(&mut self, node: &mut Node) {
        let Some(Response::Fetched { records, .. }) = node.fetch(Offset(self.0.len() as u64))
        else {
            panic!("cannot fetch the newest message")
        };
        self.0.extend(records.into_iter().map(|one| (one.clone(), one.key().expect("a message"))));
    }

    /// The offsets of the messages that have the key of the message at `offset`.
    fn same_key(&self, offset: usize) -> impl Iterator<Item = usize> {
        let key = |at: usize| self.0[at].1.as_ref().map(|one| &one.key);
        (0..self.0.len()).filter(move |at| key(*at).is_some() && key(*at) == key(offset))
    }

    fn is_superseded(&self, offset: usize, now: u64) -> bool {
        let is_due = |at: usize| self.0[at].0.header().timing.due.0 <= now;
        is_due(offset) && self.same_key(offset).any(|at| at > offset && is_due(at))
    }

    fn is_tombstone(&self, offset: usize) -> bool {
        self.0[offset].1.as_ref().is_some_and(|key| key.is_tombstone)
    }

    /// Checks that messages are unchanged and in order, that only superseded messages and old
    /// tombstones are missing, and that no deleted value is back.
    fn check(&self, node: &mut Node) {
        let found = read(node);
        let now = node.disk.wall;
        let left: Vec<usize> = found.iter().map(|one| one.header().offset.0 as usize).collect();
        assert!(left.is_sorted_by(|a, b| a < b), "{left:?}");
        assert!(found.iter().zip(&left).all(|(record, at)| *record == self.0[*at].0));
        let retained = status(node).start.0 as usize..self.0.len();
        for offset in retained.filter(|offset| !left.contains(offset)) {
            if self.is_superseded(offset, now) {
                continue;
            }
            let header = self.0[offset].0.header();
            let is_old = header.time.max(header.timing.due).0 + DAY.as_millis() as u64 <= now;
            assert!(self.is_tombstone(offset) && is_old, "{offset} is not in {left:?}");
            let older = self.same_key(offset).find(|at| *at < offset && left.contains(at));
            assert_eq!(older, None, "the tombstone {offset} was removed before its value");
        }
    }
}

fn run(mut node: Node, step: Step, history: &mut History) -> Node {
    let begin = |node: &mut Node, writes: u8| {
        ask(node, CompactCommand::Start);
        (0..writes).for_each(|_| node.sync_one());
    };
    match step {
        Step::Put(key, size) => put(&mut node, key, size),
        Step::Delay(key, size, delay) => {
            publish(&mut node, (&history.0.len().to_string(), key), size, delay);
        }
        Step::Advance(duration) => node.advance(duration),
        Step::Compact => compact(&mut node),
        Step::CrashDuringCompaction(writes) => {
            begin(&mut node, writes);
            node = node.crash();
        }
        Step::TrimDuringCompaction(writes, percent) => {
            begin(&mut node, writes);
            let below = Offset(history.0.len() as u64 * percent / 100);
            node.request(Request::Trim { topic: topic(), partition: 0, of: None, below });
        }
    }
    node.sync();
    history.record(&mut node);
    node
}

proptest! {
    #![proptest_config(Config {
        cases: if is_long_tier() { 96 } else { 24 },
        failure_persistence: Some(Box::new(FileFailurePersistence::Direct(REGRESSIONS))),
        ..Config::default()
    })]

    #[test]
    fn only_superseded_messages_are_removed(
        steps in prop::collection::vec(step(), 1..70),
        adds_store: bool,
    ) {
        let mut node = start();
        let mut history = History::default();
        for step in steps {
            node = run(node, step, &mut history);
            history.check(&mut node);
        }
        if adds_store {
            // The store keeps entries on disk, so that only the survivors move.
            let before = offsets(&mut node);
            let mut options = tiering::options();
            let compaction = Some(false);
            options.archive.iter_mut().for_each(|archive| archive.keep = DAY);
            super::configure(&mut node, super::ConfigPatch { compaction, ..Default::default() });
            node = node.crash_with(options);
            advance(&mut node, 100);
            prop_assert_eq!(status(&node).archive.problem, None);
            prop_assert_eq!(offsets(&mut node), before);
            return Ok(());
        }
        node.advance(3 * DAY);
        node.sync();
        // A round that began earlier does not see the delayed messages as due.
        compact(&mut node);
        compact(&mut node);
        history.check(&mut node);
        let left = offsets(&mut node);
        prop_assert!(!left.iter().any(|at| history.is_superseded(*at as usize, u64::MAX)));
        prop_assert_eq!(status(&node).messages(), left.len() as u64);
        node.subscribe();
        node.sync();
        prop_assert_eq!(consume(&mut node), left);
    }
}
