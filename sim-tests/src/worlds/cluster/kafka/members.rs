//! The members of a classic consumer group. They sometimes stall, rejoin, or commit as zombies.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest};

use super::assignments::{Group, Membership};
use super::client::{Client, Target};
use super::connection::{Api, text, topic_name};
use super::{GROUP, INPUT};
use crate::invariants::kafka::TopicPartition;
use crate::time::elapsed;

const MEMBERS: Group = Group {
    name: GROUP,
    partitions: &[INPUT],
    session_timeout_ms: 6_000,
    rebalance_timeout_ms: 2_000,
};
/// Mean duration of a stall. Some exceed the session timeout.
const STALL_MS: u64 = 4_000;

impl Client {
    /// Joins the group, and commits until the generation ends, again and again.
    pub(super) async fn run_member(mut self) {
        let mut membership = Membership::default();
        while self.next_round().await {
            if self.shared.has_topics() && self.join(&mut membership).await.is_some() {
                self.take_part(&membership).await;
            }
        }
    }

    /// Joins and synchronizes.
    async fn join(&mut self, membership: &mut Membership) -> Option<()> {
        let joined = self.call(&coordinator(), &MEMBERS.join_request(membership)).await?;
        if joined.error_code == ResponseError::UnknownMemberId.code() {
            membership.member = text("");
        } else if [0, ResponseError::MemberIdRequired.code()].contains(&joined.error_code) {
            membership.member = joined.member_id.clone();
        }
        if joined.error_code != 0 {
            return None;
        }
        membership.generation = joined.generation_id;
        let request = MEMBERS.sync_request(membership, &joined, self.rng.range(0, u64::MAX - 1));
        let synced = self.attempt(&coordinator(), &request).await?;
        let (_, id) = MEMBERS.decode_assignment(synced.assignment)?;
        self.shared.state().generations.on_synced(joined.generation_id, id, &self.shared.findings);
        self.shared.count("assignments", 1);
        Some(())
    }

    /// Commits and sends heartbeats until the member has to rejoin, or chooses to.
    async fn take_part(&mut self, current: &Membership) {
        let heartbeat = MEMBERS.heartbeat_request(current);
        let earlier = Membership { generation: current.generation - 1, ..current.clone() };
        while self.next_round().await {
            match self.rng.range(0, 39) {
                0 => return,
                1 => {
                    self.pause(STALL_MS).await;
                    self.commit_offset(current).await;
                }
                2..=7 if earlier.generation > 0 => self.commit_offset(&earlier).await,
                _ => self.commit_offset(current).await,
            }
            if self.retry(&coordinator(), &heartbeat).await.is_none() {
                return;
            }
        }
    }

    async fn commit_offset(&mut self, from: &Membership) {
        let offset = self.shared.state().generations.add_commit(from.generation, elapsed());
        let request = commit_request(GROUP, from, INPUT, offset);
        let Some(response) = self.call(&coordinator(), &request).await else { return };
        let code = OffsetCommitRequest::error_code(&response);
        if code == ResponseError::IllegalGeneration.code()
            || code == ResponseError::UnknownMemberId.code()
        {
            self.shared.count("stale commits refused", 1);
        } else if code == 0 {
            self.shared.state().generations.on_committed(offset, elapsed(), &self.shared.findings);
            self.shared.count("offset commits", 1);
            if self.rng.percent(15) {
                self.send_late_offset().await;
                self.check_group_offset().await;
            }
        }
    }
}

fn coordinator() -> Target {
    Target::GroupCoordinator(GROUP.to_owned())
}

pub(super) fn commit_request(
    group: &str,
    from: &Membership,
    partition: TopicPartition,
    offset: i64,
) -> OffsetCommitRequest {
    let (topic, index) = partition;
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(index)
        .with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id_or_member_epoch(from.generation)
        .with_member_id(from.member.clone())
        .with_topics(vec![topic])
}
