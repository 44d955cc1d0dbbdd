//! Groups that roll between the classic and the consumer protocol.

use sprawl_core::tasks::groups::{
    ClassicState, ConsumerAction, ConsumerError, ConsumerHeartbeat, ConsumerReply, OffsetsAction,
    OffsetsError, OffsetsReply, OffsetsRequest, encode_assignment,
};
use sprawl_core::wire;

use super::*;

const FENCED: ClassicReply = ClassicReply::Refused(ClassicError::FencedInstance);

impl Fixture {
    /// Makes `first` the only member, with both partitions in generation 1.
    fn with_owner(mut self, first: ClassicJoin) -> Self {
        assert_eq!(joined(self.join(owning(first, &[]))).generation, 1);
        self.assign(1, &[0, 1]);
        self
    }

    /// The consumer `b` has joined the classic member `a`, which still has both partitions.
    fn upgraded() -> Self {
        let mut fixture = Self::new(3).with_owner(request("a", JoinKind::New));
        assert_eq!(fixture.beat("b", 0, &[]), Ok((2, vec![])));
        fixture
    }

    /// In epoch 2, the classic member `a` has partition 1, and the consumer `b` has partition 0.
    fn mixed() -> Self {
        let mut fixture = Self::upgraded();
        assert_eq!(fixture.rejoin("a", &[]), (2, given(&[1])));
        assert_eq!(fixture.beat("b", 2, &[]), Ok((2, vec![0])));
        fixture
    }

    /// Lets the leader `a` assign partitions to itself.
    fn assign(&mut self, generation: i32, numbers: &[u32]) {
        let partitions = vec![(name("t"), numbers.to_vec())];
        let own = MemberAssignment { data: encode_assignment(&partitions), partitions };
        let sync = ClassicAction::Sync(claim("a", generation), vec![("a".to_owned(), own)]);
        assert_eq!(self.classic(sync), given(numbers));
    }

    /// Joins and syncs as a follower. Returns the generation, and the reply to the sync.
    fn rejoin(&mut self, member: &str, owned: &[u32]) -> (i32, ClassicReply) {
        let next = joined(self.join(owning(request(member, JoinKind::Known), owned)));
        assert_eq!(next.leader, "");
        (next.generation, self.sync(member, next.generation, &[]))
    }

    fn commit_as(&mut self, member: &str, generation: i32) -> OffsetsReply {
        let committer = claim(member, generation);
        let action = OffsetsAction::Commit { committer, producer: None, offsets: Vec::new() };
        let view = self.cluster.view(self.coordinator()).version;
        match self.ask(GroupAction::Offsets(OffsetsRequest { view, action })) {
            GroupReply::Offsets(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn is_classic(&mut self) -> bool {
        let reply = self.classic(ClassicAction::Describe { with_members: false });
        matches!(reply, ClassicReply::Group(group) if group.state != ClassicState::Empty)
    }

    fn replace_coordinator(&mut self) {
        self.cluster.fail_over(GROUPS_TOPIC, GroupRequest::partition_of(&self.group));
        self.cluster.advance(SECOND);
    }
}

/// Gives a join a subscription of version 1 to `t`, which lists the partitions still consumed.
fn owning(mut join: ClassicJoin, owned: &[u32]) -> ClassicJoin {
    let mut data = b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff\0\0\0\x01\0\x01t".to_vec();
    data.extend((owned.len() as u32).to_be_bytes());
    data.extend(owned.iter().flat_map(|number| number.to_be_bytes()));
    join.profile.protocols[0].1 = data.into();
    join
}

fn given(numbers: &[u32]) -> ClassicReply {
    ClassicReply::Assigned(encode_assignment(&[(name("t"), numbers.to_vec())]))
}

#[test]
fn rows_of_level_10_are_read_and_become_tagged_when_they_change() {
    // The first byte of each row of classic groups (1) or of consumer groups (3).
    let formats = |fixture: &mut Fixture, prefix: u8| -> Vec<u8> {
        let table = fixture.cluster.table(GROUPS_TOPIC, GroupRequest::partition_of(&fixture.group));
        let rows = table.iter().filter(|(key, _)| key.starts_with(&[b't', prefix]));
        rows.map(|(_, value)| value[0]).collect()
    };
    let at_level_10 = || {
        let cluster = BrokerCluster::with_tasks_at_level(3, builtin_task, 10);
        Fixture::on(cluster).with_owner(request("a", JoinKind::New))
    };
    let raise = |fixture: &mut Fixture| {
        fixture.cluster.commit(Change::Raise { level: 11 });
        fixture.replace_coordinator();
    };

    let mut classic = at_level_10();
    assert_eq!(formats(&mut classic, 1), [wire::FORMAT]);
    raise(&mut classic);
    assert_eq!(classic.heartbeat("a", 1), ClassicReply::Done);
    let next = joined(classic.join(owning(request("a", JoinKind::Known), &[0])));
    classic.assign(next.generation, &[1]);
    assert_eq!(formats(&mut classic, 1), [wire::tagged::FORMAT]);

    let mut mixed = at_level_10();
    assert_eq!(mixed.beat("b", 0, &[]), Ok((2, vec![])));
    assert_eq!(formats(&mut mixed, 3), [wire::FORMAT; 3]);
    raise(&mut mixed);
    assert_eq!(mixed.rejoin("a", &[]), (2, given(&[1])));
    assert_eq!(formats(&mut mixed, 3)[1], wire::tagged::FORMAT);
    mixed.replace_coordinator();
    assert_eq!(mixed.beat("b", 2, &[]), Ok((2, vec![0])));
}

#[test]
fn cooperative_member_keeps_a_partition_until_it_joins_without_it_across_failovers() {
    let mut fixture = Fixture::upgraded();
    fixture.replace_coordinator();
    let listed = fixture.ask(GroupAction::Consumer(ConsumerAction::ListClassicMembers));
    assert_eq!(
        listed,
        GroupReply::Consumer(ConsumerReply::ClassicMembers(["a".to_owned()].into()))
    );
    assert_eq!(fixture.heartbeat("a", 1), REBALANCING);
    assert_eq!(fixture.rejoin("a", &[0, 1]), (1, given(&[1])));
    fixture.replace_coordinator();
    assert_eq!(fixture.beat("b", 2, &[]), Ok((2, vec![])));
    assert_eq!(fixture.commit_as("a", 1), OffsetsReply::Stored);

    assert_eq!(fixture.rejoin("a", &[1]), (2, given(&[1])));
    assert_eq!(fixture.beat("b", 2, &[]), Ok((2, vec![0])));
    assert_eq!(fixture.heartbeat("a", 2), ClassicReply::Done);
    let stale = OffsetsError::Member(ClassicError::IllegalGeneration);
    assert_eq!(fixture.commit_as("a", 1), OffsetsReply::Rejected(stale));
}

#[test]
fn upgrade_awaits_a_revocation_that_the_leader_began() {
    let mut fixture = Fixture::new(1).with_owner(request("a", JoinKind::New));
    assert_eq!(joined(fixture.join(owning(request("a", JoinKind::Known), &[0, 1]))).generation, 2);
    fixture.assign(2, &[1]);
    assert_eq!(fixture.beat("b", 0, &[]), Ok((3, vec![])));
    assert_eq!(fixture.rejoin("a", &[1]), (3, given(&[1])));
    assert_eq!(fixture.beat("b", 3, &[]), Ok((3, vec![0])));
}

#[test]
fn classic_member_joins_a_consumer_group_and_again_once_its_partition_is_free() {
    let mut fixture = Fixture::new(1);
    assert_eq!(fixture.beat("a", 0, &[]), Ok((1, vec![0, 1])));
    assert_eq!(fixture.join(owning(request("b", JoinKind::Known), &[])), UNKNOWN);
    let required = ClassicReply::Refused(ClassicError::MemberIdRequired);
    assert_eq!(fixture.join(owning(request("b", JoinKind::Reserve), &[])), required);
    assert_eq!(fixture.rejoin("b", &[]), (2, ClassicReply::Assigned(encode_assignment(&[]))));
    assert_eq!(fixture.heartbeat("b", 2), ClassicReply::Done);
    assert_eq!(fixture.beat("a", 1, &[1]), Ok((2, vec![1])));
    assert_eq!(fixture.heartbeat("b", 2), REBALANCING);
    assert_eq!(fixture.rejoin("b", &[]), (2, given(&[0])));
}

#[test]
fn classic_member_that_ignores_a_rebalance_is_removed() {
    let mut fixture = Fixture::upgraded();
    assert_eq!(fixture.heartbeat("a", 1), REBALANCING);
    fixture.cluster.advance(REBALANCE_TIMEOUT - SECOND);
    assert_eq!(fixture.heartbeat("a", 1), REBALANCING);
    fixture.cluster.advance(2 * SECOND);
    assert_eq!(fixture.beat("b", 2, &[]), Ok((3, vec![0, 1])));
    assert_eq!(fixture.join(owning(request("a", JoinKind::New), &[])), UNKNOWN, "a delayed copy");
}

#[test]
fn group_is_classic_again_after_its_last_consumer_leaves_also_across_a_failover() {
    let mut fixture = Fixture::mixed();
    assert!(fixture.beat("b", ConsumerHeartbeat::LEAVE, &[]).is_ok());
    fixture.replace_coordinator();
    assert_eq!(fixture.heartbeat("a", 2), REBALANCING);
    assert_eq!(fixture.commit_as("a", 2), OffsetsReply::Stored);
    let next = joined(fixture.join(owning(request("a", JoinKind::Known), &[1])));
    assert_eq!((next.generation, next.leader.as_str()), (3, "a"));
    fixture.assign(3, &[0, 1]);
}

#[test]
fn expiry_of_the_last_consumer_downgrades_and_the_next_one_upgrades() {
    let mut fixture = Fixture::mixed();
    fixture.cluster.advance(SESSION_TIMEOUT - SECOND);
    assert_eq!(fixture.heartbeat("a", 2), ClassicReply::Done);
    fixture.cluster.advance(2 * SECOND);
    assert!(fixture.is_classic());
    assert_eq!(fixture.beat("c", 0, &[]), Ok((3, vec![0])));
    assert_eq!(fixture.rejoin("a", &[1]), (3, given(&[1])));
}

#[test]
fn downgrade_waits_for_a_revocation() {
    let mut fixture = Fixture::upgraded();
    assert_eq!(fixture.rejoin("a", &[0, 1]), (1, given(&[1])));
    assert!(fixture.beat("b", ConsumerHeartbeat::LEAVE, &[]).is_ok());
    assert!(!fixture.is_classic());
    assert_eq!(fixture.rejoin("a", &[1]), (3, REBALANCING));
    assert!(fixture.is_classic());
}

#[test]
fn static_member_is_replaced_by_one_of_the_other_protocol() {
    let mut fixture = Fixture::new(1).with_owner(static_request("a"));
    let as_static: fn(&mut ConsumerHeartbeat) = |beat| beat.instance = Some("instance".into());
    assert_eq!(fixture.beat_with(("b", 0, &[]), as_static), Ok((2, vec![0, 1])));
    assert_eq!(fixture.join(owning(static_request("a"), &[])), FENCED);
    assert_eq!(joined(fixture.join(owning(static_request("c"), &[]))).generation, 3);
    assert_eq!(fixture.beat_with(("b", 0, &[]), as_static), Err(ConsumerError::UnreleasedInstance));
    assert!(fixture.is_classic());
}

#[test]
fn mixed_group_refuses_a_member_that_does_not_fit_its_classic_ones() {
    let mut fixture = Fixture::mixed();
    let [mut kind, mut protocol] = [(); 2].map(|()| owning(request("c", JoinKind::New), &[]));
    kind.profile.protocol_type = "connect".to_owned();
    protocol.profile.protocols[0].0 = "other".to_owned();
    let malformed = request("c", JoinKind::New);
    for join in [kind, protocol, malformed] {
        assert_eq!(fixture.join(join), ClassicReply::Refused(ClassicError::InconsistentProtocol));
    }
    assert_eq!(fixture.heartbeat("a", 2), ClassicReply::Done);
}

#[test]
fn group_whose_assignor_sends_user_data_is_not_upgraded() {
    let mut fixture = Fixture::new(1);
    let mut join = owning(request("a", JoinKind::New), &[]);
    join.profile.protocols[0].0 = "stream".to_owned();
    joined(fixture.join(join));
    let data = Bytes::from_static(b"\0\0\0\0\0\0\0\0\0\x05tasks");
    let own = MemberAssignment { data, partitions: Vec::new() };
    fixture.classic(ClassicAction::Sync(claim("a", 1), vec![("a".to_owned(), own)]));
    assert_eq!(fixture.beat("b", 0, &[]), Err(ConsumerError::OtherProtocol));
    assert_eq!(fixture.heartbeat("a", 1), ClassicReply::Done);
}
