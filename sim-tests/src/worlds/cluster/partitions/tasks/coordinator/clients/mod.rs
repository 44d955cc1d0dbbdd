//! The generated clients, and what they share.
//!
//! In most turns a client takes the next step of its protocol, so that groups form and transactions
//! commit. In the others it restarts, falls silent, lies about itself or repeats an old request.

mod administrator;
mod classic;
mod consumer;
mod producer;
mod rolling;
mod share_fetches;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::select;
use serde::de::DeserializeOwned;
use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::log::Isolation;
use sprawl_core::broker::request::{LocalRequest, LogRead, Request, Response};
use sprawl_core::cluster::group::groups_topic;
use sprawl_core::cluster::metadata::{Change, Partition};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::{KafkaProducer, Offset, PartitionId, SubscriptionId, TopicName};
use sprawl_core::tasks::groups::{
    Committer, GroupAction, GroupReply, GroupRequest, OffsetsAction, OffsetsRequest,
};
use sprawl_core::tasks::transactions::{
    TransactionRequest, transactions_topic, transactions_topic_config,
};

pub(super) use administrator::administer;
pub(super) use classic::ClassicClient;
pub(super) use consumer::ConsumerClient;
pub(super) use producer::ProducerClient;
pub(super) use rolling::roll_group;
pub(super) use share_fetches::fetch_shares;

use super::calls::GroupId;
use super::rules::{
    ProducedRecords, committed_offset, forgets_idle_ids, owned_in, subscription_owning,
};
use super::{Cluster, CoordinatorPlan, Protocol, Recorder, RollingPlan, ShareFetchPlan};
use crate::plan::SimRng;

/// The topic that exists from the start, and one that the administrator may create later.
const FIRST_TOPIC: &str = "orders";
const LATE_TOPIC: &str = "refunds";
/// The highest committed offset. With so few, some commits repeat the stored one.
const OFFSET_MAX: u64 = 9;

/// The state that all clients of a run share.
pub(super) struct ClientContext {
    pub(super) cluster: Cluster,
    pub(super) plan: CoordinatorPlan,
    pub(super) recorder: Rc<RefCell<Recorder>>,
    pub(super) records: RefCell<ProducedRecords>,
    /// The time at which each deleted group was deleted.
    pub(super) deleted: RefCell<BTreeMap<GroupId, Duration>>,
    groups: Vec<SubscriptionId>,
    /// The identities that members have had, oldest first. Other clients borrow them.
    identities: RefCell<Vec<Committer>>,
    last_number: Cell<u64>,
}

impl ClientContext {
    /// Creates the topics and the groups.
    pub(super) async fn create(
        cluster: Cluster,
        plan: CoordinatorPlan,
        recorder: Rc<RefCell<Recorder>>,
    ) -> Self {
        // All names map to the first coordinator. The others would only cost time.
        let config = TopicConfig { partitions: 1, ..transactions_topic_config() };
        cluster.commit(Change::create_topic(groups_topic(), config.clone())).await;
        if !plan.producers.is_empty() {
            cluster.commit(Change::create_topic(transactions_topic(), config)).await;
        }
        let groups = (0..plan.groups()).map(|number| coordinated_name(&format!("g{number}")));
        let context = Self {
            groups: groups.collect(),
            cluster,
            plan,
            recorder,
            records: RefCell::default(),
            deleted: RefCell::default(),
            identities: RefCell::new(vec![outsider()]),
            last_number: Cell::new(0),
        };
        context.create_topic(FIRST_TOPIC, context.plan.partitions).await;
        context
    }

    /// Returns the partitions of the first topic, which has all records and offsets.
    pub(super) fn partitions(&self) -> Vec<Partition> {
        let view = self.cluster.view();
        let all = view.partitions.values().filter(|it| it.topic.as_str() == FIRST_TOPIC);
        all.map(|partition| Partition::clone(partition)).collect()
    }

    /// Calls a coordinator through any node. Returns `None` if no reply arrives.
    pub(super) async fn call<Reply: DeserializeOwned>(&self, request: Request) -> Option<Reply> {
        let Response::Command(response) = self.cluster.request(request).await else { return None };
        let CommandResponse::Task(reply) = *response else { return None };
        Some(reply.decode().expect("the reply suits the request"))
    }

    pub(super) async fn ask_group(&self, group: usize, action: GroupAction) -> Option<GroupReply> {
        let (group, created) = self.group_id(group)?;
        let request = GroupRequest { group, created, action };
        let reply: Option<GroupReply> =
            self.call(request.to_request(self.cluster.view().level)).await;
        self.cluster.log(|| format!("{}: {:?} gets {reply:?}", request.group, request.action));
        reply
    }

    pub(super) fn offsets(&self, action: OffsetsAction) -> GroupAction {
        GroupAction::Offsets(OffsetsRequest { view: self.cluster.view().version, action })
    }

    /// Returns the offsets that a committed reader gets, and the one at which it stops.
    pub(super) async fn read_committed(&self, id: PartitionId) -> Option<(Vec<Offset>, Offset)> {
        let mut offsets = Vec::new();
        let mut from = Offset(0);
        loop {
            let isolation = Isolation::ReadCommitted;
            let read = LogRead {
                from,
                created_since: None,
                isolation,
                bytes_max: 1 << 20,
                keeps_packs: false,
                accepts_follower: false,
            };
            let response = self.ask_leader(id, LocalRequest::Read(id, read)).await?;
            let Response::Fetched { records, next, .. } = response else { return None };
            for record in records {
                let messages = record.expand(id).expect("a leader returns only valid packs");
                offsets.extend(messages.iter().map(|message| message.header().offset));
            }
            if next <= from {
                self.records.borrow_mut().seen.extend(offsets.iter().map(|offset| (id, *offset)));
                return Some((offsets, next));
            }
            from = next;
        }
    }

    async fn ask_leader(&self, id: PartitionId, request: LocalRequest) -> Option<Response> {
        let leader = self.cluster.view().partitions.get(&id)?.led_by()?;
        let leads = |machine: &usize| {
            self.cluster.process(*machine).is_some_and(|(disk, _)| disk == leader)
        };
        let machine = (0..self.cluster.nodes()).find(leads)?;
        Some(self.cluster.request_at(machine, Request::Local(Box::new(request))).await)
    }

    async fn create_topic(&self, name: &str, partitions: u32) {
        let config = TopicConfig { partitions, ..TopicConfig::default() };
        self.cluster.commit(Change::create_topic(topic(name), config)).await;
        self.extend_groups().await;
    }

    /// Creates the groups that are missing, and gives them all topics.
    async fn extend_groups(&self) {
        for id in self.groups.iter().cloned() {
            let topics = vec![topic(FIRST_TOPIC), topic(LATE_TOPIC)];
            self.cluster.commit(Change::ExtendGroup { id, topics, at: self.cluster.wall() }).await;
        }
    }

    fn group_id(&self, group: usize) -> Option<GroupId> {
        let name = &self.groups[group];
        Some((name.clone(), self.cluster.view().subscriptions.get(name)?.created))
    }

    /// Waits for a client's next turn. Returns `false` once the faults have healed.
    async fn next_turn(&self, rng: &mut SimRng) -> bool {
        self.cluster.sleep(Duration::from_millis(rng.range(1, 2 * self.plan.pause_ms))).await;
        !self.cluster.is_healed()
    }

    /// Sleeps for a time that may be longer or shorter than a session, or until the faults heal.
    async fn fall_silent(&self, rng: &mut SimRng) {
        let silence = self.plan.session_timeout() * rng.range(7, 18) as u32 / 10;
        select(pin!(self.cluster.sleep(silence)), pin!(self.cluster.healed())).await;
    }

    fn next_number(&self) -> u64 {
        self.last_number.set(self.last_number.get() + 1);
        self.last_number.get()
    }

    /// Returns a new member id. Its order among the others is random.
    fn member_id(&self, rng: &mut SimRng) -> String {
        format!("m{}-{}", rng.range(0, 9), self.next_number())
    }

    fn announce(&self, identity: Committer) {
        let mut identities = self.identities.borrow_mut();
        if !identities.contains(&identity) {
            identities.push(identity);
        }
    }

    /// Returns an identity that a member has or had, sometimes with a wrong part.
    fn borrow_identity(&self, rng: &mut SimRng) -> Committer {
        let identities = self.identities.borrow();
        let mut identity = pick_recent(&identities, rng).unwrap_or_else(outsider);
        match rng.range(0, 9) {
            0 => identity.generation += 1,
            1 => identity.generation -= 1,
            2 => identity.instance = pick_recent(&identities, rng).and_then(|other| other.instance),
            3 => identity.member.clear(),
            4 => identity = outsider(),
            _ => {}
        }
        identity
    }

    /// Returns at least one partition of the first topic.
    fn some_partitions(&self, rng: &mut SimRng) -> Vec<Partition> {
        let mut partitions = rng.shuffled(self.partitions().into_iter());
        partitions.truncate(rng.pick(&[1, 1, 1, 3]));
        partitions
    }

    fn commit(
        &self,
        committer: Committer,
        producer: Option<KafkaProducer>,
        rng: &mut SimRng,
    ) -> GroupAction {
        let partitions = self.some_partitions(rng).into_iter();
        let offsets = partitions.map(|it| (it.id, committed_offset(rng.range(0, OFFSET_MAX))));
        self.offsets(OffsetsAction::Commit { committer, producer, offsets: offsets.collect() })
    }
}

/// Returns the identity of a client that is no member.
fn outsider() -> Committer {
    Committer { generation: -1, member: String::new(), instance: None }
}

fn topic(name: &str) -> TopicName {
    name.parse().expect("the topic name is valid")
}

fn some_topics(rng: &mut SimRng) -> BTreeSet<TopicName> {
    [FIRST_TOPIC, LATE_TOPIC].into_iter().filter(|_| rng.percent(85)).map(topic).collect()
}

/// Returns a name that maps to the first coordinator, as a group and as a transactional id.
fn coordinated_name(stem: &str) -> SubscriptionId {
    let mut names =
        (0..u32::MAX).flat_map(|suffix| format!("{stem}-{suffix}").parse::<SubscriptionId>());
    let first = names.find(|name| {
        GroupRequest::partition_of(name) == 0 && TransactionRequest::partition_of(name) == 0
    });
    first.expect("some name maps to each partition")
}

/// Picks an element, most likely one of the last.
fn pick_recent<T: Clone>(all: &[T], rng: &mut SimRng) -> Option<T> {
    let age = rng.log_range(1, all.len() as u64 + 1) as usize;
    all.get(all.len().saturating_sub(age)).cloned()
}
