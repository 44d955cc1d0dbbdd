//! The controller's failover decisions: log end queries, leader election, ISR removal and replica
//! replacement.

mod balance;
mod change_summary;
mod copysets;
mod load;
mod sizes;

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::cluster::controller::{
    Failover, FailoverAction, LOG_ENDS_PARTITIONS_MAX, LOG_ENDS_WAIT, LOG_ENDS_WAIT_MAX,
    REPLACE_AFTER, SLOW_ELECTION_INTERVAL,
};
use sprawl_core::cluster::message::{LogEnd, LogEnds, LogEndsQuery};
use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::topic::{ConfigPatch, Durability, TopicConfig};
use sprawl_core::ids::*;
use sprawl_core::time::{Time, WallTime};

use crate::harness::registration;

const PARTITION: PartitionId = PartitionId(1);

struct Harness {
    view: View,
    failover: Failover,
    now: Time,
    /// The log end that each node reports for every partition. Nodes without an entry do not
    /// respond.
    log_ends: BTreeMap<DiskId, LogEnd>,
    /// The delay of log end responses.
    latency: Duration,
    responses: Vec<(Time, DiskId, LogEnds)>,
    queries: Vec<(DiskId, LogEndsQuery)>,
    committed: Vec<Change>,
}

impl Harness {
    /// Creates nodes 1 to `nodes` and a topic with replication factor 3.
    fn new(nodes: usize, partitions: u32) -> Self {
        Self::with_zones(&vec![""; nodes], partitions)
    }

    /// Creates a cluster with one node per entry of `zones`.
    fn with_zones(zones: &[&str], partitions: u32) -> Self {
        let ends = BTreeMap::new();
        let queries = vec![];
        let committed = vec![];
        let mut harness = Self {
            view: View::default(),
            failover: Failover::default(),
            now: Time(0),
            log_ends: ends,
            latency: Duration::ZERO,
            responses: vec![],
            queries,
            committed,
        };
        harness.commit(&Change::Bootstrap { cluster: ClusterId(7) });
        (1..).zip(zones).for_each(|(disk, zone)| harness.register_in(DiskId(disk), 1, zone));
        harness.commit(&Change::Raise { level: REPLICATION_LEVEL });
        let config = TopicConfig { partitions, ..TopicConfig::default() };
        harness.commit(&Change::create_topic("t".parse().expect("valid name"), config));
        harness.tick(Duration::ZERO);
        assert_eq!(
            (harness.queries.len(), harness.committed.len()),
            (0, 0),
            "a healthy cluster needs no action"
        );
        harness
    }

    fn register(&mut self, disk: DiskId, boot: u64) {
        self.register_in(disk, boot, "");
    }

    fn register_in(&mut self, disk: DiskId, boot: u64, zone: &str) {
        let zone = zone.to_owned();
        let info =
            Registration { level: REPLICATION_LEVEL, zone, ..registration(disk, Boot(boot)) };
        self.commit(&Change::Register(info));
    }

    fn commit(&mut self, change: &Change) {
        self.view.apply(self.view.version.next(), change);
        assert_eq!(self.view.check(), Ok(()), "after {change:?}");
    }

    fn partition(&self) -> Partition {
        Partition::clone(&self.view.partitions[&PARTITION])
    }

    fn isr(&self) -> Vec<DiskId> {
        self.partition().members().collect()
    }

    /// Advances time, delivers the responses that are due, runs failover and performs its actions.
    fn tick(&mut self, duration: Duration) {
        self.now = self.now + duration;
        for (_, from, ends) in self.responses.extract_if(.., |(at, ..)| *at <= self.now) {
            self.failover.heard(from, ends);
        }
        let mut actions = Vec::new();
        let time = WallTime(self.now.0 / 1_000);
        self.failover.decide(&self.view, self.now, time, &mut actions);
        assert_eq!(self.failover.check(), Ok(()));
        for action in actions {
            match action {
                FailoverAction::Ask { to, ask } => {
                    if let Some(end) = self.log_ends.get(&to) {
                        let ends = ask.partitions.iter().map(|id| (*id, *end)).collect();
                        let ends = LogEnds { number: ask.number, ends };
                        self.responses.push((self.now + self.latency, to, ends));
                    }
                    self.queries.push((to, ask));
                }
                FailoverAction::Decide(change) => {
                    self.commit(&change);
                    self.committed.push(change);
                }
            }
        }
    }

    fn fail(&mut self, nodes: &[DiskId]) {
        let boots = nodes.iter().map(|disk| (*disk, self.view.nodes[disk].boot));
        self.failover.fail(boots.collect::<Vec<_>>());
    }

    fn set_log_end(&mut self, disk: DiskId, epoch: u64, last: u64, commit: u64) {
        let epoch = Epoch(epoch);
        let last = EntryIndex(last);
        let commit = EntryIndex(commit);
        self.log_ends.insert(disk, LogEnd { epoch, last, commit, ..LogEnd::default() });
    }
}

#[test]
fn large_failover_waits_for_nodes_that_have_many_log_ends_to_report() {
    let mut harness = Harness::new(3, 1);
    for number in 0..16 {
        let name = format!("large-{number}").parse().expect("valid name");
        let config = TopicConfig { partitions: 200, ..TopicConfig::default() };
        harness.commit(&Change::create_topic(name, config));
    }
    harness.set_all_log_ends();
    harness.latency = Duration::from_millis(150);
    harness.fail(&[DiskId(1)]);
    (0..4).for_each(|_| harness.tick(Duration::from_millis(50)));
    let has_new_leader = |one: &Partition| one.led_by().is_some_and(|disk| disk != DiskId(1));
    assert!(harness.view.partitions.values().all(|one| has_new_leader(one)));
}

#[test]
fn greatest_log_end_is_elected_and_failed_node_removed_in_one_change() {
    let mut harness = Harness::new(3, 1);
    let [first, second, third] = harness.isr()[..] else { panic!("expected 3 ISR members") };
    harness.set_log_end(second, 1, 9, 4);
    harness.set_log_end(third, 2, 5, 4);
    harness.fail(&[first]);
    harness.tick(Duration::ZERO);
    assert_eq!(
        (harness.queries.len(), harness.committed.len()),
        (2, 0),
        "both followers are queried first"
    );
    harness.tick(Duration::from_millis(1));
    assert_eq!(harness.committed.len(), 1);
    assert_eq!((harness.partition().led_by(), harness.isr()), (Some(third), vec![second, third]));
    assert_eq!(harness.view.nodes[&first].down, Some(WallTime(1)));
    harness.tick(Duration::from_secs(9));
    assert_eq!(harness.committed.len(), 1, "no further changes");
}

#[test]
fn unresponsive_candidate_is_awaited_briefly_and_ranked_last() {
    let mut harness = Harness::new(3, 1);
    let [first, second, third] = harness.isr()[..] else { panic!("expected 3 ISR members") };
    harness.set_log_end(third, 1, 0, 0);
    harness.fail(&[first]);
    harness.tick(Duration::ZERO);
    harness.tick(LOG_ENDS_WAIT / 2);
    assert_eq!(harness.committed.len(), 0);
    harness.tick(LOG_ENDS_WAIT);
    assert_eq!(
        harness.partition().led_by(),
        Some(third),
        "{second} may have more, but did not respond"
    );
}

#[test]
fn failure_during_a_query_round_is_handled_in_the_next() {
    let mut harness = Harness::new(6, 12);
    let led_by = |harness: &Harness, disk: u128| {
        harness.view.partitions.values().filter(|one| one.leader == DiskId(disk)).count()
    };
    assert!(led_by(&harness, 1) > 0 && led_by(&harness, 2) > 0);
    (3..=6).for_each(|disk| harness.set_log_end(DiskId(disk), 1, 0, 0));
    harness.latency = LOG_ENDS_WAIT / 2;
    for disk in [1, 2] {
        let nodes = vec![(DiskId(disk), Boot(1))];
        harness.commit(&Change::Fail { nodes, at: WallTime(1), changes: vec![] });
        harness.tick(Duration::ZERO);
    }
    for _ in 0..8 {
        harness.tick(LOG_ENDS_WAIT / 2);
    }
    assert_eq!(
        (led_by(&harness, 1), led_by(&harness, 2)),
        (0, 0),
        "all partitions fail over within 500 ms"
    );
}

#[test]
fn replica_behind_commit_is_queried_again_before_being_marked_lost() {
    for catches_up in [true, false] {
        let mut harness = Harness::new(3, 1);
        let [first, second, third] = harness.isr()[..] else { panic!("expected 3 ISR members") };
        harness.set_log_end(second, 1, 8, 7);
        harness.set_log_end(third, 1, 5, 5);
        harness.fail(&[first]);
        harness.tick(Duration::ZERO);
        if catches_up {
            harness.set_log_end(third, 1, 9, 5);
        }
        harness.tick(Duration::ZERO);
        assert_eq!(
            (harness.queries.last().map(|(to, _)| *to), harness.committed.len()),
            (Some(third), 0)
        );
        harness.tick(Duration::ZERO);
        let partition = harness.partition();
        let state = partition.member(third).map(|member| member.state);
        if catches_up {
            assert_eq!((partition.led_by(), state), (Some(third), Some(IsrState::Whole)));
        } else {
            // The minimum ISR is 2, so the corrupt replica is marked lost and no member is removed.
            assert_eq!((partition.led_by(), state), (Some(second), Some(IsrState::Lost)));
            assert!(partition.frozen && partition.member(first).is_some());
        }
        assert_eq!(partition.replicas.len(), 3, "no spare node for a replacement");
    }
}

#[test]
fn partition_below_min_isr_freezes_and_gets_new_replicas_immediately() {
    let mut harness = Harness::new(5, 1);
    let [first, second, third] = harness.isr()[..] else { panic!("expected 3 ISR members") };
    harness.set_log_end(second, 1, 8, 7);
    harness.set_log_end(third, 1, 8, 7);
    harness.fail(&[first]);
    harness.tick(Duration::ZERO);
    harness.tick(Duration::ZERO);
    assert_eq!(harness.partition().replicas.len(), 3, "two are in sync and the third may return");
    let leader = harness.partition().leader;
    let other = if leader == second { third } else { second };
    harness.fail(&[other]);
    harness.tick(Duration::ZERO);
    let frozen = harness.partition();
    assert!(frozen.frozen && frozen.led_by() == Some(leader) && frozen.in_sync.len() == 2);
    assert_eq!(frozen.replicas.len(), 5, "both spare nodes get a replica");
    // Without a leader, there is no source to copy a replica from.
    harness.fail(&[leader]);
    harness.tick(Duration::ZERO);
    harness.tick(Duration::ZERO);
    assert_eq!(harness.partition().led_by(), Some(leader), "the last leader stays assigned");
    harness.register(other, 2);
    harness.set_log_end(other, 1, 8, 7);
    (0..9).for_each(|_| harness.tick(Duration::from_millis(500)));
    assert_eq!((harness.partition().led_by(), harness.partition().in_sync.len()), (Some(other), 2));
}

#[test]
fn replica_on_long_failed_node_is_replaced_and_then_dropped() {
    let mut harness = Harness::new(4, 1);
    let [leader, second, third] = harness.isr()[..] else { panic!("expected 3 ISR members") };
    harness.set_log_end(leader, 1, 0, 0);
    harness.fail(&[third]);
    harness.tick(Duration::ZERO);
    (0..9).for_each(|_| harness.tick(Duration::from_secs(1)));
    assert_eq!((harness.isr(), harness.partition().replicas.len()), (vec![leader, second], 3));
    harness.tick(REPLACE_AFTER);
    let fourth = *harness.partition().replicas.last().expect("partition has replicas");
    assert_eq!(harness.partition().replicas.len(), 4);
    let Partition { epoch, version, .. } = harness.partition();
    let boot = Boot(1);
    let state = IsrState::Whole;
    let added = vec![IsrAddition { disk: fourth, boot, state }];
    let adjustment = IsrChange { partition: PARTITION, epoch, version, added, removed: vec![] };
    harness.commit(&Change::ChangeIsr { by: (leader, boot), changes: vec![adjustment] });
    (0..3).for_each(|_| harness.tick(Duration::from_secs(1)));
    assert_eq!(harness.partition().replicas, [leader, second, fourth]);
}

#[test]
fn isr_does_not_shrink_until_leader_responds_even_with_high_latency() {
    let mut harness = Harness::new(3, 1);
    let [leader, second, third] = harness.isr()[..] else { panic!("expected 3 ISR members") };
    harness.fail(&[third]);
    harness.tick(Duration::ZERO);
    (0..9).for_each(|_| harness.tick(LOG_ENDS_WAIT_MAX));
    assert_eq!(harness.isr(), [leader, second, third], "the leader may have failed too");
    assert!(harness.partition().frozen && harness.view.nodes[&third].down.is_some());
    // The leader's responses take longer than the initial query timeout.
    harness.latency = LOG_ENDS_WAIT * 3;
    harness.set_log_end(leader, 1, 0, 0);
    (0..99).for_each(|_| harness.tick(LOG_ENDS_WAIT / 2));
    assert_eq!((harness.isr(), harness.partition().frozen), (vec![leader, second], false));
}

#[test]
fn no_unclean_election_without_an_intact_isr_log() {
    let mut harness = Harness::new(3, 1);
    let patch = ConfigPatch { durability: Some(Durability::Replicated), ..ConfigPatch::default() };
    let name = "t".parse().expect("valid name");
    harness.commit(&Change::ConfigureTopic { name, patch, reset: false });
    let [leader, second, third] = harness.isr()[..] else { panic!("expected 3 ISR members") };
    harness.set_log_end(leader, 1, 8, 7);
    harness.fail(&[third]);
    (0..3).for_each(|_| harness.tick(Duration::ZERO));
    assert_eq!(harness.isr(), [leader, second]);
    // The third replica misses everything that the other two commit from here on.
    harness.register(third, 2);
    harness.set_log_end(third, 1, 8, 7);
    let info = registration(DiskId(7), Boot(1));
    let name = harness.view.nodes[&second].name.clone();
    let by = Registration { level: REPLICATION_LEVEL, name, ..info };
    harness.commit(&Change::Replace { disk: second, boot: Boot(1), by });
    let info = registration(leader, Boot(2));
    let restarted = Registration { level: REPLICATION_LEVEL, clean: false, ..info };
    harness.commit(&Change::Register(restarted));
    assert!(harness.partition().is_forsaken(), "an unclean election is still possible");
    harness.log_ends.get_mut(&leader).expect("log end is set").damaged = true;
    (0..9).for_each(|_| harness.tick(Duration::from_secs(1)));
    assert_eq!((harness.partition().led_by(), harness.partition().trusted), (None, 0));
    // The replica reports that it is beyond repair.
    harness.failover.damaged(PARTITION, leader);
    (0..9).for_each(|_| harness.tick(Duration::from_secs(1)));
    let state = harness.partition().member(leader).map(|member| member.state);
    assert_eq!(state, Some(IsrState::Lost), "the last candidate is marked lost");
}

#[test]
fn election_on_trust_waits_for_damaged_replicas_to_repair_each_other() {
    let mut harness = Harness::new(3, 1);
    let patch = ConfigPatch { durability: Some(Durability::Replicated), ..ConfigPatch::default() };
    let name = "t".parse().expect("valid name");
    harness.commit(&Change::ConfigureTopic { name, patch, reset: false });
    let [first, second, third] = harness.isr()[..] else { panic!("expected 3 ISR members") };
    // Each recovery stops at another entry.
    for (disk, last) in [(first, 2), (second, 4), (third, 6)] {
        let info = registration(disk, Boot(2));
        let restarted = Registration { level: REPLICATION_LEVEL, clean: false, ..info };
        harness.commit(&Change::Register(restarted));
        harness.set_log_end(disk, 1, last, last);
        harness.log_ends.get_mut(&disk).expect("log end is set").damaged = true;
    }
    (0..9).for_each(|_| harness.tick(Duration::from_secs(1)));
    assert_eq!(harness.partition().led_by(), None);
    assert!(!harness.view.is_lost(&harness.partition()));

    harness.set_log_end(second, 1, 8, 4);
    (0..9).for_each(|_| harness.tick(Duration::from_secs(1)));
    assert_eq!(harness.partition().led_by(), Some(second));
    for damaged in [first, third] {
        let state = harness.partition().member(damaged).map(|member| member.state);
        assert_eq!(state, Some(IsrState::Lost), "the new leader may rebuild {damaged}");
    }
}

#[test]
fn election_on_trust_waits_for_the_epoch_of_a_verifying_replica() {
    let mut harness = Harness::new(3, 1);
    let patch = ConfigPatch { durability: Some(Durability::Replicated), ..ConfigPatch::default() };
    let name = "t".parse().expect("valid name");
    harness.commit(&Change::ConfigureTopic { name, patch, reset: false });
    let members = harness.isr();
    for &disk in &members {
        let info = registration(disk, Boot(2));
        let restarted = Registration { level: REPLICATION_LEVEL, clean: false, ..info };
        harness.commit(&Change::Register(restarted));
        harness.set_log_end(disk, 1, 4, 4);
    }

    // The longest log is being verified.
    harness.set_log_end(members[1], 1, 8, 4);
    harness.log_ends.entry(members[1]).and_modify(|end| end.is_unverified = true);
    (0..9).for_each(|_| harness.tick(Duration::from_secs(1)));
    assert_eq!(harness.partition().led_by(), None);

    harness.set_log_end(members[1], 1, 8, 4);
    (0..9).for_each(|_| harness.tick(Duration::from_secs(1)));
    assert_eq!(harness.partition().led_by(), Some(members[1]));
}

#[test]
fn leader_blocked_by_slow_member_is_replaced_at_a_limited_rate() {
    let mut harness = Harness::new(3, 1);
    let [leader, second, third] = harness.isr()[..] else { panic!("expected 3 ISR members") };
    let disks = [leader, second, third];
    disks.iter().for_each(|disk| harness.set_log_end(*disk, 1, 5, 5));
    harness.set_log_end(leader, 1, 9, 5);
    harness.failover.complain(leader, PARTITION, Epoch(1));
    harness.tick(Duration::ZERO);
    harness.tick(Duration::ZERO);
    let next = harness.partition().led_by().expect("has a leader");
    assert!(
        next != leader && harness.partition().in_sync.len() == 3,
        "the reporting leader is ranked last"
    );
    harness.failover.complain(next, PARTITION, harness.partition().epoch);
    (0..4).for_each(|_| harness.tick(SLOW_ELECTION_INTERVAL / 5));
    assert_eq!(harness.partition().led_by(), Some(next), "elections are rate limited");
    (0..9).for_each(|_| harness.tick(SLOW_ELECTION_INTERVAL / 5));
    assert_ne!(harness.partition().led_by(), Some(next));
    let changes = harness.committed.len();
    harness.failover.complain(next, PARTITION, Epoch(2));
    (0..9).for_each(|_| harness.tick(SLOW_ELECTION_INTERVAL));
    assert_eq!(harness.committed.len(), changes, "reports from a former leader are ignored");
}

#[test]
fn queries_and_changes_are_batched_across_partitions() {
    let mut harness = Harness::new(3, 1_024);
    let second_topic = TopicConfig { partitions: 1_024, ..TopicConfig::default() };
    harness.commit(&Change::create_topic("u".parse().expect("valid name"), second_topic));
    (1..=3).for_each(|disk| harness.set_log_end(DiskId(disk), 1, 5, 5));
    let led = harness.view.partitions.values().filter(|one| one.leader == DiskId(1)).count();
    harness.fail(&[DiskId(1)]);
    harness.tick(Duration::ZERO);
    assert!(
        harness
            .queries
            .iter()
            .all(|(_, ask)| ask.partitions.len() <= LOG_ENDS_PARTITIONS_MAX.normal())
    );
    let queries: usize = harness.queries.iter().map(|(_, ask)| ask.partitions.len()).sum();
    let others = harness.view.partitions.len() - led;
    assert_eq!(
        (harness.queries.len(), queries),
        (4, 2 * led + others),
        "only the leader is queried for the others"
    );
    harness.tick(Duration::ZERO);
    assert_eq!(harness.committed.len(), 2_048_usize.div_ceil(PARTITION_CHANGES_MAX.normal()));
    let gone = |one: &Partition| one.member(DiskId(1)).is_none() && one.leader != DiskId(1);
    assert!(harness.view.partitions.values().all(|one| gone(one)));
}

#[test]
fn topic_created_while_a_node_is_down_continues_on_live_nodes() {
    let mut harness = Harness::new(3, 1);
    [1, 2].into_iter().for_each(|disk| harness.set_log_end(DiskId(disk), 1, 0, 0));
    harness.fail(&[DiskId(3)]);
    (0..3).for_each(|_| harness.tick(Duration::from_millis(10)));
    assert!(!harness.view.nodes.is_up(DiskId(3)));
    let name = "later".parse().expect("valid name");
    harness.commit(&Change::create_topic(name, TopicConfig::default()));
    let later = |harness: &Harness| {
        let later = harness.view.partitions.values().next_back().expect("topic exists");
        (later.members().collect::<Vec<_>>(), later.frozen)
    };
    assert_eq!(later(&harness).0.len(), 3, "the failed node is in the initial ISR");
    (0..2).for_each(|_| harness.tick(Duration::from_millis(10)));
    let (members, frozen) = later(&harness);
    assert!(!members.contains(&DiskId(3)) && !frozen, "{members:?}, frozen {frozen}");
}

#[test]
fn existing_topics_are_replicated_once_feature_level_allows() {
    let ends = BTreeMap::new();
    let committed = vec![];
    let mut harness = Harness {
        view: View::default(),
        failover: Failover::default(),
        now: Time(0),
        log_ends: ends,
        latency: Duration::ZERO,
        responses: vec![],
        queries: vec![],
        committed,
    };
    harness.commit(&Change::Bootstrap { cluster: ClusterId(7) });
    (1..=3).for_each(|disk| harness.register(DiskId(disk), 1));
    let name = "t".parse().expect("valid name");
    harness.commit(&Change::create_topic(name, TopicConfig::default()));
    (0..5).for_each(|_| harness.tick(Duration::from_secs(1)));
    assert_eq!((harness.partition().replicas.len(), harness.committed.len()), (1, 0));
    harness.commit(&Change::Raise { level: REPLICATION_LEVEL });
    (0..5).for_each(|_| harness.tick(Duration::from_secs(1)));
    assert_eq!(harness.partition().replicas.len(), 3);
}
