//! The groups of Kafka clients: rebalances, sessions, static members and failover.

mod consumers;
mod mixed;
mod offsets;

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::request::Response;
use sprawl_core::cluster::metadata::{Change, FEATURE_LEVEL};
use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::{Generation, MemberId, SubscriptionId};
use sprawl_core::tasks::builtin_task;
use sprawl_core::tasks::groups::{
    ASSIGNMENTS_BYTES_MAX, ClassicAction, ClassicError, ClassicJoin, ClassicReply, Committer,
    GROUPS_TOPIC, GroupAction, GroupReply, GroupRequest, JoinKind, JoinedGeneration,
    MemberAssignment, MemberProfile, PROFILES_BYTES_MAX,
};
use sprawl_core::time::WallTime;

use crate::harness::cluster::brokers::task_hosts::reply_of;
use crate::harness::cluster::brokers::{BrokerCluster, name};

const SECOND: Duration = Duration::from_secs(1);
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(4);
const UNKNOWN: ClassicReply = ClassicReply::Refused(ClassicError::UnknownMember);
const REBALANCING: ClassicReply = ClassicReply::Refused(ClassicError::RebalanceInProgress);

/// A cluster with the group `g`, which consumes the topic `t`.
struct Fixture {
    cluster: BrokerCluster,
    group: SubscriptionId,
}

impl Fixture {
    fn new(nodes: u128) -> Self {
        Self::on(BrokerCluster::with_tasks(nodes, builtin_task))
    }

    fn on(mut cluster: BrokerCluster) -> Self {
        cluster.create_topic("t", 2);
        let mut fixture = Self { cluster, group: "g".parse().expect("valid name") };
        fixture.create();
        fixture
    }

    /// Makes `first` the only member, in the stable generation 1.
    fn with_member(nodes: u128, first: ClassicJoin) -> Self {
        let mut fixture = Self::new(nodes);
        let member = first.member.clone();
        assert_eq!(joined(fixture.join(first)).generation, 1);
        assert_eq!(fixture.sync(&member, 1, &[member.as_str()]), assigned(&member));
        fixture
    }

    fn create(&mut self) {
        let id = self.group.clone();
        let topics = vec![name("t")];
        self.cluster.commit(Change::ExtendGroup { id, topics, at: WallTime(1) });
    }

    fn coordinator(&self) -> u128 {
        self.cluster.partition(GROUPS_TOPIC, GroupRequest::partition_of(&self.group)).leader.0
    }

    fn send(&mut self, action: GroupAction) -> Response {
        let disk = self.coordinator();
        let created = self.cluster.view(disk).subscriptions[&self.group].created;
        let request =
            GroupRequest { group: self.group.clone(), created, action }.to_request(FEATURE_LEVEL);
        self.cluster.request(disk, request)
    }

    fn ask(&mut self, action: GroupAction) -> GroupReply {
        reply_of(self.send(action)).decode::<GroupReply>().expect("the reply decodes")
    }

    fn classic(&mut self, action: ClassicAction) -> ClassicReply {
        match self.ask(GroupAction::Classic(action)) {
            GroupReply::Classic(reply) => reply,
            other => panic!("expected a classic reply, got {other:?}"),
        }
    }

    fn join(&mut self, join: ClassicJoin) -> ClassicReply {
        self.classic(ClassicAction::Join(Box::new(join)))
    }

    /// Syncs. Each of `members` is assigned its own id, and the partition at its position.
    fn sync(&mut self, member: &str, generation: i32, members: &[&str]) -> ClassicReply {
        let assignments = members.iter().zip(0..).map(|(id, number)| {
            let data = id.to_string().into();
            let partitions = vec![(name("t"), vec![number])];
            (id.to_string(), MemberAssignment { data, partitions })
        });
        self.classic(ClassicAction::Sync(claim(member, generation), assignments.collect()))
    }

    fn heartbeat(&mut self, member: &str, generation: i32) -> ClassicReply {
        self.classic(ClassicAction::Heartbeat(claim(member, generation)))
    }
}

fn request(member: &str, kind: JoinKind) -> ClassicJoin {
    let profile = MemberProfile {
        instance: None,
        client_id: "client".to_owned(),
        client_host: "/127.0.0.1".to_owned(),
        session_timeout: SESSION_TIMEOUT,
        rebalance_timeout: REBALANCE_TIMEOUT,
        protocol_type: "consumer".to_owned(),
        protocols: vec![("range".to_owned(), Bytes::from_static(b"metadata"))],
        topics: vec![name("t")],
    };
    ClassicJoin { member: member.to_owned(), kind, profile }
}

fn static_request(member: &str) -> ClassicJoin {
    let mut join = request(member, JoinKind::New);
    join.profile.instance = Some("instance".to_owned());
    join
}

fn claim(member: &str, generation: i32) -> Committer {
    Committer { generation, member: member.to_owned(), instance: None }
}

fn assigned(member: &str) -> ClassicReply {
    ClassicReply::Assigned(member.to_owned().into())
}

fn joined(reply: ClassicReply) -> JoinedGeneration {
    let ClassicReply::Joined(joined) = reply else { panic!("expected a join, got {reply:?}") };
    joined
}

#[test]
fn new_member_waits_until_all_have_joined() {
    let mut fixture = Fixture::with_member(1, request("a", JoinKind::New));
    assert_eq!(fixture.join(request("b", JoinKind::New)), ClassicReply::Waiting);
    assert_eq!(fixture.heartbeat("a", 1), REBALANCING);
    let leader = joined(fixture.join(request("a", JoinKind::Known)));
    assert_eq!((leader.generation, leader.leader.as_str(), leader.members.len()), (2, "a", 2));
    let follower = joined(fixture.join(request("b", JoinKind::Known)));
    assert_eq!((follower.generation, follower.members.len()), (2, 0));
    assert_eq!(fixture.sync("b", 2, &[]), ClassicReply::Waiting);
    assert_eq!(fixture.sync("a", 2, &["a", "b"]), assigned("a"));
    assert_eq!(fixture.sync("b", 2, &[]), assigned("b"));
    assert_eq!(fixture.heartbeat("a", 1), ClassicReply::Refused(ClassicError::IllegalGeneration));
}

#[test]
fn member_that_misses_a_rebalance_is_removed() {
    let mut fixture = Fixture::with_member(1, request("a", JoinKind::New));
    assert_eq!(fixture.join(request("b", JoinKind::New)), ClassicReply::Waiting);
    assert_eq!(fixture.heartbeat("a", 1), REBALANCING);
    let next = joined(fixture.join(request("b", JoinKind::Known)));
    assert_eq!((next.generation, next.leader.as_str(), next.members.len()), (2, "b", 1));
    assert_eq!(fixture.heartbeat("a", 1), UNKNOWN);
    assert_eq!(fixture.join(request("a", JoinKind::New)), UNKNOWN, "a delayed copy");
}

#[test]
fn member_does_not_expire_while_its_join_is_held_even_after_a_heartbeat() {
    let mut fixture = Fixture::with_member(1, request("a", JoinKind::New));
    let mut join = request("b", JoinKind::New);
    join.profile.session_timeout = SECOND;
    let disk = fixture.coordinator();
    let created = fixture.cluster.view(disk).subscriptions[&fixture.group].created;
    let action = GroupAction::Classic(ClassicAction::Join(Box::new(join)));
    let held = GroupRequest { group: fixture.group.clone(), created, action };
    fixture.cluster.send(disk, held.to_request(FEATURE_LEVEL));
    fixture.cluster.advance(SECOND / 2);
    assert_eq!(fixture.heartbeat("b", 1), REBALANCING);
    fixture.cluster.advance(3 * SECOND);
    assert_eq!(fixture.heartbeat("b", 1), REBALANCING);
}

#[test]
fn reserved_id_starts_no_rebalance() {
    let mut fixture = Fixture::with_member(1, request("a", JoinKind::New));
    assert_eq!(fixture.join(request("b", JoinKind::Known)), UNKNOWN);
    let required = ClassicReply::Refused(ClassicError::MemberIdRequired);
    assert_eq!(fixture.join(request("b", JoinKind::Reserve)), required);
    assert_eq!(fixture.heartbeat("a", 1), ClassicReply::Done);
    assert_eq!(fixture.join(request("b", JoinKind::Known)), ClassicReply::Waiting);
}

#[test]
fn static_member_replaces_and_fences_its_predecessor() {
    let mut fixture = Fixture::with_member(1, static_request("old"));
    let successor = joined(fixture.join(static_request("new")));
    assert_eq!(successor.generation, 1);
    assert_ne!(successor.leader, "new");
    assert_eq!(fixture.sync("new", 1, &[]), assigned("old"));
    let fenced = ClassicReply::Refused(ClassicError::FencedInstance);
    let zombie = Committer { instance: Some("instance".to_owned()), ..claim("old", 1) };
    assert_eq!(fixture.classic(ClassicAction::Heartbeat(zombie)), fenced);
    assert_eq!(fixture.join(static_request("old")), fenced);
}

#[test]
fn failover_keeps_the_generation_and_restarts_sessions() {
    let mut fixture = Fixture::with_member(3, request("a", JoinKind::New));
    fixture.cluster.advance(SESSION_TIMEOUT - SECOND);
    fixture.cluster.fail_over(GROUPS_TOPIC, GroupRequest::partition_of(&fixture.group));
    fixture.cluster.advance(2 * SECOND);
    assert_eq!(fixture.sync("a", 1, &[]), assigned("a"));
    fixture.cluster.advance(SESSION_TIMEOUT + SECOND);
    assert_eq!(fixture.heartbeat("a", 1), UNKNOWN);
    assert_eq!(joined(fixture.join(request("b", JoinKind::New))).generation, 3);
}

#[test]
fn unsuitable_joins_leave_the_group_stable() {
    let mut fixture = Fixture::with_member(1, request("a", JoinKind::New));
    let [mut protocol, mut timeout, mut size] = [(); 3].map(|()| request("b", JoinKind::New));
    protocol.profile.protocols[0].0 = "other".to_owned();
    timeout.profile.session_timeout = Duration::ZERO;
    size.profile.protocols[0].1 = vec![0; PROFILES_BYTES_MAX].into();
    for (join, error) in [
        (protocol, ClassicError::InconsistentProtocol),
        (timeout, ClassicError::InvalidSessionTimeout),
        (size, ClassicError::GroupFull),
    ] {
        assert_eq!(fixture.join(join), ClassicReply::Refused(error));
    }
    assert_eq!(fixture.heartbeat("a", 1), ClassicReply::Done);
}

#[test]
fn group_has_one_kind_of_member_at_a_time() {
    let mut fixture = Fixture::with_member(1, request("a", JoinKind::New));
    let GroupReply::Group(group) = fixture.ask(GroupAction::Describe) else { panic!("no group") };
    assert_eq!(group.generation, Generation(1));
    assert_eq!(group.members[0].partitions, [(name("t"), 0)]);
    let http = GroupAction::Join { member: MemberId(1), instance: None, session_timeout: None };
    let refused = GroupReply::Refused(GroupError::HasKafkaMembers(fixture.group.clone()));
    assert_eq!(fixture.ask(http.clone()), refused);
    let leave = ClassicAction::Leave(vec![("a".to_owned(), None)]);
    assert_eq!(fixture.classic(leave), ClassicReply::Left(vec![None]));
    assert!(matches!(fixture.ask(http), GroupReply::Member(..)));
    let inconsistent = ClassicReply::Refused(ClassicError::InconsistentProtocol);
    assert_eq!(fixture.join(request("b", JoinKind::New)), inconsistent);
}

#[test]
fn cursors_may_be_moved_only_while_the_group_has_no_kafka_members() {
    let mut fixture = Fixture::with_member(1, request("a", JoinKind::New));
    let approval = GroupAction::Validate { generation: None, member: None };
    let refused = GroupReply::Refused(GroupError::HasKafkaMembers(fixture.group.clone()));
    assert_eq!(fixture.ask(approval.clone()), refused);
    let leave = ClassicAction::Leave(vec![("a".to_owned(), None)]);
    assert_eq!(fixture.classic(leave), ClassicReply::Left(vec![None]));
    assert_eq!(fixture.ask(approval), GroupReply::Done);
}

#[test]
fn recreated_group_starts_without_members() {
    let mut fixture = Fixture::with_member(1, request("a", JoinKind::New));
    let id = fixture.group.clone();
    let disk = fixture.coordinator();
    let created = fixture.cluster.view(disk).subscriptions[&id].created;
    fixture.cluster.commit(Change::Unsubscribe {
        id,
        created,
        unused_since: None,
        requester: None,
    });
    fixture.create();
    assert_eq!(fixture.heartbeat("a", 1), UNKNOWN);
    assert_eq!(joined(fixture.join(request("b", JoinKind::New))).generation, 1);
}

#[test]
fn team_that_fills_a_coordinator_leaves_a_reserve() {
    let names = |team: &'static str| {
        let all = (0..).map(move |number| format!("{team}.{number}").parse().expect("valid name"));
        all.filter(|id: &SubscriptionId| GroupRequest::partition_of(id) == 0)
    };
    let join = |kind, bytes| {
        let mut join = request("a", kind);
        join.profile.session_timeout = 600 * SECOND;
        join.profile.protocols[0].1 = vec![0; bytes].into();
        GroupAction::Classic(ClassicAction::Join(join.into()))
    };
    let http = GroupAction::Join { member: MemberId(1), instance: None, session_timeout: None };
    let mut fixture = Fixture::new(1);
    let mut admits = |group: Option<SubscriptionId>, action| {
        fixture.group = group.expect("the names are endless");
        fixture.create();
        match fixture.send(action) {
            Response::Refused(Refused::Overloaded(_)) => false,
            response => reply_of(response).decode::<GroupReply>().is_ok(),
        }
    };
    let mut red = names("red");
    let mut blue = names("blue");
    let large = 1_000_000;
    let small = red.next();
    assert!(admits(small.clone(), join(JoinKind::New, 1)));
    assert_eq!((0..70).take_while(|_| admits(red.next(), join(JoinKind::New, large))).count(), 55);

    assert!(admits(blue.next(), join(JoinKind::New, large)) && admits(blue.next(), http.clone()));
    assert!(!admits(red.next(), http));
    let assignment = MemberAssignment { data: vec![0; large / 2].into(), partitions: Vec::new() };
    let sync = ClassicAction::Sync(claim("a", 1), vec![("a".to_owned(), assignment)]);
    assert!(!admits(small.clone(), GroupAction::Classic(sync)));
    assert!(!admits(small.clone(), join(JoinKind::Known, large)));
    assert!(admits(small, join(JoinKind::Known, 1)), "a member that does not grow may rejoin");
}

/// Gives a member a subscription of which a row holds only one.
fn enlarged(mut join: ClassicJoin) -> ClassicJoin {
    join.profile.protocols[0].1 = vec![7; PROFILES_BYTES_MAX / 2].into();
    join
}

/// Returns a large group of `a` and the static member `b` in generation 2, after a failover.
fn large_group_after_failover() -> Fixture {
    let mut fixture = Fixture::with_member(3, enlarged(request("a", JoinKind::New)));
    assert_eq!(fixture.join(enlarged(static_request("b"))), ClassicReply::Waiting);
    assert_eq!(joined(fixture.join(enlarged(request("a", JoinKind::Known)))).members.len(), 2);
    assert_eq!(fixture.sync("a", 2, &["a", "b"]), assigned("a"));
    assert_eq!(fixture.heartbeat("b", 2), ClassicReply::Done);
    fixture.cluster.fail_over(GROUPS_TOPIC, GroupRequest::partition_of(&fixture.group));
    assert_eq!(fixture.heartbeat("a", 2), REBALANCING);
    fixture
}

#[test]
fn group_that_exceeds_its_row_sends_its_subscriptions_to_the_next_coordinator() {
    let mut fixture = large_group_after_failover();
    assert_eq!(fixture.join(enlarged(static_request("b"))), ClassicReply::Waiting);
    let next = joined(fixture.join(enlarged(request("a", JoinKind::Known))));
    assert_eq!(next.generation, 3);
    let sizes: Vec<usize> = next.members.iter().map(|(.., metadata)| metadata.len()).collect();
    assert_eq!(sizes, [PROFILES_BYTES_MAX / 2; 2]);
}

#[test]
fn absent_static_member_whose_subscription_was_not_stored_is_removed() {
    let mut fixture = large_group_after_failover();
    let join = enlarged(request("a", JoinKind::Known));
    assert_eq!(fixture.join(join.clone()), ClassicReply::Waiting);
    assert_eq!(joined(fixture.join(join)).members.len(), 1);
}

#[test]
fn largest_assignment_survives_a_failover_beside_the_largest_profile() {
    let mut fixture = Fixture::new(3);
    let mut join = request("a", JoinKind::New);
    join.profile.protocols[0].1 = vec![0; PROFILES_BYTES_MAX - 200].into();
    assert_eq!(joined(fixture.join(join)).generation, 1);
    let partitions = vec![(name("t"), (0..2_000).collect::<Vec<u32>>())];
    let mut sync = |bytes: usize| {
        let mut data = sprawl_core::tasks::groups::encode_assignment(&partitions).to_vec();
        data.resize(bytes, 0);
        let assignment = MemberAssignment { data: data.into(), partitions: partitions.clone() };
        fixture.classic(ClassicAction::Sync(claim("a", 1), vec![("a".to_owned(), assignment)]))
    };
    assert_eq!(
        sync(ASSIGNMENTS_BYTES_MAX),
        ClassicReply::Refused(ClassicError::AssignmentsTooLarge)
    );
    assert!(matches!(sync(ASSIGNMENTS_BYTES_MAX - 16), ClassicReply::Assigned(_)));

    fixture.cluster.fail_over(GROUPS_TOPIC, GroupRequest::partition_of(&fixture.group));
    assert_eq!(fixture.heartbeat("a", 1), ClassicReply::Done);
    let GroupReply::Group(group) = fixture.ask(GroupAction::Describe) else { panic!("no group") };
    assert_eq!(group.members[0].partitions.len(), 2_000);
}
