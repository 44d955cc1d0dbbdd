//! Consume-transform-produce applications, as in Kafka Streams: members of one group that copy
//! their input to a topic of results, and commit their offsets in the same transaction.
//!
//! Each process has its own transactional id, so only the group fences a zombie (KIP-447).

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::LeaveGroupRequest;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::protocol::StrBytes;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::INPUT;
use super::assignments::{Group, Membership};
use super::batches::NewRecord;
use super::client::{BACKOFF_MS, Client, Target, is_retriable};
use super::connection::text;
use super::reading::FetchedPage;
use super::transactions::Session;
use crate::invariants::kafka::{GenerationHistory, OUTPUTS, RESULTS, TopicPartition};

pub(super) const PROCESSORS: Group = Group {
    name: "kafka-processors",
    partitions: &[INPUT, (OUTPUTS, 0), (OUTPUTS, 1)],
    session_timeout_ms: 2_500,
    rebalance_timeout_ms: 2_500,
};

pub(super) const COUNTED: [&str; 8] = [
    "processed records",
    "processor assignments",
    "static members",
    "members that left",
    "members that vanished",
    "zombie members",
    "zombie transactions refused",
    "evictions timed",
];

/// The slot whose process vanishes for good once the workload has stopped.
pub(super) const VANISHING_SLOT: u64 = 1;
/// RNG stream, and number of the transactional id, of the first process.
const FIRST_PROCESS: u64 = 710_000;
/// Longest mean pause between two heartbeats.
const HEARTBEAT_MS_MAX: u64 = 300;
/// Longest stall. Some exceed the session timeout, and the timeout of a transaction.
const STALL_MS_MAX: u64 = 4_000;

/// The state that the processes share with the final checks.
#[derive(Default)]
pub(super) struct ProcessorsState {
    started: u64,
    /// The member id of the process in each slot, once it has an assignment.
    pub(super) live: BTreeMap<u64, StrBytes>,
    /// Whether the group has evicted the member that vanished for good.
    pub(super) has_evicted: bool,
    generations: GenerationHistory,
}

/// The action of a process on a page that it has fetched.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PageAction {
    Commit,
    Abort,
    /// Commits late, while the group may rebalance around its pending offset.
    StallBeforeCommit,
    /// Leaves the transaction open, and never returns.
    Vanish,
    /// Stalls until a successor has taken over, and then tries to commit.
    Zombie,
    Leave,
}

/// One life of an application.
struct Processor {
    client: Client,
    slot: u64,
    number: u64,
    membership: Membership,
    /// The assigned partitions with their positions, while the member takes part in a generation.
    owned: Option<BTreeMap<TopicPartition, Option<i64>>>,
    session: Option<Session>,
    /// The partition whose backlog the process drains without pauses, after the workload stops.
    draining: Option<TopicPartition>,
    /// Starts the slot's next process when it is dropped.
    successor: Option<oneshot::Sender<()>>,
}

pub(super) fn coordinator() -> Target {
    Target::GroupCoordinator(PROCESSORS.name.to_owned())
}

impl Client {
    /// The processors' group, with the timeouts of the plan.
    pub(super) fn processor_group(&self) -> Group {
        let Some(timeout_ms) = self.shared.plan.processor_timeout_ms else { return PROCESSORS };
        let timeout_ms = timeout_ms as i32;
        Group { session_timeout_ms: timeout_ms, rebalance_timeout_ms: timeout_ms, ..PROCESSORS }
    }

    /// Keeps one process running in a slot, as a supervisor does that cannot kill a stalled one.
    pub(super) async fn supervise(mut self, slot: u64) {
        let instance = self.rng.percent(50).then(|| text(&format!("instance-{slot}")));
        loop {
            self.pause(BACKOFF_MS).await;
            if !self.shared.has_topics() {
                continue;
            }
            let number = {
                let started = &mut self.shared.state().processors.started;
                *started += 1;
                FIRST_PROCESS + *started
            };
            let (successor, ended) = oneshot::channel();
            let process = Processor {
                client: Client::new(&self.shared, number),
                slot,
                number,
                membership: Membership { instance: instance.clone(), ..Membership::default() },
                owned: None,
                session: None,
                draining: None,
                successor: Some(successor),
            };
            self.shared.count("static members", instance.is_some().into());
            self.shared.spawn_until_read_back(process.run());
            _ = ended.await;
        }
    }
}

impl Processor {
    async fn run(mut self) {
        let work_ms = self.client.shared.plan.pause_ms.max(1);
        let pause_ms = work_ms.min(HEARTBEAT_MS_MAX);
        while self.successor.is_some() {
            let draining = self.draining.take();
            let is_active = draining.is_none() && self.client.pause(pause_ms).await;
            if self.session.is_none() {
                self.session = self.client.init_session(self.number).await;
            }
            if self.owned.is_none() {
                self.join().await;
            } else if !self.heartbeat().await {
                continue;
            } else if !is_active && self.slot == VANISHING_SLOT {
                return self.vanish_for_good().await;
            }
            if !is_active || self.client.rng.percent(100 * pause_ms / work_ms) {
                self.process(is_active, draining).await;
            }
        }
    }

    /// Lets the slot's next process start.
    fn retire(&mut self, event: &'static str) {
        self.client.log(&format!("counts among the {event}: {:?}", self.membership));
        self.client.shared.count(event, 1);
        self.give_up_slot();
    }

    fn give_up_slot(&mut self) {
        if self.successor.take().is_some() {
            self.client.shared.state().processors.live.remove(&self.slot);
        }
    }

    /// Falls silent without a successor, and times the eviction.
    async fn vanish_for_good(mut self) {
        self.client.shared.state().processors.live.remove(&self.slot);
        self.client.await_eviction(&self.membership.member).await;
        self.client.shared.state().processors.has_evicted = true;
        std::future::pending::<()>().await;
    }

    async fn join(&mut self) -> Option<()> {
        let request = self.client.processor_group().join_request(&self.membership);
        let joined = self.client.call(&coordinator(), &request).await?;
        if [0, ResponseError::MemberIdRequired.code()].contains(&joined.error_code) {
            self.membership.member = joined.member_id.clone();
        }
        if !self.on_group_response(joined.error_code) {
            return None;
        }
        self.membership.generation = joined.generation_id;
        let id = self.client.rng.range(0, u64::MAX - 1);
        let request = PROCESSORS.sync_request(&self.membership, &joined, id);
        let synced = self.client.call(&coordinator(), &request).await?;
        if !self.on_group_response(synced.error_code) {
            return None;
        }
        let (partitions, id) = PROCESSORS.decode_assignment(synced.assignment)?;
        self.client.log(&format!("{:?} owns {partitions:?}", self.membership));
        self.owned = Some(partitions.into_iter().map(|partition| (partition, None)).collect());
        let shared = &self.client.shared;
        shared.count("processor assignments", 1);
        let state = &mut shared.state().processors;
        state.generations.on_synced(joined.generation_id, id, &shared.findings);
        state.live.insert(self.slot, joined.member_id);
        Some(())
    }

    /// Returns whether the coordinator has confirmed the member's generation.
    async fn heartbeat(&mut self) -> bool {
        let request = PROCESSORS.heartbeat_request(&self.membership);
        let response = self.client.call(&coordinator(), &request).await;
        response.is_some_and(|response| self.on_group_response(response.error_code))
    }

    /// Reacts to an error as Kafka's consumer does. Returns whether there was none.
    fn on_group_response(&mut self, code: i16) -> bool {
        if code == ResponseError::UnknownMemberId.code() {
            self.membership.member = text("");
        } else if code == ResponseError::FencedInstanceId.code() {
            self.give_up_slot();
        }
        if code != 0 && !is_retriable(code) {
            self.owned = None;
        }
        code == 0
    }

    /// Copies the next page of one of the member's partitions.
    async fn process(&mut self, is_active: bool, draining: Option<TopicPartition>) -> Option<()> {
        let owned = Vec::from_iter(self.owned.clone().filter(|owned| !owned.is_empty())?);
        let draining = owned.iter().copied().find(|(partition, _)| Some(*partition) == draining);
        let (partition, position) = draining.unwrap_or_else(|| self.client.rng.pick(&owned));
        let from = match position {
            Some(position) => position,
            None => self.client.stable_offset(PROCESSORS.name, partition).await?.max(0),
        };
        self.owned.as_mut()?.insert(partition, Some(from));
        let page = self.client.fetch(partition, from).await.filter(|page| page.next > from)?;
        let action = if is_active { self.sample_conduct() } else { PageAction::Commit };
        if action == PageAction::Leave {
            return self.leave().await;
        }
        if action == PageAction::Zombie {
            self.retire("zombie members");
            self.stall().await;
        }
        // After a failure, the next epoch ends the transaction, and the group knows the position.
        let mut session = self.session.take()?;
        self.owned.as_mut()?.insert(partition, None);
        self.client.has_unknown_attempt = false;
        let next = self.transact(&mut session, partition, from, &page, action).await?;
        self.owned.as_mut()?.insert(partition, Some(next));
        self.session = (!self.client.has_unknown_attempt).then_some(session);
        self.draining = (!is_active && next < page.end).then_some(partition);
        Some(())
    }

    fn sample_conduct(&mut self) -> PageAction {
        match self.client.rng.range(0, 24) {
            0 => PageAction::Leave,
            1 => PageAction::Vanish,
            2..=3 => PageAction::Zombie,
            4 => PageAction::StallBeforeCommit,
            5..=6 => PageAction::Abort,
            _ => PageAction::Commit,
        }
    }

    /// Writes the results of a page and its offset in a transaction. Returns the next position.
    async fn transact(
        &mut self,
        session: &mut Session,
        partition: TopicPartition,
        from: i64,
        page: &FetchedPage,
        action: PageAction,
    ) -> Option<i64> {
        let client = &mut self.client;
        let output = (RESULTS, 0);
        client.log(&format!("processes {from}..{} of {partition:?}", page.next));
        if !page.records.is_empty() {
            client.add_partitions(session, &[output]).await?;
            let results = Vec::from_iter(page.records.iter().map(|one| NewRecord::new(one.id, 0)));
            let request = client.transactional_request(session, output, &results);
            client.retry(&Target::Leader(output), &request).await?;
        }
        let code = client
            .send_offset(session, PROCESSORS.name, &self.membership, partition, page.next)
            .await?;
        if code != 0 {
            let is_zombie = action == PageAction::Zombie;
            client.shared.count("zombie transactions refused", is_zombie.into());
            return None;
        }
        match action {
            PageAction::Vanish => {
                self.retire("members that vanished");
                return None;
            }
            PageAction::Abort => {
                return client.end_transaction(session, false).await.map(|()| from);
            }
            PageAction::StallBeforeCommit => self.stall().await,
            PageAction::Commit | PageAction::Zombie | PageAction::Leave => {}
        }
        self.client.end_transaction(session, true).await?;
        self.client.shared.count("processed records", page.records.len());
        Some(page.next)
    }

    async fn stall(&mut self) {
        sleep(Duration::from_millis(self.client.rng.range(500, STALL_MS_MAX))).await;
    }

    async fn leave(&mut self) -> Option<()> {
        let member = MemberIdentity::default()
            .with_member_id(self.membership.member.clone())
            .with_group_instance_id(self.membership.instance.clone());
        let request =
            LeaveGroupRequest::default().with_group_id(PROCESSORS.id()).with_members(vec![member]);
        let response = self.client.attempt(&coordinator(), &request).await;
        self.retire(if response.is_some() { "members that left" } else { "members that vanished" });
        None
    }
}
