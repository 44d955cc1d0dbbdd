//! A randomized test of a group whose members nack, crash and lose responses, while the partition
//! changes owner, is rewound, and loses its leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};

use super::*;

const REGRESSIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/group_members.txt");

#[derive(Clone, Debug)]
enum Step {
    Publish(String),
    Pull {
        member: usize,
        count_max: usize,
        continues: bool,
        is_lost: bool,
    },
    /// A member settles its oldest unsettled messages.
    Settle {
        member: usize,
        count: usize,
        settlement: Settlement,
    },
    /// A member forgets all that it has received.
    CrashMember(usize),
    Assign(usize, Handoff),
    Rewind(u64),
    Advance(u64),
    CrashLeader,
}

fn step() -> impl Strategy<Value = Step> {
    let settlement = prop_oneof![
        8 => Just(ACK),
        1 => Just(NACK),
        1 => Just(nack_for(SECOND)),
        1 => Just(Settlement::Release),
    ];
    let handoff = prop::sample::select(vec![Handoff::Drain, Handoff::Release, Handoff::Expire]);
    let pull = (0..2usize, 1..6usize, any::<bool>(), prop::bool::weighted(0.1));
    prop_oneof![
        6 => "[abc-]{1,4}".prop_map(Step::Publish),
        16 => pull.prop_map(|(member, count_max, continues, is_lost)| {
            Step::Pull { member, count_max, continues, is_lost }
        }),
        14 => (0..2usize, 1..4usize, settlement)
            .prop_map(|(member, count, settlement)| Step::Settle { member, count, settlement }),
        1 => (0..2usize).prop_map(Step::CrashMember),
        2 => (0..2usize, handoff).prop_map(|(member, handoff)| Step::Assign(member, handoff)),
        1 => (0..8u64).prop_map(Step::Rewind),
        4 => prop::sample::select(vec![0, 60, 1_000, 5_000]).prop_map(Step::Advance),
        1 => Just(Step::CrashLeader),
    ]
}

const MEMBERS: [MemberId; 2] = [A, B];

#[derive(Default)]
struct Member {
    unsettled: VecDeque<AckToken>,
    last: Vec<AckToken>,
}

/// The members' view of the group.
struct Model {
    it: Fixture,
    keys: Vec<char>,
    members: [Member; 2],
    generation: u64,
    /// The messages whose ack was accepted, and those that were acknowledged before a crash of the
    /// leader, which may be delivered again.
    acked: BTreeSet<u64>,
    maybe_lost: BTreeSet<u64>,
    /// The messages whose latest delivery reached the owner.
    received: BTreeSet<u64>,
    /// The messages that the owner has received, and has not nacked or released since.
    processed: BTreeSet<u64>,
    /// The epoch of the latest delivery, and the member that received it.
    latest: (u32, usize),
}

fn epoch(token: &AckToken) -> u32 {
    token.attempt >> 20
}

impl Model {
    fn new(cache_bytes: usize) -> Self {
        let delivery = DeliveryPatch { max_deliver: Some(1_000), ..DeliveryPatch::default() };
        Self {
            it: Fixture::group_with("a", delivery, cache_bytes),
            keys: vec!['a'],
            members: Default::default(),
            generation: 1,
            acked: BTreeSet::new(),
            maybe_lost: BTreeSet::new(),
            received: BTreeSet::new(),
            processed: BTreeSet::new(),
            latest: (0, 0),
        }
    }

    /// The earlier messages with the same key.
    fn earlier(&self, offset: u64) -> impl Iterator<Item = u64> {
        let key = self.keys[offset as usize];
        (0..offset).filter(move |at| key != '-' && self.keys[*at as usize] == key)
    }

    fn pull(&mut self, member: usize, count_max: usize, continues: bool, is_lost: bool) {
        if !continues {
            // The member opens a new stream.
            self.members[member].last.clear();
        }
        let tokens = self.it.pull_after(MEMBERS[member], count_max, &self.members[member].last);
        let mut in_response = BTreeSet::new();
        for token in &tokens {
            let offset = token.offset.0;
            if (epoch(token), member) != self.latest {
                assert!(epoch(token) > self.latest.0, "two owners in one epoch: {token:?}");
                self.latest = (epoch(token), member);
                self.received.clear();
                self.processed.clear();
            }
            assert!(!self.acked.contains(&offset), "{offset} is acknowledged");
            self.maybe_lost.remove(&offset);
            self.received.remove(&offset);
            for at in self.earlier(offset) {
                let is_done = self.acked.contains(&at) || self.maybe_lost.contains(&at);
                let is_ahead =
                    in_response.contains(&at) || continues && self.received.contains(&at);
                assert!(is_done || is_ahead, "{offset} overtakes {at}");
            }
            in_response.insert(offset);
        }
        if !is_lost && !tokens.is_empty() {
            self.processed.extend(&in_response);
            self.received.extend(in_response);
            self.members[member].unsettled.extend(&tokens);
            self.members[member].last = tokens;
        }
    }

    fn settle(&mut self, member: usize, settlement: Settlement) {
        let Some(token) = self.members[member].unsettled.pop_front() else { return };
        let offset = token.offset.0;
        if self.it.settle(MEMBERS[member], &[token], settlement) == 0 {
            return;
        }
        assert_eq!((epoch(&token), member), self.latest, "a zombie settled {offset}");
        if settlement != ACK {
            self.received.remove(&offset);
            self.processed.remove(&offset);
            return;
        }
        for at in self.earlier(offset) {
            let is_done = self.acked.contains(&at) || self.maybe_lost.contains(&at);
            // An ack may also pass a message that its member received, and then forgot.
            assert!(is_done || self.processed.contains(&at), "the ack of {offset} overtakes {at}");
        }
        self.acked.insert(offset);
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Publish(keys) => {
                self.it.publish(&keys);
                self.keys.extend(keys.chars());
            }
            Step::Pull { member, count_max, continues, is_lost } => {
                self.pull(member, count_max, continues, is_lost);
            }
            Step::Settle { member, count, settlement } => {
                // A release returns messages that no consumer has seen, so it covers all of them.
                let all = self.members[member].unsettled.len();
                let count = if settlement == Settlement::Release { all } else { count };
                (0..count).for_each(|_| self.settle(member, settlement));
            }
            Step::CrashMember(member) => self.members[member] = Member::default(),
            Step::Assign(member, handoff) => {
                self.generation += 1;
                self.it.run(assignment(self.generation, MEMBERS[member], handoff));
            }
            Step::Rewind(by) => {
                let to = self.it.run(CursorAction::Read).committed.0.saturating_sub(by);
                self.it.run(CursorAction::Reset(CursorTarget::Offset(Offset(to))));
                self.acked.retain(|offset| *offset < to);
                self.maybe_lost.retain(|offset| *offset < to);
            }
            Step::Advance(millis) => self.it.advance(Duration::from_millis(millis)),
            Step::CrashLeader => {
                self.it.crash();
                self.maybe_lost.append(&mut self.acked);
            }
        }
    }

    /// Lets one healthy member consume the rest, and checks that no message was skipped.
    fn finish(mut self) {
        self.members = Default::default();
        self.apply(Step::Assign(0, Handoff::Drain));
        let mut last_of_key = BTreeMap::new();
        for _ in 0..self.keys.len() + 3 {
            self.apply(Step::Advance(5_000));
            self.pull(0, 100, false, false);
            while let Some(token) = self.members[0].unsettled.front().copied() {
                let key = self.keys[token.offset.0 as usize];
                assert!(key == '-' || last_of_key.insert(key, token.offset) < Some(token.offset));
                self.settle(0, ACK);
            }
        }
        assert_eq!(self.it.run(CursorAction::Read).lag, 0);
        self.acked.append(&mut self.maybe_lost);
        assert_eq!(self.acked, (0..self.keys.len() as u64).collect());
    }
}

proptest! {
    #![proptest_config(Config {
        failure_persistence: Some(Box::new(FileFailurePersistence::Direct(REGRESSIONS))),
        ..Config::default()
    })]

    #[test]
    fn group_keeps_key_order_and_skips_nothing(
        steps in prop::collection::vec(step(), 1..150),
        is_cached in any::<bool>(),
    ) {
        let mut model = Model::new(if is_cached { usize::MAX } else { 0 });
        steps.into_iter().for_each(|step| model.apply(step));
        model.finish();
    }
}
