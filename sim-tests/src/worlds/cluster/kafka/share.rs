//! The members of a share group, which draw their actions from what the protocol allows, and the
//! member that drains the group at the end of the run.
//!
//! Under `--kafka-4`, two or three members consume a plain and a transactional topic. At random,
//! they accept, release, reject and renew records, forget partitions, send wrong epochs, close
//! sessions, leave and vanish.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use kafka_protocol::messages::describe_share_group_offsets_request as query;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    DescribeShareGroupOffsetsRequest, GroupId, IncrementalAlterConfigsRequest,
    ShareGroupHeartbeatRequest,
};

use super::INPUT;
use super::client::{Client, Target};
use super::connection::{text, topic_name};
use super::share_session::{
    ACCEPT, Assignment, FINAL_EPOCH, GROUP, INITIAL_EPOCH, REJECT, RELEASE, RENEW, ShareRequest,
    ShareSession,
};
use crate::invariants::kafka::{EVENTS, OUTPUTS, SHARE_LOCK, TopicPartition};
use crate::invariants::wording::topic_position;
use crate::time::elapsed;

/// The events that the members count.
pub(super) const COUNTED: [&str; 3] =
    ["share redeliveries", "share records settled", "share epochs refused"];

/// The topics that lose no committed record, by name, which is their order in an assignment.
const TOPICS: [&str; 2] = [EVENTS, OUTPUTS];
const PARTITIONS: [TopicPartition; 3] = [INPUT, (OUTPUTS, 0), (OUTPUTS, 1)];
const GROUP_RESOURCE: i8 = 32;
/// The member epochs of the heartbeats that join and leave.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;
/// Mean pause between two actions of the whole group.
const PAUSE_MS: u64 = 170;
/// Members always release one record in this many, so that it reaches the delivery limit.
const POISON_INTERVAL: i64 = 97;
/// Most fetches of the drain between two looks at the position.
const DRAIN_FETCHES_MAX: u32 = 10;

#[derive(Default)]
struct Member {
    id: String,
    epoch: i32,
    /// Empty until the member has all its topics.
    topics: Assignment,
    sessions: BTreeMap<SocketAddr, ShareSession>,
}

/// The purpose of a request in a session.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Fetch,
    Acknowledge,
    Forget,
    WrongEpoch,
    /// Opens a session in place of the current one.
    Reopen,
    Close,
    /// Accepts every record, and fetches more.
    Drain,
}

impl Client {
    pub(super) async fn run_share_member(mut self, slot: u64) {
        let pause_ms = PAUSE_MS * self.shared.plan.members;
        let mut member = Member { id: format!("sharer-{slot}"), ..Member::default() };
        let mut partition = INPUT;
        while self.pause(pause_ms).await {
            if member.epoch == JOIN || member.topics.is_empty() {
                self.share_heartbeat(&mut member).await;
            }
            if member.topics.is_empty() {
                continue;
            }
            // A member that moved on each time would let most of its locks expire.
            if self.rng.percent(50) {
                partition = self.rng.pick(&PARTITIONS);
            }
            match self.rng.range(1, 100) {
                1 => self.leave_share_group(&mut member).await,
                2 => member.sessions.clear(),
                3 => {
                    // The member vanishes, and its connections outlast its locks.
                    let vanished = std::mem::take(&mut member);
                    member.id = format!("sharer-{slot}-{}", elapsed().as_millis());
                    tokio::spawn(async move {
                        tokio::time::sleep(SHARE_LOCK * 2).await;
                        drop(vanished);
                    });
                }
                4..=10 => self.share_heartbeat(&mut member).await,
                11..=22 => _ = self.check_share_position(partition).await,
                _ => {
                    let action = self.draw_share_action();
                    self.act_in_session(&mut member, partition, action).await;
                }
            }
        }
    }

    /// Checks ShareGroupDrains: accepts records until the group has passed all committed ones.
    pub(super) async fn drain_share_group(&mut self) {
        if !self.shared.state().has_share_group {
            return;
        }
        let mut member = Member { id: "last-sharer".to_owned(), ..Member::default() };
        while member.topics.is_empty() {
            self.wait_while_violated("ShareGroupDrains", "no member can join the group").await;
            self.share_heartbeat(&mut member).await;
        }
        for partition in PARTITIONS {
            let last = self.shared.state().records.committed_offsets(partition).max();
            let Some(last) = last else { continue };
            let awaited = format!("the group does not pass {}", topic_position((partition, last)));
            loop {
                for _ in 0..DRAIN_FETCHES_MAX {
                    if !self.act_in_session(&mut member, partition, Action::Drain).await {
                        break;
                    }
                }
                self.wait_while_violated("ShareGroupDrains", &awaited).await;
                let Some(start) = self.check_share_position(partition).await else { continue };
                self.shared.on_progress(format!("share group in {partition:?}"), start);
                if start > last {
                    break;
                }
            }
        }
    }

    /// Joins, stays or leaves, as the member's epoch says. After a failure, the member joins again.
    async fn share_heartbeat(&mut self, member: &mut Member) {
        // The first member fixes the group's start, so the configs must precede it.
        if !self.shared.state().has_share_group {
            let mut request = lock_request(GROUP, SHARE_LOCK);
            request.resources[0].configs.push(config("share.auto.offset.reset", "earliest"));
            self.forget(&Target::Any);
            if self.attempt(&Target::Any, &request).await.is_none() {
                return;
            }
        }
        let topics = (member.epoch == JOIN).then(|| Vec::from(TOPICS.map(topic_name)));
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(text(&member.id))
            .with_member_epoch(member.epoch)
            .with_subscribed_topic_names(topics);
        member.epoch = JOIN;
        let coordinator = Target::GroupCoordinator(GROUP.to_owned());
        let Some(response) = self.attempt(&coordinator, &request).await else { return };
        self.shared.state().has_share_group = true;
        member.epoch = response.member_epoch.max(JOIN);
        let assigned = response.assignment.unwrap_or_default().topic_partitions;
        if assigned.len() == TOPICS.len() {
            member.topics = TOPICS.into_iter().zip(assigned).collect();
        }
    }

    async fn leave_share_group(&mut self, member: &mut Member) {
        while let Some((_, session)) = member.sessions.pop_first() {
            let request = self.draw_share_request(&session, INPUT, Action::Close);
            self.call_in_session(session, &request).await;
        }
        member.epoch = LEAVE;
        self.share_heartbeat(member).await;
    }

    /// Sends a request to a partition's leader. Returns whether that session then holds records.
    async fn act_in_session(
        &mut self,
        member: &mut Member,
        partition: TopicPartition,
        action: Action,
    ) -> bool {
        let leader = Target::Leader(partition);
        let Some(address) = self.locate(&leader).await else { return false };
        let session = match member.sessions.remove(&address) {
            Some(session) => Some(session),
            None => self.connect_share_session(address, &member.id, &member.topics).await,
        };
        if let Some(session) = session {
            let request = self.draw_share_request(&session, partition, action);
            if let Some(session) = self.call_in_session(session, &request).await {
                let holds_records = !session.held.is_empty();
                member.sessions.insert(address, session);
                return holds_records;
            }
        }
        self.forget(&leader);
        false
    }

    fn draw_share_action(&mut self) -> Action {
        match self.rng.range(1, 100) {
            1..=2 => Action::Reopen,
            3..=6 => Action::Close,
            7..=11 => Action::WrongEpoch,
            12..=16 => Action::Forget,
            17..=30 => Action::Acknowledge,
            _ => Action::Fetch,
        }
    }

    fn draw_share_request(
        &mut self,
        session: &ShareSession,
        partition: TopicPartition,
        action: Action,
    ) -> ShareRequest {
        let next = session.next_epoch;
        let mut request = ShareRequest {
            is_fetch: true,
            epoch: next,
            partitions: BTreeMap::new(),
            forgotten: session.failed.iter().copied().filter(|one| *one != partition).collect(),
            max_records: self.rng.pick(&[0, 1, 5, 20, 50, 50, 50, 50]),
            max_wait_ms: self.rng.pick(&[0, 50, 300]),
        };
        match action {
            Action::Fetch => {}
            Action::Acknowledge => request.is_fetch = next == INITIAL_EPOCH,
            Action::Forget => _ = request.forgotten.insert(partition),
            Action::WrongEpoch => {
                request.epoch = self.rng.pick(&[next - 1, next + 1, INITIAL_EPOCH, i32::MAX]);
                request.is_fetch = request.epoch != INITIAL_EPOCH && self.rng.percent(50);
            }
            Action::Reopen => request.epoch = INITIAL_EPOCH,
            Action::Close => {
                request.epoch = FINAL_EPOCH;
                request.is_fetch = self.rng.percent(50);
            }
            Action::Drain => {
                request.max_records = 500;
                request.max_wait_ms = 50;
            }
        }
        let is_wanted = ![Action::Close, Action::Forget].contains(&action);
        let is_new = request.epoch == INITIAL_EPOCH || !session.partitions.contains(&partition);
        if request.is_fetch && is_wanted && is_new {
            request.partitions.insert(partition, Vec::new());
        }
        if action == Action::Reopen {
            return request;
        }
        for &(of, offset) in &session.held {
            let kind =
                if action == Action::Drain { Some(ACCEPT) } else { self.draw_verdict(offset) };
            if let Some(kind) = kind {
                request.partitions.entry(of).or_default().push((offset, kind));
            }
        }
        request
    }

    /// Returns the acknowledgement type for a record, or `None` to keep it.
    fn draw_verdict(&mut self, offset: i64) -> Option<i8> {
        if offset % POISON_INTERVAL == POISON_INTERVAL - 1 {
            return Some(RELEASE);
        }
        match self.rng.range(1, 100) {
            1..=2 => Some(REJECT),
            3..=7 => Some(RELEASE),
            8..=10 => Some(RENEW),
            11..=13 => None,
            _ => Some(ACCEPT),
        }
    }

    /// Returns the group's position in a partition, and checks the records below it.
    async fn check_share_position(&mut self, partition: TopicPartition) -> Option<i64> {
        let topic = query::DescribeShareGroupOffsetsRequestTopic::default()
            .with_topic_name(topic_name(partition.0))
            .with_partitions(vec![partition.1]);
        let group = query::DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_topics(Some(vec![topic]));
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
        let response = self.attempt(&Target::Any, &request).await?;
        let start = response.groups[0].topics.first()?.partitions.first()?.start_offset;
        if start < 0 {
            self.forget(&Target::Any);
            return None;
        }
        let now = elapsed();
        let state = self.shared.state();
        for offset in state.records.committed_offsets(partition).filter(|offset| *offset < start) {
            state.shares.check_passed((partition, offset), now, &self.shared.findings);
        }
        Some(start)
    }
}

/// Builds the request that sets the lock duration of a group.
pub(super) fn lock_request(group: &str, lock: Duration) -> IncrementalAlterConfigsRequest {
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(group))
        .with_configs(vec![config("share.record.lock.duration.ms", &lock.as_millis().to_string())]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

fn config(name: &str, value: &str) -> AlterableConfig {
    AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)))
}
