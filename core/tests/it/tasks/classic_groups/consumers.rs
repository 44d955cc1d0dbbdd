//! The consumer protocol: revocation, timeouts, static members and assignors.

use sprawl_core::tasks::groups::{
    Assignor, ConsumerAction, ConsumerError, ConsumerHeartbeat, ConsumerReply,
};

use super::*;

/// A member's epoch and partition numbers.
type Outcome = Result<(i32, Vec<u32>), ConsumerError>;

impl Fixture {
    pub(super) fn beat(&mut self, member: &str, epoch: i32, owned: &[u32]) -> Outcome {
        self.beat_with((member, epoch, owned), |_| {})
    }

    pub(super) fn beat_with(
        &mut self,
        (member, epoch, owned): (&str, i32, &[u32]),
        edit: fn(&mut ConsumerHeartbeat),
    ) -> Outcome {
        let mut beat = ConsumerHeartbeat::default();
        let first = self.cluster.partition("t", 0).id;
        beat.member = member.to_owned();
        beat.epoch = epoch;
        beat.session_timeout = SESSION_TIMEOUT;
        beat.rebalance_timeout = Some(REBALANCE_TIMEOUT);
        beat.topics = Some([name("t"), name("u")].into());
        beat.owned = Some(owned.iter().map(|number| (first, *number)).collect());
        edit(&mut beat);
        match self.ask(GroupAction::Consumer(ConsumerAction::Heartbeat(beat.into()))) {
            GroupReply::Consumer(ConsumerReply::Member(it, _)) => {
                Ok((it.epoch, it.assigned.iter().map(|one| one.1).collect()))
            }
            GroupReply::Consumer(ConsumerReply::Refused(error)) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    /// Member `a` has been told to give partition 0 up to `b`.
    fn revoking() -> Self {
        let mut fixture = Self::new(3);
        assert_eq!(fixture.beat("a", 0, &[]), Ok((1, vec![0, 1])));
        assert_eq!(fixture.beat("b", 0, &[]), Ok((2, vec![])));
        assert_eq!(fixture.beat("a", 1, &[0, 1]), Ok((1, vec![1])));
        fixture
    }
}

#[test]
fn partition_moves_only_after_its_release_also_across_a_failover() {
    let mut fixture = Fixture::revoking();
    fixture.cluster.fail_over(GROUPS_TOPIC, GroupRequest::partition_of(&fixture.group));
    fixture.cluster.advance(SECOND);
    assert_eq!(fixture.beat("a", 0, &[]), Ok((1, vec![1])), "a delayed join releases nothing");
    assert_eq!(fixture.beat("b", 2, &[]), Ok((2, vec![])));
    for _ in 0..2 {
        assert_eq!(fixture.beat("a", 1, &[1]), Ok((2, vec![1])));
    }
    assert_eq!(fixture.beat("b", 2, &[]), Ok((2, vec![0])));
    assert_eq!(fixture.beat("a", 1, &[0, 1]), Err(ConsumerError::FencedEpoch));
}

#[test]
fn member_that_keeps_a_partition_is_removed_despite_its_heartbeats() {
    let mut fixture = Fixture::revoking();
    fixture.cluster.advance(REBALANCE_TIMEOUT - SECOND);
    assert_eq!(fixture.beat("a", 1, &[0, 1]), Ok((1, vec![1])));
    fixture.cluster.advance(2 * SECOND);
    assert_eq!(fixture.beat("b", 2, &[]), Ok((3, vec![0, 1])));
    assert_eq!(fixture.beat("a", 1, &[1]), Err(ConsumerError::UnknownMember));
}

#[test]
fn static_member_passes_its_partitions_to_its_successor() {
    let mut fixture = Fixture::new(1);
    let mut beat = |member, epoch| {
        fixture.beat_with((member, epoch, &[]), |it| it.instance = Some("i".into()))
    };
    assert_eq!(beat("a", 0), Ok((1, vec![0, 1])));
    assert_eq!(beat("b", 0), Err(ConsumerError::UnreleasedInstance));
    assert!(beat("a", ConsumerHeartbeat::AWAY).is_ok());
    assert_eq!(beat("b", 0), Ok((1, vec![0, 1])));
    assert_eq!(beat("a", 1), Err(ConsumerError::FencedInstance));
}

#[test]
fn successor_that_lists_no_partitions_gets_an_epoch_despite_a_smaller_target() {
    let mut fixture = Fixture::new(1);
    let edit: fn(&mut ConsumerHeartbeat) = |beat| {
        beat.instance = Some("a".into());
        beat.owned = None;
    };
    assert_eq!(fixture.beat_with(("a", 0, &[]), edit), Ok((1, vec![0, 1])));
    assert!(fixture.beat_with(("a", ConsumerHeartbeat::AWAY, &[]), edit).is_ok());
    assert_eq!(fixture.beat("b", 0, &[]), Ok((2, vec![])));
    assert_eq!(fixture.beat_with(("successor", 0, &[]), edit), Ok((2, vec![1])));
    assert_eq!(fixture.beat("b", 2, &[]), Ok((2, vec![0])));
}

#[test]
fn range_assignor_gives_a_member_the_same_numbers_in_a_new_topic() {
    let mut fixture = Fixture::revoking();
    fixture.cluster.create_topic("u", 2);
    let voted = fixture.beat_with(("a", 1, &[]), |it| it.assignor = Some(Assignor::Range));
    assert_eq!(voted.expect("a member").1, [0, 0]);
    assert_eq!(fixture.beat("b", 2, &[]).expect("a member").1, [1, 1]);
}
