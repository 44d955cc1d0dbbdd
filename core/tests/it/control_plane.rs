//! Control plane tests: several control state machines share a reliable metadata log, while their
//! messages are delayed or lost. Covers joins, failure detection, controller changes, cloned data
//! directories, replacement, decommissioning and shutdown.

mod resubscribe;
mod rollback;
mod unreachable;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};
use sprawl_core::cluster::Control;
use sprawl_core::cluster::control::ControlInit;
use sprawl_core::cluster::event::{ControlInput, ControlRequest, ControlResponse, Halt, Report};
use sprawl_core::cluster::liveness::{Liveness, LivenessMap};
use sprawl_core::cluster::message::JoinError;
use sprawl_core::cluster::metadata::{
    Change, FEATURE_LEVEL, IsrChange, Leaving, Registration, View,
};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::Refused;
use sprawl_core::ids::*;
use sprawl_core::time::WallTime;

use crate::harness::cluster::controls::ControlCluster;
use crate::harness::registration;

const REGRESSIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/controllers.txt");

fn config() -> Config {
    let persistence = FileFailurePersistence::Direct(REGRESSIONS);
    Config { failure_persistence: Some(Box::new(persistence)), cases: 24, ..Config::default() }
}

#[test]
fn first_leaders_of_new_partitions_are_even() {
    let mut cluster = ControlCluster::formed(3, 1, 0);
    cluster.advance_millis(3_000);
    // The controller does not see these topics, so nothing is moved for balance.
    let mut view = cluster.newest_view();
    for number in 0..30 {
        let name = format!("t{number}").parse().expect("valid name");
        let config = TopicConfig { partitions: 1 + number % 4, ..TopicConfig::default() };
        view.apply(view.version.next(), &Change::create_topic(name, config));
        let led = |disk| view.partitions.values().filter(|one| one.leader == DiskId(disk)).count();
        let mut counts = [1, 2, 3].map(led);
        counts.sort_unstable();
        assert!(counts[2] - counts[0] <= 1, "{counts:?} after topic {number}");
    }
    assert_eq!((view.partitions.len(), view.check()), (73, Ok(())));
}

#[test]
fn voter_count_follows_cluster_size_and_spreads_over_zones() {
    let mut cluster = ControlCluster::formed(7, 1, 0);
    let zones: BTreeMap<NodeId, String> =
        cluster.newest_view().nodes.values().map(|node| (node.id, node.zone.clone())).collect();
    assert_eq!(cluster.env.voters.len(), 5);
    assert_eq!(cluster.env.learners.len(), 2);
    for zone in ["z0", "z1", "z2"] {
        let votes = cluster.env.voters.iter().filter(|id| zones[id] == zone).count();
        assert!((1..=2).contains(&votes), "{votes} of 5 in {zone}");
    }
    let sizes: Vec<usize> = cluster.env.voter_changes.iter().map(BTreeSet::len).collect();
    assert!(sizes.iter().all(|size| size % 2 == 1), "{sizes:?}");
    assert_eq!(cluster.fail_changes(), 0);
    let steps = cluster.env.voter_changes.len();
    cluster.advance_millis(10_000);
    assert_eq!(
        (cluster.env.voter_changes.len(), cluster.fail_changes()),
        (steps, 0),
        "no further changes"
    );
    assert_eq!(
        cluster.newest_view().level,
        FEATURE_LEVEL,
        "the highest common feature level is active"
    );
}

#[test]
fn simultaneous_failure_of_a_third_is_one_change() {
    let mut cluster = ControlCluster::formed(9, 2, 1);
    let before = cluster.log.len();
    [6, 7, 8].into_iter().for_each(|at| cluster.kill(at));
    cluster.advance_millis(1_400);
    assert_eq!(cluster.down(), []);
    cluster.advance_millis(450);
    assert_eq!(cluster.down(), [7, 8, 9]);
    assert_eq!(cluster.fail_changes(), 1, "{:?}", &cluster.log[before..]);
    // The nodes resume with their state intact. No voter is replaced within 30 s.
    for at in [6, 7, 8] {
        cluster.nodes[at].is_paused = false;
    }
    cluster.advance_millis(3_000);
    assert_eq!(cluster.down(), []);
    assert_eq!(cluster.fail_changes(), 1, "resumed nodes must not declare others failed");
}

#[test]
fn failed_voter_is_replaced_after_30s() {
    let mut cluster = ControlCluster::formed(5, 3, 0);
    let voter = cluster.nodes.iter().position(|process| {
        process.node.is_some_and(|id| id != NodeId(0) && cluster.env.voters.contains(&id))
    });
    let voter = voter.expect("three voters");
    let id = cluster.nodes[voter].node.expect("node has joined");
    cluster.kill(voter);
    cluster.advance_millis(29_000);
    assert!(cluster.env.voters.contains(&id));
    cluster.advance_millis(3_000);
    assert!(
        !cluster.env.voters.contains(&id) && cluster.env.voters.len() == 3,
        "{:?}",
        cluster.env.voters
    );
}

#[test]
fn new_controller_inherits_heartbeat_ages() {
    let mut cluster = ControlCluster::formed(6, 4, 1);
    // A learner fails, and the controller fails 500 ms later.
    let learner = cluster
        .nodes
        .iter()
        .position(|process| process.node.is_some_and(|id| cluster.env.learners.contains(&id)));
    let learner = learner.expect("one of six nodes is a learner");
    let dead = cluster.nodes[learner].registration.disk.0;
    cluster.kill(learner);
    cluster.advance_millis(500);
    cluster.kill(0);
    cluster.advance_millis(700);
    cluster.elect();
    cluster.advance_millis(600);
    assert_eq!(cluster.down(), [dead], "detected after 1.8 s despite the controller change");
    cluster.advance_millis(600);
    assert_eq!(cluster.down(), [1, dead]);
}

#[test]
fn pending_proposals_are_resent_to_new_controller_immediately() {
    let mut cluster = ControlCluster::formed(3, 4, 0);
    let wanted = |name: &str| Report::TopicWanted(name.parse().expect("valid name"));
    let from = ShardId(0);
    cluster.feed(1, ControlInput::Reported { from, report: wanted("before") });
    cluster.advance_millis(100);
    let view = cluster.newest_view();
    let first = view.partitions.values().next().expect("topic has a partition");
    let partition = first.id;
    let epoch = first.epoch;
    let version = first.version;
    cluster.kill(0);
    let adjustment = IsrChange { partition, epoch, version, added: vec![], removed: vec![] };
    cluster.feed(1, ControlInput::Reported { from, report: Report::ChangeIsr(adjustment.clone()) });
    cluster.feed(1, ControlInput::Reported { from, report: wanted("after") });
    cluster.advance_millis(200);
    let lost = cluster.log.len();
    cluster.elect();
    cluster.advance_millis(150);
    let changes = || cluster.log[lost..].iter().map(|(_, change)| change);
    let adjusted = changes().find_map(|change| match change {
        Change::ChangeIsr { changes, .. } => Some(changes.as_slice()),
        _ => None,
    });
    assert_eq!(adjusted, Some(&[adjustment][..]));
    assert!(changes().any(
        |change| matches!(change, Change::CreateTopic { settings, .. } if !settings.is_empty())
    ));
}

#[test]
fn controller_without_quorum_declares_no_failures() {
    let mut cluster = ControlCluster::formed(5, 5, 0);
    (1..5).for_each(|at| cluster.kill(at));
    cluster.advance_millis(10_000);
    assert_eq!(cluster.fail_changes(), 0);
}

#[test]
fn controller_pause_does_not_fail_other_nodes() {
    let mut cluster = ControlCluster::formed(5, 6, 0);
    cluster.nodes[0].is_paused = true;
    cluster.advance_millis(4_000);
    cluster.nodes[0].is_paused = false;
    cluster.advance_millis(2_000);
    assert_eq!(cluster.fail_changes(), 0);
}

#[test]
fn nodes_that_fail_while_sole_voter_is_paused_are_not_promoted() {
    let mut cluster = ControlCluster::new(6, 0);
    for disk in 1..=3 {
        cluster.start(registration(DiskId(disk), Boot(1)));
    }
    while cluster.newest_view().nodes.len() < 3 {
        cluster.advance_millis(10);
    }
    cluster.advance_millis(500);
    (0..3).for_each(|at| cluster.nodes[at].is_paused = true);
    cluster.advance_millis(4_000);
    cluster.nodes[0].is_paused = false;
    cluster.advance_millis(5_000);
    assert_eq!(cluster.env.voter_changes, [], "promoting failed nodes would lose the quorum");
}

#[test]
fn wall_clock_jumps_do_not_fail_nodes() {
    let mut cluster = ControlCluster::formed(5, 7, 0);
    for (at, skew) in [(0, 60_000), (3, -60_000), (0, 0), (1, 7_000)] {
        cluster.nodes[at].clock_skew = skew;
        cluster.advance_millis(2_500);
    }
    assert_eq!(cluster.fail_changes(), 0);
    cluster.request(1, ControlRequest::Status);
    let Some(ControlResponse::Status(status)) = cluster.nodes[1].replies.pop() else {
        panic!("expected an immediate status response");
    };
    assert!(status.clock_off.is_some_and(|skew| skew >= Duration::from_secs(6)), "{status:?}");
    cluster.request(4, ControlRequest::Status);
    let Some(ControlResponse::Status(status)) = cluster.nodes[4].replies.pop() else {
        panic!("expected an immediate status response");
    };
    assert_eq!(status.clock_off, None);
}

#[test]
fn restarted_node_registers_and_stays_a_voter() {
    let mut cluster = ControlCluster::formed(4, 8, 2);
    let applied = cluster.nodes[2].applied;
    let info = cluster.nodes[2].registration.clone();
    cluster.kill(2);
    cluster.advance_millis(300);
    cluster.start_from(Registration { boot: Boot(2), run: 99, ..info }, None, applied);
    cluster.advance_millis(3_000);
    cluster.expect_members(&[1, 2, 3, 4]);
    assert_eq!(cluster.newest_view().nodes[&DiskId(3)].boot, Boot(2));
    assert_eq!(cluster.down(), []);
}

#[test]
fn cluster_time_does_not_regress_after_full_restart() {
    let mut cluster = ControlCluster::formed(3, 8, 0);
    let applied = cluster.nodes[0].applied;
    (0..3).for_each(|at| cluster.kill(at));
    cluster.advance_millis(300);
    // One of the three nodes stays down, and one of the other two has a clock 15 minutes slow.
    cluster.env.newest = cluster.now_on(0).wall;
    for at in [0, 2] {
        let info = cluster.nodes[at].registration.clone();
        cluster.start_from(Registration { boot: Boot(2), run: 99, ..info }, None, applied);
    }
    cluster.set_leader(3);
    cluster.advance_millis(4_000);
    for at in [3, 4] {
        assert!(cluster.nodes[at].joined, "both nodes join, which checks their cluster time");
    }
}

#[test]
fn cloned_directory_is_rejected_while_original_runs() {
    let mut cluster = ControlCluster::formed(3, 9, 0);
    let applied = cluster.nodes[1].applied;
    let mut clone =
        Registration { boot: Boot(2), run: 77, ..cluster.nodes[1].registration.clone() };
    clone.address = registration(DiskId(50), Boot(1)).address;
    let clone = cluster.start_from(clone, None, applied);
    cluster.advance_millis(6_000);
    let first = cluster.nodes[1].registration.address;
    let refused = Some(Halt::Refused(JoinError::Copied(first)));
    assert_eq!(cluster.nodes[clone].halted, refused);
    assert_eq!(cluster.nodes[1].halted, None);
    assert_eq!(
        (cluster.newest_view().nodes[&DiskId(2)].boot, cluster.fail_changes()),
        (Boot(1), 0)
    );
}

#[test]
fn superseded_boot_halts() {
    let mut cluster = ControlCluster::formed(3, 10, 0);
    // The original is paused, the clone registers, and then the original resumes.
    cluster.nodes[1].is_paused = true;
    let applied = cluster.nodes[1].applied;
    let mut clone =
        Registration { boot: Boot(2), run: 77, ..cluster.nodes[1].registration.clone() };
    clone.address = registration(DiskId(50), Boot(1)).address;
    let clone = cluster.start_from(clone, None, applied);
    cluster.advance_millis(4_000);
    assert_eq!(cluster.nodes[clone].halted, None);
    assert_eq!(cluster.newest_view().nodes[&DiskId(2)].boot, Boot(2));
    cluster.nodes[1].is_paused = false;
    cluster.advance_millis(1_000);
    let superseded = Some(Halt::Outdated { mine: Boot(1), known: Boot(2) });
    assert_eq!(cluster.nodes[1].halted, superseded);
    // A rolled-back directory starts with a boot number that is already registered.
    let old = Registration { run: 5, ..registration(DiskId(3), Boot(1)) };
    let old = cluster.start_from(old, None, 0);
    cluster.nodes[2].is_paused = true;
    cluster.advance_millis(4_000);
    let reason = JoinError::OldBoot { asked: Boot(1), known: Boot(1) };
    assert_eq!(cluster.nodes[old].halted, Some(Halt::Refused(reason)));
}

#[test]
fn wiped_node_replaces_old_identity_and_keeps_voter_count() {
    let mut cluster = ControlCluster::formed(3, 11, 0);
    assert_eq!(cluster.env.voters.len(), 3);
    let wiped = Registration { name: "node-3".to_owned(), ..registration(DiskId(30), Boot(1)) };
    let early = cluster.start(Registration { run: 1, ..wiped.clone() });
    cluster.advance_millis(6_000);
    let refused = &cluster.nodes[early].halted;
    assert!(matches!(refused, Some(Halt::Refused(JoinError::NameTaken(..)))), "{refused:?}");
    cluster.kill(2);
    let fresh = cluster.start(Registration { run: 2, ..wiped });
    cluster.advance_millis(8_000);
    cluster.expect_members(&[1, 2, 30]);
    assert_eq!(cluster.nodes[fresh].halted, None);
    assert!(cluster.newest_view().nodes.retired().contains_key(&DiskId(3)));
    let id = cluster.nodes[fresh].node.expect("node has joined");
    assert!(
        cluster.env.voters.contains(&id) && cluster.env.voters.len() == 3,
        "{:?}",
        cluster.env.voters
    );
    assert!(
        cluster.env.voter_changes.iter().all(|voters| voters.len() == 3),
        "{:?}",
        cluster.env.voters
    );
    // The old identity returns with its disk.
    cluster.nodes[2].is_paused = false;
    cluster.advance_millis(1_000);
    assert_eq!(cluster.nodes[2].halted, Some(Halt::Retired));
}

#[test]
fn node_with_sole_replica_is_replaced_only_after_data_is_given_up() {
    let mut cluster = ControlCluster::formed(3, 11, 0);
    for name in ["a", "b", "c"] {
        let config = TopicConfig { replication: 1, ..TopicConfig::default() };
        cluster.append(Change::create_topic(name.parse().expect("valid name"), config));
    }
    cluster.advance_millis(1_000);
    let disk = DiskId(3);
    assert_eq!(
        cluster.newest_view().partitions.held_by(disk).count(),
        1,
        "each node has one partition"
    );
    cluster.kill(2);
    let wiped = Registration { name: "node-3".to_owned(), ..registration(DiskId(30), Boot(1)) };
    let early = cluster.start(Registration { run: 1, ..wiped.clone() });
    cluster.advance_millis(8_000);
    let refused = JoinError::HoldsAlone("node-3".to_owned(), 1);
    assert_eq!(cluster.nodes[early].halted, Some(Halt::Refused(refused)));
    cluster.request(0, ControlRequest::Decommission { disk, how: Leaving::AtOnce });
    cluster.advance_millis(3_000);
    assert!(
        cluster.newest_view().nodes.contains_key(&disk),
        "the node may still return with its data"
    );
    cluster.request(0, ControlRequest::Decommission { disk, how: Leaving::GivenUp });
    cluster.advance_millis(2_000);
    cluster.start(Registration { run: 2, ..wiped });
    cluster.advance_millis(8_000);
    cluster.expect_members(&[1, 2, 30]);
}

#[test]
fn member_cannot_take_name_of_node_that_is_still_needed() {
    let mut cluster = ControlCluster::formed(7, 11, 0);
    let config = TopicConfig { replication: 2, partitions: 7, ..TopicConfig::default() };
    cluster.append(Change::create_topic("a".parse().expect("valid name"), config));
    cluster.advance_millis(1_000);
    let view = cluster.newest_view();
    let mut pairs = view.partitions.values().map(|one| one.replicas.clone());
    let pair = pairs
        .find(|disks| !disks.contains(&DiskId(1)))
        .expect("a partition that is not on the controller");
    pair.iter().for_each(|disk| cluster.kill(disk.0 as usize - 1));
    cluster.advance_millis(4_000);
    let name = view.nodes[&pair[0]].name.clone();
    let again = Registration { name: name.clone(), run: 1, ..registration(pair[1], Boot(2)) };
    let renamed = cluster.start(again);
    cluster.advance_millis(8_000);
    assert_eq!(cluster.nodes[renamed].halted, Some(Halt::Refused(JoinError::NameNeeded(name))));
}

#[test]
fn immediate_decommission_waits_for_unresponsive_isr_peer() {
    let mut cluster = ControlCluster::formed(7, 11, 0);
    let config = TopicConfig { replication: 2, partitions: 14, ..TopicConfig::default() };
    cluster.append(Change::create_topic("a".parse().expect("valid name"), config));
    cluster.advance_millis(1_000);
    let view = cluster.newest_view();
    let disk = cluster
        .env
        .learners
        .iter()
        .find_map(|id| view.nodes.disk_of(*id))
        .expect("two nodes are learners");
    let mut peers = view.partitions.held_by(disk).flat_map(|first| first.members());
    let peer = peers
        .find(|one| ![disk, DiskId(1)].contains(one))
        .expect("a peer other than the controller");
    let peer = peer.0 as usize - 1;
    cluster.kill(peer);
    cluster.advance_millis(700);
    cluster.request(0, ControlRequest::Decommission { disk, how: Leaving::AtOnce });
    cluster.advance_millis(3_000);
    assert!(cluster.newest_view().nodes.contains_key(&disk), "the node may have the last replica");
    cluster.nodes[peer].is_paused = false;
    cluster.advance_millis(4_000);
    assert!(cluster.newest_view().nodes.retired().contains_key(&disk), "the peer is back");
}

#[test]
fn decommissioned_node_gives_up_its_vote_first() {
    let mut cluster = ControlCluster::formed(4, 12, 1);
    let disk = DiskId(1);
    cluster.request(0, ControlRequest::Decommission { disk, how: Leaving::Empty });
    cluster.advance_millis(2_000);
    assert!(
        !cluster.env.voters.contains(&NodeId(0)),
        "the fourth node replaces the controller as a voter"
    );
    // Raft elects a new leader, because the old one is no longer a voter.
    cluster.env.leader = None;
    cluster.elect();
    cluster.advance_millis(4_000);
    cluster.expect_members(&[2, 3, 4]);
    assert_eq!(cluster.nodes[0].replies, [ControlResponse::Done]);
    assert_eq!(cluster.nodes[0].halted, Some(Halt::Retired));
    assert_eq!(cluster.env.voters.len(), 3);
    assert!(!cluster.env.learners.contains(&NodeId(0)));
    cluster.request(1, ControlRequest::Decommission { disk: DiskId(9), how: Leaving::AtOnce });
    let refused = ControlResponse::Refused(Refused::NoNode(DiskId(9)));
    assert_eq!(cluster.nodes[1].replies, [refused]);
}

#[test]
fn node_of_another_cluster_is_rejected() {
    let mut cluster = ControlCluster::formed(2, 13, 0);
    let mut foreign = View::default();
    foreign.apply(ChangeIndex(1), &Change::Bootstrap { cluster: ClusterId(8) });
    let origin = cluster.now_on(0);
    let info = registration(DiskId(5), Boot(3));
    let bootstrap = None;
    let seed = ControlInit {
        said: info.clone(),
        founds: bootstrap,
        view: Arc::new(foreign),
        origin,
        newest: WallTime(0),
    };
    let at = cluster.start(info);
    let known = BTreeMap::from([(DiskId(2), Liveness::Live)]);
    cluster.nodes[at].control = Control::recover(seed);
    cluster.feed(at, ControlInput::Liveness(Arc::new(LivenessMap(known))));
    cluster.advance_millis(2_000);
    let reason = JoinError::OtherCluster(ClusterId(8), ClusterId(7));
    assert_eq!(cluster.nodes[at].halted, Some(Halt::Refused(reason)));
}

#[test]
fn node_ahead_of_recovered_cluster_halts() {
    let mut cluster = ControlCluster::formed(3, 14, 0);
    // The node's metadata comes from a history that recovery discarded, in which it had registered.
    let info = registration(DiskId(5), Boot(3));
    let bootstrap = None;
    let mut view = View::default();
    view.apply(ChangeIndex(1), &Change::Bootstrap { cluster: ClusterId(7) });
    let earlier = Registration { boot: Boot(2), ..info.clone() };
    view.apply(ChangeIndex(99), &Change::Register(earlier));
    let origin = cluster.now_on(0);
    let at = cluster.start(info.clone());
    let seed = ControlInit {
        said: info,
        founds: bootstrap,
        view: Arc::new(view),
        origin,
        newest: WallTime(0),
    };
    cluster.nodes[at].control = Control::recover(seed);
    let known = BTreeMap::from([(DiskId(2), Liveness::Live)]);
    cluster.feed(at, ControlInput::Liveness(Arc::new(LivenessMap(known))));
    cluster.advance_millis(2_000);
    assert_eq!(cluster.nodes[at].halted, Some(Halt::Forgotten));
    cluster.expect_members(&[1, 2, 3, 5]);
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn nodes_form_one_cluster_despite_message_loss(
        seed in any::<u64>(), count in 2_u128..9, loss in 0_u64..30,
    ) {
        let mut cluster = ControlCluster::new(seed, loss);
        for disk in 1..=count {
            cluster.start(registration(DiskId(disk), Boot(1)));
            let pause = cluster.random_below(400);
            cluster.advance_millis(pause);
        }
        cluster.advance_millis(15_000);
        cluster.expect_members(&(1..=count).collect::<Vec<_>>());
        prop_assert_eq!(cluster.env.voters.len(), (2 * (count as usize / 3) + 1).min(11));
        prop_assert!(cluster.nodes.iter().all(|process| process.halted.is_none()));
    }

    #[test]
    fn exactly_the_dead_nodes_are_declared_failed(
        seed in any::<u64>(), count in 4_u128..10, deaths in 1_usize..3, elections in 0_u32..3,
    ) {
        let mut cluster = ControlCluster::formed(count, seed, 3);
        // Skip the startup: a joining node that lost its registration responses sends no heartbeats
        // until one arrives, and may have been declared failed.
        let baseline = cluster.log.len();
        let mut dead = BTreeSet::new();
        for _ in 0..deaths {
            let at = cluster.random_below(count as u64) as usize;
            dead.insert(at);
        }
        dead.iter().for_each(|at| cluster.kill(*at));
        let live = cluster.env.voters.iter().filter(|id| {
            (0..count as usize)
                .any(|at| !dead.contains(&at) && cluster.nodes[at].node == Some(**id))
        });
        prop_assume!(live.count() * 2 > cluster.env.voters.len());
        for _ in 0..elections {
            cluster.elect();
            let pause = cluster.random_below(1_500);
            cluster.advance_millis(pause);
        }
        cluster.elect();
        cluster.advance_millis(5_000);
        let expected: Vec<u128> = dead.iter().map(|at| *at as u128 + 1).collect();
        prop_assert_eq!(cluster.down(), expected);
        cluster.advance_millis(5_000);
        let named = cluster.log[baseline..].iter().filter_map(|(_, change)| match change {
            Change::Fail { nodes, .. } => Some(nodes.len()),
            _ => None,
        });
        let log = &cluster.log;
        prop_assert_eq!(named.sum::<usize>(), dead.len(), "each dead node is failed once, and no \
             other: {:?}", log);
    }
}

#[test]
fn controlled_shutdown_marks_node_down_without_timeout() {
    let mut cluster = ControlCluster::formed(3, 12, 0);
    cluster.request(1, ControlRequest::Shutdown);
    cluster.advance_millis(150);
    assert_eq!((cluster.down(), cluster.fail_changes()), (vec![2], 1));
    assert_eq!(cluster.nodes[1].replies, [ControlResponse::Done]);
    // The node keeps running for a while. Even a new controller must not mark it as up.
    cluster.elect();
    cluster.advance_millis(3_000);
    assert_eq!((cluster.down(), cluster.fail_changes()), (vec![2], 1));
    cluster.kill(1);
    let info = cluster.nodes[1].registration.clone();
    let applied = cluster.nodes[1].applied;
    cluster.start_from(Registration { boot: Boot(2), run: 99, ..info }, None, applied);
    cluster.advance_millis(1_000);
    assert_eq!((cluster.down(), cluster.newest_view().nodes[&DiskId(2)].boot), (vec![], Boot(2)));
}

#[test]
fn controller_commits_own_shutdown_and_transfers_leadership() {
    let mut cluster = ControlCluster::formed(3, 13, 0);
    let leader = cluster.env.leader.expect("has a leader");
    let disk = cluster.nodes[leader].registration.disk.0;
    cluster.request(leader, ControlRequest::Shutdown);
    cluster.advance_millis(600);
    assert_eq!((cluster.down(), cluster.fail_changes()), (vec![disk], 1));
    assert_ne!(cluster.env.leader, Some(leader));
    assert_eq!(cluster.nodes[leader].replies, [ControlResponse::Done]);
}

#[test]
fn shutdown_of_sole_voter_waits_for_peer_and_times_out_without_quorum() {
    let mut cluster = ControlCluster::formed(2, 14, 0);
    cluster.kill(1);
    cluster.request(0, ControlRequest::Shutdown);
    cluster.advance_millis(300);
    assert_eq!(
        (cluster.down(), cluster.nodes[0].replies.len()),
        (vec![1], 0),
        "the peer has not seen the change"
    );
    cluster.nodes[1].is_paused = false;
    cluster.advance_millis(600);
    assert_eq!(cluster.nodes[0].replies, [ControlResponse::Done]);

    let mut cluster = ControlCluster::formed(3, 15, 0);
    (0..3).filter(|at| *at != 2).for_each(|at| cluster.kill(at));
    cluster.request(2, ControlRequest::Shutdown);
    cluster.advance_millis(1_900);
    assert_eq!(cluster.nodes[2].replies, []);
    cluster.advance_millis(400);
    assert_eq!(cluster.nodes[2].replies, [ControlResponse::Unknown]);
}

#[test]
fn node_catches_up_with_cluster_time_after_a_delayed_join_response() {
    use sprawl_core::cluster::message::{ControlMessage, JoinResponse};

    let mut cluster = ControlCluster::formed(3, 1, 0);
    let late = cluster.start(registration(DiskId(4), Boot(1)));
    for _ in 0..300 {
        let stale_time = (cluster.now_on(0).wall.0 - 800) * 1_000;
        for packet in &mut cluster.packets {
            if let ControlMessage::JoinResponse { response: JoinResponse::Joined(joined), .. } =
                &mut packet.message
            {
                joined.time = Some(stale_time);
            }
        }
        cluster.advance_millis(10);
    }
    cluster.request(late, ControlRequest::Status);
    let Some(ControlResponse::Status(status)) = cluster.nodes[late].replies.last() else {
        panic!("expected a status");
    };
    assert!(status.is_registered);
    let error_ms = status.time.0.abs_diff(cluster.now_on(0).wall.0);
    assert!(error_ms < 150, "cluster time is off by {error_ms} ms");
}
