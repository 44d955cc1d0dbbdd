//! Key range moves across nodes: publishes, deduplication and delivery while views lag and leaders
//! change.

mod dead_letters;
mod growth;
mod random;

use std::time::Duration;

use sprawl_core::broker::command::{
    Command, CursorAction, CursorCommand, CursorTarget, Handoff, PartitionCommand,
};
use sprawl_core::broker::log::PublishRequest;
use sprawl_core::broker::request::{Delivered, Request, Response, Routed, Settlement};
use sprawl_core::cluster::event::Report;
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::metadata::{Change, Partition, PartitionChange};
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::cluster::topic::{Durability, Resize, TopicConfig};
use sprawl_core::error::Refused;
use sprawl_core::ids::{DiskId, Generation, MemberId, RequestId, Sequence};
use sprawl_core::level::{GROUPS_LEVEL, SAFE_DEFAULTS_LEVEL};
use sprawl_core::state_machine::DiskSpace;
use sprawl_core::time::WallTime;

use super::{pull, pulled, settle, subscribe};
use crate::harness::cluster::brokers::{BrokerCluster, Link};
use crate::harness::{id_of, subscription, topic};
use crate::lanes::lane_batch;
use crate::resize::{MERGE_BACK, SPLIT, key_in, keyed, stored};

/// Long enough for any one retry or poll.
const A_WHILE: Duration = Duration::from_millis(600);

fn cluster_with(config: TopicConfig) -> BrokerCluster {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: GROUPS_LEVEL });
    nodes.commit(Change::create_topic(topic(), config));
    nodes
}

/// Creates three nodes and a subscribed topic of one partition.
fn cluster() -> BrokerCluster {
    let mut nodes = cluster_with(TopicConfig::default());
    subscribe(&mut nodes, &["orders"]);
    nodes
}

fn partition(nodes: &BrokerCluster, number: u32) -> Partition {
    Partition::clone(nodes.newest_view().partition_number(&topic(), number).expect("it exists"))
}

fn resizing(nodes: &BrokerCluster, resize: Resize) -> Change {
    nodes.newest_view().resizing(&topic(), resize, None).expect("the resize is possible")
}

/// Returns the change that makes the next replica lead a partition.
fn election(nodes: &BrokerCluster, number: u32) -> Change {
    let Partition { id, epoch, version, leader, replicas, .. } = partition(nodes, number);
    let leader = replicas.iter().cycle().skip_while(|disk| **disk != leader).nth(1).copied();
    let [filled, removed, lost, placed, dropped] = [const { Vec::new() }; 5];
    let change = PartitionChange {
        partition: id,
        epoch,
        version,
        leader,
        filled,
        removed,
        lost,
        placed,
        dropped,
    };
    Change::ChangePartitions { changes: vec![change] }
}

/// Returns the switches that donors have asked for since the last call.
fn switches(nodes: &mut BrokerCluster) -> Vec<Change> {
    let switch = |report| match report {
        Report::RangeAcquired(transfer) => Some(Change::SwitchRange(transfer)),
        _ => None,
    };
    nodes.env.reports.drain(..).filter_map(switch).collect()
}

/// Runs until every move is done.
fn finish_moves(nodes: &mut BrokerCluster) {
    for _ in 0..1_000 {
        if nodes.newest_view().settings.range_moves(&topic()).is_empty() {
            return;
        }
        nodes.advance(Duration::from_millis(20));
        switches(nodes).into_iter().for_each(|change| nodes.commit(change));
    }
    panic!("unfinished moves: {:?}", nodes.newest_view().settings.range_moves(&topic()));
}

fn resize(nodes: &mut BrokerCluster, resize: Resize) {
    nodes.commit(resizing(nodes, resize));
    finish_moves(nodes);
}

/// Runs a move up to the donor's report, and returns the switch.
fn until_acquired(nodes: &mut BrokerCluster, resize: Resize) -> Change {
    nodes.commit(resizing(nodes, resize));
    nodes.advance(A_WHILE);
    switches(nodes).pop().expect("the donor has reported")
}

fn send(nodes: &mut BrokerCluster, via: u128, id: &str, quarter: u64) -> RequestId {
    nodes.send(via, Request::Publish(keyed(id, &key_in(quarter))))
}

#[track_caller]
fn publish(nodes: &mut BrokerCluster, id: &str, quarter: u64) -> (u32, u64, bool) {
    let id = send(nodes, 1, id, quarter);
    stored(nodes.env.responses.get(&id))
}

fn sequenced(id: &str, quarter: u64, number: u64) -> PublishRequest {
    let mut request = keyed(id, &key_in(quarter));
    let producer = "producer".parse().expect("a valid name");
    request.message.sequence = Some(Sequence { producer, number });
    request
}

fn receive(nodes: &mut BrokerCluster) -> Vec<Delivered> {
    nodes.advance(A_WHILE);
    let id = pull(nodes, 2, Duration::ZERO);
    pulled(nodes, id)
}

/// Pulls and acknowledges what is available after a while, and returns the ids.
fn consume(nodes: &mut BrokerCluster) -> Vec<String> {
    let messages = receive(nodes);
    settle(nodes, 2, messages.iter().map(|one| one.token).collect(), Settlement::Ack);
    messages.iter().map(|one| id_of(&one.record)).collect()
}

fn change_cursor(nodes: &mut BrokerCluster, partition: u32, action: CursorAction) {
    let created = nodes.newest_view().subscriptions[&subscription()].created;
    let command = Command::Cursor(CursorCommand { subscription: subscription(), created, action });
    nodes.send(
        1,
        Request::Command(PartitionCommand { topic: topic(), partition, of: None, command }.into()),
    );
}

#[test]
fn ceded_range_waits_for_the_switch_and_keeps_its_order() {
    for via in 1..=3 {
        let mut nodes = cluster();
        let switch = until_acquired(&mut nodes, SPLIT);
        let mut ids = Vec::new();
        for number in 0..20 {
            ids.push(send(&mut nodes, via, &format!("m{number}"), 3));
            nodes.advance(Duration::from_millis(7));
            if number == 9 {
                assert!(ids.iter().all(|id| !nodes.env.responses.contains_key(id)));
                assert_eq!(publish(&mut nodes, "stays", 0), (0, 0, false));
                nodes.commit(switch.clone());
            }
        }
        nodes.advance(A_WHILE);
        for (offset, id) in (0..).zip(ids) {
            assert_eq!(stored(nodes.env.responses.get(&id)), (1, offset, false), "via {via}");
        }
    }
}

#[test]
fn donor_keeps_the_range_until_the_receiver_is_ready() {
    let mut nodes =
        cluster_with(TopicConfig { partitions: 2, replication: 1, ..Default::default() });
    // Placement is by hash, so split until two neighbours have different leaders.
    let mut from = 1;
    while partition(&nodes, from).leader == partition(&nodes, from - 1).leader {
        resize(&mut nodes, Resize::Split { partition: from });
        from += 1;
    }
    let receiver = partition(&nodes, from - 1).leader;
    let range = nodes.newest_view().key_range(&topic(), from).expect("it has a range");
    let is_moving = |one: &PublishRequest| range.contains(&one.message.slot());
    let mut messages =
        (0..).map(|at| keyed(&format!("m{at}"), &format!("k{at}"))).filter(is_moving);
    nodes.disk_space(receiver.0, DiskSpace::Full);
    nodes.commit(resizing(&nodes, Resize::Merge { partition: from, into: Some(from - 1) }));
    nodes.advance(A_WHILE);
    let id = nodes.send(1, Request::Publish(messages.next().expect("keys are endless")));
    assert_eq!(stored(nodes.env.responses.get(&id)).0, from);
    nodes.disk_space(receiver.0, DiskSpace::Free);
    finish_moves(&mut nodes);
    let id = nodes.send(1, Request::Publish(messages.next().expect("keys are endless")));
    assert_eq!(stored(nodes.env.responses.get(&id)).0, from - 1);
}

#[test]
fn no_lagging_view_lets_the_donor_accept_a_moved_slot() {
    for (lagging, via) in (1..=3).flat_map(|lagging| (1..=3).map(move |via| (lagging, via))) {
        let mut nodes = cluster();
        let switch = until_acquired(&mut nodes, SPLIT);
        nodes.append(switch);
        (1..=3).filter(|disk| *disk != lagging).for_each(|disk| nodes.catch_up(DiskId(disk)));
        let id = send(&mut nodes, via, "m", 3);
        nodes.advance(A_WHILE);
        nodes.catch_up(DiskId(lagging));
        nodes.advance(A_WHILE);
        assert_eq!(
            stored(nodes.env.responses.get(&id)),
            (1, 0, false),
            "{lagging} lags, via {via}"
        );
    }
}

#[test]
fn duplicates_name_the_original_after_any_number_of_moves() {
    let mut nodes = cluster();
    publish(&mut nodes, "stays", 0);
    publish(&mut nodes, "first", 3);
    resize(&mut nodes, SPLIT);
    publish(&mut nodes, "second", 3);
    let merge = |partition, into| Resize::Merge { partition, into: Some(into) };
    for step in [Resize::Split { partition: 1 }, merge(2, 1), merge(1, 0), SPLIT] {
        resize(&mut nodes, step);
        assert_eq!(publish(&mut nodes, "first", 3), (0, 1, true), "after {step:?}");
        assert_eq!(publish(&mut nodes, "second", 3), (1, 0, true), "after {step:?}");
    }
}

#[test]
fn lanes_move_with_the_range() {
    let mut nodes = cluster_with(TopicConfig::default());
    nodes.commit(Change::Raise { level: SAFE_DEFAULTS_LEVEL });
    let attempt = |nodes: &mut BrokerCluster, id: &str, quarter, number| {
        let mut request = keyed(id, &key_in(quarter));
        request.options.lane = Some(lane_batch(0, number));
        nodes.request(1, Request::Publish(request))
    };
    attempt(&mut nodes, "writer-0", 3, 1);
    attempt(&mut nodes, "writer-1", 0, 2);
    attempt(&mut nodes, "writer-2", 3, 2);
    resize(&mut nodes, SPLIT);
    assert_eq!(stored(Some(&attempt(&mut nodes, "writer-3", 3, 2))), (1, 0, false));

    let merge = |partition, into| Resize::Merge { partition, into: Some(into) };
    let finished = Refused::NumberPassed { number: 1, newest: 2 };
    for step in [Resize::Split { partition: 1 }, merge(2, 1), merge(1, 0), SPLIT] {
        resize(&mut nodes, step);
        for (id, quarter, original) in [
            ("writer-1", 0, (0, 1, true)),
            ("writer-2", 3, (0, 2, true)),
            ("writer-3", 3, (1, 0, true)),
        ] {
            let retry = attempt(&mut nodes, id, quarter, 2);
            assert_eq!(stored(Some(&retry)), original, "{id} after {step:?}");
            assert_eq!(publish(&mut nodes, id, quarter), original, "{id} without its lane");
        }
        let late = attempt(&mut nodes, "writer-0", 3, 1);
        assert!(matches!(&late, Response::Refused(found) if *found == finished), "{late:?}");
    }
}

#[test]
fn producer_sequences_move_with_the_range() {
    let mut nodes = cluster();
    nodes.send(1, Request::Publish(sequenced("a", 3, 5)));
    resize(&mut nodes, SPLIT);
    resize(&mut nodes, Resize::Split { partition: 1 });
    let [same, lower, higher] = [("b", 5), ("c", 4), ("d", 6)]
        .map(|(id, number)| nodes.send(1, Request::Publish(sequenced(id, 3, number))));
    assert_eq!(stored(nodes.env.responses.get(&same)), (0, 0, true));
    let passed = Refused::NumberPassed { number: 4, newest: 5 };
    assert!(matches!(&nodes.env.responses[&lower], Response::Refused(found) if *found == passed));
    assert_eq!(stored(nodes.env.responses.get(&higher)), (2, 0, false));
}

#[test]
fn sequence_that_a_merge_delayed_is_stored_once() {
    let mut nodes = cluster();
    resize(&mut nodes, SPLIT);
    let switch = until_acquired(&mut nodes, MERGE_BACK);
    let batch = vec![sequenced("moving", 3, 1), sequenced("staying", 0, 2)];
    let id = nodes.send(1, Request::PublishBatch(batch, Routed::default()));
    nodes.commit(switch);
    nodes.advance(A_WHILE);
    let Response::Batch(outcomes) = &nodes.env.responses[&id] else { panic!("expected a batch") };
    assert_eq!([stored(outcomes.first()), stored(outcomes.last())], [(0, 1, false), (0, 0, false)]);
    let [lower, latest] = [sequenced("again", 3, 1), sequenced("also again", 0, 2)]
        .map(|message| nodes.send(1, Request::Publish(message)));
    assert!(matches!(nodes.env.responses[&lower], Response::Refused(Refused::NumberPassed { .. })));
    assert_eq!(stored(nodes.env.responses.get(&latest)), (0, 0, true));
}

#[test]
fn sequences_from_different_entry_shards_may_overtake_each_other_after_a_merge() {
    let mut nodes = cluster_with(TopicConfig { partitions: 2, ..TopicConfig::default() });
    resize(&mut nodes, MERGE_BACK);
    let attempt = |nodes: &mut BrokerCluster, id: &str, quarter, number| {
        let id = nodes.send(1, Request::Publish(sequenced(id, quarter, number)));
        nodes.advance(A_WHILE);
        match &nodes.env.responses[&id] {
            Response::Refused(Refused::NumberPassed { .. }) => None,
            response => Some(stored(Some(response))),
        }
    };
    assert_eq!(attempt(&mut nodes, "a", 3, 1), Some((0, 0, false)));
    nodes.commit(election(&nodes, 0));
    assert_eq!(attempt(&mut nodes, "c", 0, 3), Some((0, 1, false)));
    assert_eq!(attempt(&mut nodes, "a again", 3, 1), None, "an earlier leader stored it");
    assert_eq!(attempt(&mut nodes, "b", 3, 2), Some((0, 2, false)));
    assert_eq!(attempt(&mut nodes, "b again", 3, 2), None);
    assert_eq!(attempt(&mut nodes, "e", 3, 5), Some((0, 3, false)));
    assert_eq!(attempt(&mut nodes, "c again", 0, 3), None);
    assert_eq!(attempt(&mut nodes, "d", 0, 4), Some((0, 4, false)));
}

#[test]
fn move_survives_a_leader_change_at_every_step() {
    let cases = (0..2).flat_map(|number| (0..24).map(move |steps| (number, steps)));
    for ((number, steps), (_, durability)) in cases.zip(Durability::ALL.into_iter().cycle()) {
        let mut nodes = cluster_with(TopicConfig { durability, ..TopicConfig::default() });
        subscribe(&mut nodes, &["orders"]);
        resize(&mut nodes, SPLIT);
        publish(&mut nodes, "old", 3);
        nodes.env.partitioned = true;
        nodes.commit(resizing(&nodes, MERGE_BACK));
        (0..steps).for_each(|_| nodes.replicate_next());
        nodes.drop_replication();
        nodes.commit(election(&nodes, number));
        let retry = send(&mut nodes, 1, "old", 3);
        nodes.env.partitioned = false;
        finish_moves(&mut nodes);
        nodes.advance(Duration::from_secs(2));
        let case = format!("partition {number} after {steps} steps");
        assert_eq!(stored(nodes.env.responses.get(&retry)), (1, 0, true), "{case}");
        assert_eq!(publish(&mut nodes, "old", 3), (1, 0, true), "{case}");
        assert_eq!(publish(&mut nodes, "new", 3), (0, 0, false), "{case}");
        assert_eq!([consume(&mut nodes), consume(&mut nodes)], [["old"], ["new"]], "{case}");
    }
}

#[test]
fn deleted_topic_ends_its_move() {
    let mut nodes = cluster();
    until_acquired(&mut nodes, SPLIT);
    nodes.commit(nodes.newest_view().deletion(&topic(), None).expect("the topic exists"));
    nodes.commit(Change::create_topic(topic(), TopicConfig::default()));
    nodes.advance(Duration::from_secs(2));
    assert_eq!((switches(&mut nodes), publish(&mut nodes, "m", 3)), (vec![], (0, 0, false)));
}

#[test]
fn barrier_holds_until_the_donor_is_acknowledged() {
    let mut nodes = cluster();
    publish(&mut nodes, "old", 3);
    resize(&mut nodes, SPLIT);
    // The key passes through partition 1 without leaving a message there.
    resize(&mut nodes, Resize::Split { partition: 1 });
    assert_eq!(publish(&mut nodes, "new", 3), (2, 0, false));
    let [leased] = &receive(&mut nodes)[..] else { panic!("expected only the donor's message") };
    for number in 0..3 {
        nodes.commit(election(&nodes, number));
    }
    assert_eq!(id_of(&leased.record), "old");
    assert_eq!([consume(&mut nodes), consume(&mut nodes)], [["old"], ["new"]]);
}

#[test]
fn delayed_message_does_not_hold_a_barrier() {
    let mut nodes = cluster();
    let mut delayed = keyed("delayed", &key_in(3));
    delayed.options.delay = Duration::from_secs(3_600);
    nodes.send(1, Request::Publish(delayed));
    publish(&mut nodes, "old", 3);
    resize(&mut nodes, SPLIT);
    publish(&mut nodes, "new", 3);
    assert_eq!([consume(&mut nodes), consume(&mut nodes)], [["old"], ["new"]]);
}

#[test]
fn new_and_reset_subscriptions_replay_in_key_order() {
    let mut nodes = cluster_with(TopicConfig::default());
    for (id, step) in [("a", SPLIT), ("b", MERGE_BACK), ("c", SPLIT)] {
        publish(&mut nodes, id, 3);
        resize(&mut nodes, step);
    }
    publish(&mut nodes, "d", 3);
    subscribe(&mut nodes, &["orders"]);
    let in_order = [["a"], ["b"], ["c"], ["d"]];
    assert_eq!([(); 4].map(|()| consume(&mut nodes)), in_order);
    for partition in [1, 0] {
        change_cursor(&mut nodes, partition, CursorAction::Reset(CursorTarget::Earliest));
        nodes.advance(Duration::from_millis(100));
    }
    assert_eq!([(); 4].map(|()| consume(&mut nodes)), in_order);
}

#[test]
fn passed_barrier_needs_no_donor_after_a_failover() {
    let mut nodes = cluster();
    resize(&mut nodes, SPLIT);
    publish(&mut nodes, "first", 3);
    assert_eq!(consume(&mut nodes), ["first"]);
    nodes.advance(A_WHILE);
    nodes.commit(election(&nodes, 1));
    if partition(&nodes, 0).leader == partition(&nodes, 1).leader {
        nodes.commit(election(&nodes, 1));
    }
    nodes.set_link(partition(&nodes, 0).leader.0, Link::Down);
    let via = partition(&nodes, 1).leader.0;
    send(&mut nodes, via, "second", 3);
    let id = pull(&mut nodes, via, A_WHILE);
    nodes.advance(A_WHILE);
    assert_eq!(pulled(&mut nodes, id).len(), 1);
}

#[test]
fn group_member_waits_for_the_member_that_owns_the_donor() {
    let mut nodes = cluster_with(TopicConfig::default());
    nodes.commit(Change::Subscribe {
        id: subscription(),
        topics: vec![topic().into()],
        from: StartFrom::Earliest,
        delivery: Box::default(),
        at: WallTime(1),
        group: Some(GroupConfig::default()),
        creatable: None,
    });
    publish(&mut nodes, "old", 3);
    resize(&mut nodes, SPLIT);
    publish(&mut nodes, "new", 3);
    let members = [MemberId(1), MemberId(2)];
    for (partition, member) in (0..).zip(members) {
        let owner = Some(member);
        change_cursor(
            &mut nodes,
            partition,
            CursorAction::Assign { generation: Generation(1), owner, handoff: Handoff::Drain },
        );
    }
    let received = [1, 0, 1].map(|at| {
        nodes.advance(A_WHILE);
        let member = subscription().member(members[at]);
        let id = nodes.send(1, Request::pull(member.clone(), 9, Duration::ZERO));
        let messages = pulled(&mut nodes, id);
        let tokens = messages.iter().map(|one| one.token).collect();
        nodes
            .send(1, Request::Settle { subscription: member, tokens, settlement: Settlement::Ack });
        messages.iter().map(|one| id_of(&one.record)).collect::<Vec<_>>()
    });
    assert_eq!(received, [vec![], vec!["old"], vec!["new"]]);
}
