//! The group coordinator: membership, sessions, and the transfer of partitions.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::command::{
    Command, CommandResponse, CursorAction, CursorCommand, Handoff, PartitionCommand, TaskCall,
};
use sprawl_core::broker::event::TaskMessage;
use sprawl_core::broker::request::{Request, Response, Settlement};
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::metadata::{Change, FEATURE_LEVEL};
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::cluster::topic::Resize;
use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::{Generation, MemberId, ShardId, SubscriptionId};
use sprawl_core::state_machine::DiskSpace;
use sprawl_core::tasks::builtin_task;
use sprawl_core::tasks::groups::{
    GROUPS_TOPIC, GroupAction, GroupDescription, GroupReply, GroupRequest, MEMBERS_MAX,
    MemberDescription,
};
use sprawl_core::time::WallTime;

use crate::harness::cluster::brokers::task_hosts::{is_commit, reply_of};
use crate::harness::cluster::brokers::{BrokerCluster, name};

const SECOND: Duration = Duration::from_secs(1);
/// The time in which a rebalance without leases completes.
const MOMENT: Duration = Duration::from_millis(20);

/// A cluster, and the group that requests go to.
struct Fixture {
    cluster: BrokerCluster,
    group: SubscriptionId,
}

impl Fixture {
    /// Creates the group `g`, which consumes the topic `t`.
    fn new(nodes: u128, partitions: u32) -> Self {
        let mut cluster = BrokerCluster::with_tasks(nodes, builtin_task);
        cluster.create_topic("t", partitions);
        let mut fixture = Self { cluster, group: "g".parse().expect("valid name") };
        fixture.cluster.commit(fixture.creation("t"));
        fixture
    }

    fn creation(&self, pattern: &str) -> Change {
        let id = self.group.clone();
        let topics = vec![pattern.parse().expect("valid pattern")];
        Change::Subscribe {
            id,
            topics,
            from: StartFrom::Earliest,
            delivery: Box::default(),
            at: WallTime(1),
            group: Some(GroupConfig::default()),
            creatable: None,
        }
    }

    fn configuration(&self, topics: &[&str]) -> Change {
        let GroupRequest { group: id, created, .. } = self.group_request(GroupAction::Describe);
        let topics = topics.iter().map(|topic| name(topic).into()).collect();
        Change::ConfigureGroup {
            id,
            created,
            topics,
            delivery: Box::default(),
            config: GroupConfig::default(),
            at: WallTime(1),
            creatable: None,
        }
    }

    fn deletion(&self) -> Change {
        let GroupRequest { group: id, created, .. } = self.group_request(GroupAction::Describe);
        Change::Unsubscribe { id, created, unused_since: None, requester: None }
    }

    fn log_number(&self) -> u32 {
        GroupRequest::partition_of(&self.group)
    }

    fn coordinator(&self) -> u128 {
        self.cluster.partition(GROUPS_TOPIC, self.log_number()).leader.0
    }

    fn fail_over(&mut self) {
        self.cluster.fail_over(GROUPS_TOPIC, self.log_number());
    }

    fn group_request(&self, action: GroupAction) -> GroupRequest {
        let created = self.cluster.view(self.coordinator()).subscriptions[&self.group].created;
        GroupRequest { group: self.group.clone(), created, action }
    }

    fn send(&mut self, disk: u128, action: GroupAction) -> Response {
        self.cluster.request(disk, self.group_request(action).to_request(FEATURE_LEVEL))
    }

    fn ask(&mut self, action: GroupAction) -> GroupReply {
        decode(self.send(self.coordinator(), action))
    }

    fn join(&mut self, member: u64) -> (Generation, MemberDescription) {
        member_of(self.ask(join(member, None, None)))
    }

    fn describe(&mut self) -> GroupDescription {
        match self.ask(GroupAction::Describe) {
            GroupReply::Group(group) => group,
            other => panic!("expected a group, got {other:?}"),
        }
    }

    fn no_member(&self, member: u64) -> GroupReply {
        GroupReply::Refused(GroupError::NoMember(self.group.member(MemberId(member))))
    }

    /// Executes a cursor command, and returns the partition's owner.
    fn cursor(&mut self, (topic, partition): (&str, u32), action: CursorAction) -> Option<u64> {
        let created = self.group_request(GroupAction::Describe).created;
        let command =
            Command::Cursor(CursorCommand { subscription: self.group.clone(), created, action });
        let request =
            Box::new(PartitionCommand { topic: name(topic), partition, of: None, command });
        let response = self.cluster.request(1, Request::Command(request));
        if let Response::Command(response) = &response
            && let CommandResponse::Cursor(position) = **response
        {
            return position.owner.map(|member| member.0);
        }
        panic!("expected a cursor, got {response:?}");
    }

    /// Checks that the rebalance is over, and that each partition serves its assigned member.
    /// Returns the members, each with its number of partitions.
    fn settled(&mut self) -> Vec<(u64, usize)> {
        self.cluster.advance(MOMENT);
        let group = self.describe();
        assert!(!group.is_rebalancing);
        for member in &group.members {
            for (topic, number) in &member.partitions {
                let owner = self.cursor((topic.as_str(), *number), CursorAction::Read);
                assert_eq!(owner, Some(member.id.0), "{topic}/{number}");
            }
        }
        group.members.iter().map(|member| (member.id.0, member.partitions.len())).collect()
    }

    /// Returns the owner and handoff of each assignment since the previous call.
    fn take_assignments(&mut self) -> Vec<(Option<u64>, Handoff)> {
        let assignment = |(_, command)| {
            let Command::Cursor(CursorCommand { action, .. }) = command else { return None };
            let CursorAction::Assign { owner, handoff, .. } = action else { return None };
            Some((owner.map(|member| member.0), handoff))
        };
        self.cluster.env.tasks.commands.drain(..).filter_map(assignment).collect()
    }

    fn row_count(&self) -> usize {
        let table = self.cluster.table(GROUPS_TOPIC, self.log_number());
        table.iter().filter(|(key, _)| key.starts_with(b"t")).count()
    }
}

fn join(member: u64, instance: Option<&str>, session_timeout: Option<Duration>) -> GroupAction {
    let instance = instance.map(|name| name.parse().expect("valid name"));
    GroupAction::Join { member: MemberId(member), instance, session_timeout }
}

fn heartbeat(member: u64) -> GroupAction {
    GroupAction::Heartbeat(MemberId(member))
}

fn leave(member: u64) -> GroupAction {
    GroupAction::Leave(MemberId(member))
}

fn validate(generation: u64, member: u64) -> GroupAction {
    GroupAction::Validate {
        generation: Some(Generation(generation)),
        member: Some(MemberId(member)),
    }
}

fn decode(response: Response) -> GroupReply {
    reply_of(response).decode::<GroupReply>().expect("the reply decodes")
}

fn member_of(reply: GroupReply) -> (Generation, MemberDescription) {
    match reply {
        GroupReply::Member(generation, member) => (generation, member),
        other => panic!("expected a member, got {other:?}"),
    }
}

fn is_not_ready(response: &Response) -> bool {
    matches!(response, Response::Refused(Refused::NotReady))
}

#[test]
fn rebalances_touch_only_the_partitions_that_move() {
    let mut fixture = Fixture::new(3, 12);
    for (member, moved) in [(7, 12), (5, 6), (6, 4)] {
        assert_eq!(fixture.join(member).1.partitions.len(), moved);
        fixture.settled();
        assert_eq!(fixture.take_assignments(), vec![(Some(member), Handoff::Drain); moved]);
    }
    assert_eq!(fixture.join(5).0, Generation(3), "a repeated join changes nothing");
    assert_eq!(fixture.settled(), [(7, 4), (5, 4), (6, 4)]);

    assert_eq!(fixture.ask(leave(7)), GroupReply::Done);
    assert_eq!(fixture.settled(), [(5, 6), (6, 6)]);
    let handoffs: Vec<_> = fixture.take_assignments().into_iter().map(|one| one.1).collect();
    assert_eq!(handoffs, [Handoff::Release; 4]);
    for action in [leave(7), heartbeat(7), join(7, None, None)] {
        assert_eq!(fixture.ask(action), fixture.no_member(7));
    }

    [5, 6].into_iter().for_each(|member| assert_eq!(fixture.ask(leave(member)), GroupReply::Done));
    assert_eq!(fixture.settled(), []);
    assert_eq!(fixture.cursor(("t", 0), CursorAction::Read), None);
    fixture.fail_over();
    assert_eq!(fixture.join(8).0, Generation(7));
}

#[test]
fn generation_is_committed_before_anyone_hears_it() {
    let mut fixture = Fixture::new(3, 2);
    fixture.cluster.env.tasks.hold_if = is_commit;
    let request = fixture.group_request(join(1, None, None)).to_request(FEATURE_LEVEL);
    let id = fixture.cluster.send(fixture.coordinator(), request);
    fixture.cluster.advance(SECOND);
    assert!(!fixture.cluster.env.responses.contains_key(&id));
    assert_eq!(fixture.take_assignments(), []);
    fixture.fail_over();
    fixture.cluster.release(|_| false);
    assert_eq!(fixture.describe(), GroupDescription::default());
}

#[test]
fn silent_member_expires_and_heartbeats_write_nothing() {
    let mut fixture = Fixture::new(3, 2);
    [1, 2].into_iter().for_each(|member| drop(fixture.ask(join(member, None, Some(SECOND)))));
    fixture.settled();
    fixture.take_assignments();
    for generation in [2, 2, 3, 3] {
        fixture.cluster.advance(Duration::from_millis(400));
        assert_eq!(member_of(fixture.ask(heartbeat(1))).0, Generation(generation));
    }
    assert_eq!(fixture.cluster.env.tasks.commands.len(), 2, "one append and one assignment");
    assert_eq!(fixture.take_assignments(), [(Some(1), Handoff::Expire)]);
    assert_eq!(fixture.ask(heartbeat(2)), fixture.no_member(2));
}

#[test]
fn failover_keeps_the_assignment_and_starts_fresh_sessions() {
    let mut fixture = Fixture::new(3, 4);
    [1, 2].into_iter().for_each(|member| drop(fixture.ask(join(member, None, Some(SECOND)))));
    fixture.cluster.advance(Duration::from_millis(800));
    fixture.take_assignments();
    fixture.fail_over();
    fixture.cluster.advance(Duration::from_millis(800));
    assert_eq!(fixture.take_assignments().len(), 4);
    assert_eq!(fixture.settled(), [(1, 2), (2, 2)]);
    assert_eq!(fixture.describe().generation, Generation(2));
    fixture.cluster.advance(Duration::from_millis(300));
    assert_eq!((fixture.settled(), fixture.row_count()), (Vec::new(), 1));
}

#[test]
fn coordinator_loads_its_groups_from_a_compacted_log() {
    let mut fixture = Fixture::new(3, 4);
    for member in 1..=50 {
        fixture.ask(join(member, None, Some(SECOND * 600)));
    }
    (1..=48).for_each(|member| assert_eq!(fixture.ask(leave(member)), GroupReply::Done));
    let table = fixture.cluster.table(GROUPS_TOPIC, fixture.log_number());
    fixture.cluster.advance(SECOND * 20);
    let log = fixture.cluster.partition(GROUPS_TOPIC, fixture.log_number());
    assert_eq!(fixture.cluster.messages(&log).len(), 0, "the messages are not compacted");
    fixture.fail_over();
    assert_eq!(fixture.settled(), [(49, 2), (50, 2)]);
    assert_eq!(fixture.cluster.loaded_table(GROUPS_TOPIC, fixture.log_number()), table);
    assert_eq!(fixture.join(51).0, Generation(99));
}

#[test]
fn static_member_replaces_its_predecessor() {
    let mut fixture = Fixture::new(3, 4);
    fixture.ask(join(1, Some("a"), None));
    fixture.join(2);
    fixture.settled();
    let before = member_of(fixture.ask(heartbeat(1))).1.partitions;
    fixture.take_assignments();
    assert_eq!(member_of(fixture.ask(join(3, Some("a"), None))).1.partitions, before);
    assert_eq!(fixture.ask(join(1, Some("a"), None)), fixture.no_member(1));
    assert_eq!(fixture.settled(), [(3, 2), (2, 2)]);
    assert_eq!(fixture.take_assignments(), [(Some(3), Handoff::Replace); 2]);
}

/// Returns a group in which the partition of member 2 still drains from member 1, and a request
/// that settles member 1's messages.
fn draining() -> (Fixture, Request) {
    let mut fixture = Fixture::new(3, 2);
    fixture.join(1);
    fixture.settled();
    (0..10).for_each(|id| _ = fixture.cluster.publish(1, "t", &id.to_string()));
    let subscription = fixture.group.member(MemberId(1));
    let mut tokens = Vec::new();
    while tokens.len() < 10 {
        let pull = Request::pull(subscription.clone(), 10, SECOND);
        match fixture.cluster.request(1, pull) {
            Response::Pulled(page) if !page.is_empty() => {
                tokens.extend(page.iter().map(|one| one.token))
            }
            other => panic!("expected messages, got {other:?}"),
        }
    }
    fixture.join(2);
    fixture.cluster.advance(SECOND * 2);
    assert!(fixture.describe().is_rebalancing);
    assert!(fixture.take_assignments().iter().all(|(_, handoff)| *handoff == Handoff::Drain));
    (fixture, Request::Settle { subscription, tokens, settlement: Settlement::Ack })
}

#[test]
fn rebalance_ends_when_the_previous_owner_has_settled() {
    let (mut fixture, settle) = draining();
    assert!(matches!(fixture.cluster.request(1, settle), Response::Settled { count: 10, .. }));
    fixture.cluster.advance(SECOND);
    assert_eq!(fixture.settled(), [(1, 1), (2, 1)]);
}

#[test]
fn draining_partition_is_released_when_its_previous_owner_leaves() {
    for has_failover in [false, true] {
        let (mut fixture, _) = draining();
        fixture.cluster.env.tasks.hold_if = match has_failover {
            true => |request| matches!(request, Request::Command(one) if !one.topic.is_internal()),
            false => |_| false,
        };
        fixture.ask(leave(1));
        if has_failover {
            fixture.cluster.env.tasks.held.clear();
            fixture.cluster.env.tasks.hold_if = |_| false;
            fixture.fail_over();
        }
        assert_eq!(fixture.settled(), [(2, 2)]);
    }
}

#[test]
fn leases_of_a_remaining_member_survive_the_leave_of_its_successor() {
    let (mut fixture, settle) = draining();
    fixture.join(3);
    fixture.ask(leave(2));
    fixture.cluster.advance(SECOND);
    assert!(matches!(fixture.cluster.request(1, settle), Response::Settled { count: 10, .. }));
}

#[test]
fn validation_needs_the_current_generation_and_a_member() {
    let mut fixture = Fixture::new(3, 2);
    [1, 2].into_iter().for_each(|member| drop(fixture.join(member)));
    assert_eq!(fixture.ask(validate(2, 1)), GroupReply::Done);
    assert_eq!(fixture.ask(validate(2, 9)), fixture.no_member(9));
    for given in [1, 3] {
        let error =
            GroupError::StaleGeneration { given: Generation(given), current: Generation(2) };
        assert_eq!(fixture.ask(validate(given, 1)), GroupReply::Refused(error));
    }
}

#[test]
fn cut_off_coordinator_stops_answering() {
    let mut fixture = Fixture::new(3, 2);
    fixture.join(1);
    fixture.ask(heartbeat(1));
    let old = fixture.cluster.cut_off_leader(GROUPS_TOPIC, fixture.log_number());
    assert_eq!(fixture.join(2).0, Generation(2));
    // Each of these waits three seconds, so the last one finds the confirmation too old.
    for action in [validate(1, 1), heartbeat(2), heartbeat(1)] {
        assert!(is_not_ready(&fixture.send(old, action)));
    }
}

#[test]
fn full_disk_refuses_joins_and_keeps_sessions() {
    let mut fixture = Fixture::new(1, 2);
    fixture.ask(join(1, None, Some(SECOND)));
    fixture.cluster.disk_space(1, DiskSpace::Full);
    for action in [join(2, None, None), leave(1), join(3, None, None)] {
        assert!(matches!(fixture.send(1, action), Response::Refused(Refused::DiskFull)));
        fixture.cluster.advance(SECOND / 2);
        assert_eq!(member_of(fixture.ask(heartbeat(1))).0, Generation(1));
    }
}

#[test]
fn assignment_follows_the_topics_and_partitions_of_the_group() {
    let mut fixture = Fixture::new(3, 2);
    [1, 2].into_iter().for_each(|member| drop(fixture.join(member)));
    let view = fixture.cluster.view(1);
    let growth = view.resizing(&name("t"), Resize::Grow { partitions: 4 }, None);
    fixture.cluster.commit(growth.expect("the topic can grow"));
    assert_eq!(fixture.settled(), [(1, 2), (2, 2)]);
    fixture.cluster.create_topic("u", 2);
    assert_eq!(fixture.describe().generation, Generation(3));
    fixture.cluster.commit(fixture.configuration(&["t", "u"]));
    assert_eq!(fixture.settled(), [(1, 3), (2, 3)]);
    let deletion = fixture.cluster.view(1).deletion(&name("t"), None);
    fixture.cluster.commit(deletion.expect("known topic"));
    assert_eq!(fixture.settled(), [(1, 1), (2, 1)]);
}

#[test]
fn rows_of_a_deleted_or_re_created_group_are_removed() {
    let mut fixture = Fixture::new(3, 2);
    fixture.join(1);
    let stale = fixture.group_request(heartbeat(1)).to_request(FEATURE_LEVEL);
    fixture.cluster.append(fixture.deletion());
    fixture.cluster.commit(fixture.creation("t"));
    assert_eq!(fixture.row_count(), 0);
    assert_eq!(decode(fixture.cluster.request(1, stale)), fixture.no_member(1));
    assert_eq!(fixture.join(2).0, Generation(1));
    assert_eq!((fixture.settled(), fixture.row_count()), (vec![(2, 2)], 2));

    let describe = fixture.group_request(GroupAction::Describe).to_request(FEATURE_LEVEL);
    fixture.cluster.commit(fixture.deletion());
    assert_eq!(fixture.row_count(), 0);
    let gone = GroupReply::Refused(GroupError::NoGroup(fixture.group.clone()));
    assert_eq!(decode(fixture.cluster.request(1, describe)), gone);
}

#[test]
fn member_that_expires_as_its_group_is_deleted_leaves_no_row() {
    let mut fixture = Fixture::new(1, 2);
    fixture.ask(join(1, None, Some(SECOND * 6)));
    // The task host is not polled, so it finds the expiry and the deletion together.
    fixture.cluster.env.tasks.is_paused = true;
    fixture.cluster.advance(SECOND * 7);
    fixture.cluster.env.tasks.is_paused = false;
    fixture.cluster.commit(fixture.deletion());
    assert_eq!(fixture.row_count(), 0);
}

#[test]
fn coordinator_with_an_older_view_or_a_malformed_request_is_not_ready() {
    let mut fixture = Fixture::new(1, 1);
    let mut early = fixture.group_request(join(1, None, None));
    early.created = fixture.cluster.view(1).version.next();
    let command = Command::Task(TaskCall { request: vec![1, 255].into(), is_idempotent: true });
    let malformed = PartitionCommand { topic: name(GROUPS_TOPIC), partition: 0, of: None, command };
    for request in [early.to_request(FEATURE_LEVEL), Request::Command(Box::new(malformed))] {
        assert!(is_not_ready(&fixture.cluster.request(1, request)));
    }
    assert_eq!(fixture.row_count(), 0);
}

#[test]
fn partition_with_a_lagging_view_gets_its_owner_once_it_catches_up() {
    let mut fixture = Fixture::new(3, 1);
    fixture.cluster.create_topic("u", 6);
    fixture.join(1);
    let coordinator = fixture.cluster.partition(GROUPS_TOPIC, fixture.log_number()).leader;
    fixture.cluster.append(fixture.configuration(&["t", "u"]));
    fixture.cluster.catch_up(coordinator);
    fixture.cluster.advance(SECOND);
    assert!(fixture.describe().is_rebalancing);
    fixture.cluster.disks().into_iter().for_each(|disk| fixture.cluster.catch_up(disk));
    fixture.cluster.advance(SECOND * 2);
    assert_eq!(fixture.settled(), [(1, 7)]);
}

/// The old coordinator gets a view from one shard while another has yet to see its replacement.
#[test]
fn new_coordinator_waits_for_the_view_of_its_predecessor() {
    let mut fixture = Fixture::new(3, 1);
    fixture.cluster.create_topic("u", 1);
    fixture.join(1);
    let log = fixture.cluster.partition(GROUPS_TOPIC, fixture.log_number());
    let election =
        Change::ChangePartitions { changes: vec![BrokerCluster::election(&log, Vec::new())] };
    let mut view = fixture.cluster.view(1).clone();
    for change in [election, fixture.configuration(&["t", "u"])] {
        view.apply(view.version.next(), &change);
        fixture.cluster.append(change);
    }
    let message = (log.leader, ShardId(0), TaskMessage::View(Arc::new(view)));
    fixture.cluster.env.task_messages.push_back(message);
    assert_eq!(fixture.describe().generation, Generation(2));

    let disks = fixture.cluster.disks();
    let elected = fixture.cluster.log.len() - 1;
    disks.iter().for_each(|&disk| fixture.cluster.apply_up_to(disk, elected));
    fixture.cluster.advance(SECOND);
    assert!(is_not_ready(&fixture.send(fixture.coordinator(), heartbeat(1))));
    disks.iter().for_each(|&disk| fixture.cluster.catch_up(disk));
    assert_eq!(fixture.settled(), [(1, 2)]);
    assert_eq!(fixture.describe().generation, Generation(2));
}

/// A restored cursor keeps the generation and the owner that it had in its old cluster.
#[test]
fn generation_overtakes_that_of_a_restored_cursor() {
    let mut fixture = Fixture::new(3, 2);
    let generation = Generation(50);
    let owner = Some(MemberId(9));
    fixture.cursor(("t", 1), CursorAction::Assign { generation, owner, handoff: Handoff::Release });
    fixture.join(1);
    assert_eq!(fixture.settled(), [(1, 2)]);
    assert_eq!(fixture.describe().generation, Generation(51));
}

#[test]
fn audit_restores_an_owner_that_a_partition_has_lost() {
    let mut fixture = Fixture::new(1, 1);
    fixture.ask(join(1, None, Some(SECOND * 100)));
    fixture.settled();
    let generation = Generation(1);
    let owner = None;
    let handoff = Handoff::Release;
    assert_eq!(fixture.cursor(("t", 0), CursorAction::Assign { generation, owner, handoff }), None);
    fixture.cluster.advance(SECOND * 60);
    fixture.ask(heartbeat(1));
    assert_eq!(fixture.settled(), [(1, 1)]);
}

#[test]
fn largest_group_writes_only_the_members_that_change() {
    let mut fixture = Fixture::new(1, 1_024);
    let last = u64::from(MEMBERS_MAX);
    for member in 1..=last {
        let request = fixture.group_request(join(member, None, None)).to_request(FEATURE_LEVEL);
        fixture.cluster.send(1, request);
    }
    let counts: Vec<_> = (1..=last).map(|member| (member, usize::from(member <= 1_024))).collect();
    assert_eq!(fixture.settled(), counts);
    let too_many = GroupReply::Refused(GroupError::TooManyMembers(MEMBERS_MAX));
    assert_eq!(fixture.ask(join(0, None, None)), too_many);

    fixture.take_assignments();
    fixture.ask(leave(1));
    let [(_, Command::Append(batch)), _] = &fixture.cluster.env.tasks.commands[..] else {
        panic!(
            "expected an append and an assignment, got {:?}",
            fixture.cluster.env.tasks.commands
        );
    };
    assert_eq!(batch.messages.len(), 4, "the group, two members and the seal");
    assert_eq!(fixture.take_assignments(), [(Some(1_025), Handoff::Release)]);
}

#[test]
fn new_topic_rebalances_only_the_group_that_consumes_it() {
    let mut fixture = Fixture::new(1, 1);
    let ids = || (0..1_000).map(|number| format!("g{number}"));
    for id in ids() {
        fixture.group = id.parse().expect("valid name");
        fixture.cluster.append(fixture.creation(&format!("{id}.*")));
    }
    fixture.cluster.create_topic("other", 1);
    for id in ids() {
        fixture.group = id.parse().expect("valid name");
        let request = fixture.group_request(join(1, None, None)).to_request(FEATURE_LEVEL);
        fixture.cluster.send(1, request);
    }
    fixture.cluster.advance(MOMENT);
    fixture.take_assignments();
    fixture.cluster.create_topic("g999.new", 1);
    assert_eq!(fixture.settled(), [(1, 1)]);
    assert_eq!(fixture.cluster.env.tasks.commands.len(), 2, "one append and one assignment");
}
