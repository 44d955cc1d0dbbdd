//! The consumers of a share group. A poison record crashes each one that fetches it, before that
//! consumer has processed any record of the fetch.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join, join_all};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::{
    Delivered, LocalRequest, Request, Response, Routed, Settlement,
};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::subscription::{Delivery, StartFrom};
use sprawl_core::cluster::topic::dead_letters;
use sprawl_core::ids::{Epoch, Offset, PartitionId, Source, SubscriptionId, TopicName};
use sprawl_core::tasks::groups::redelivery_limit;

use super::{ClientContext, ShareFetchPlan, topic};
use crate::history::MessageAttributes;
use crate::plan::SimRng;
use crate::worlds::cluster::messaging::{build_request, fetch};

const TOPIC: &str = "jobs";
const PARTITIONS: u32 = 2;
/// The start of the payload of a poison record.
const POISON: &str = "poison";
const LOCK_DURATION: Duration = Duration::from_secs(1);
const DRAIN_LIMIT: Duration = Duration::from_secs(120);
const DRAIN_PAUSE: Duration = Duration::from_millis(50);

/// A share group, and the fate of its records. Each is known by its payload.
struct ShareGroup<'a> {
    context: &'a ClientContext,
    max_deliver: u32,
    published: RefCell<BTreeSet<String>>,
    processed: RefCell<BTreeSet<String>>,
    /// The time at which the acceptance of each record was first confirmed.
    accepted: RefCell<BTreeMap<(PartitionId, Offset), Duration>>,
    /// The healthy records whose last attempt was in a fetch with a poison record.
    bystanders: RefCell<BTreeSet<String>>,
}

/// Publishes and consumes records, and checks what has become of each after the faults.
pub(crate) async fn fetch_shares(context: &ClientContext, plan: ShareFetchPlan) {
    context.create_topic(TOPIC, PARTITIONS).await;
    context.create_topic(dead_letter_topic().as_str(), 1).await;
    let max_deliver = plan.max_deliver;
    let subscribe = Change::Subscribe {
        id: subscription(),
        topics: vec![topic(TOPIC).into()],
        from: StartFrom::Earliest,
        delivery: Box::new(Delivery {
            ack_wait: LOCK_DURATION,
            max_deliver,
            ..Delivery::default()
        }),
        at: context.cluster.wall(),
        group: None,
        creatable: None,
    };
    context.cluster.commit(subscribe).await;
    let group = ShareGroup {
        context,
        max_deliver,
        published: RefCell::default(),
        processed: RefCell::default(),
        accepted: RefCell::default(),
        bystanders: RefCell::default(),
    };
    join(group.publish(), join_all((0..plan.consumers).map(|_| group.consume()))).await;
    for record in group.drain().await {
        if record.starts_with(POISON) {
            context.cluster.count("poison record dead-lettered");
        } else if group.bystanders.borrow().contains(&record) {
            let problem =
                format!("{record} is a dead letter because of another record of its fetch");
            context.cluster.violated("PoisonRecordFailsAlone", problem);
        }
    }
}

impl ShareGroup<'_> {
    async fn publish(&self) {
        let mut rng = self.context.cluster.rng();
        while self.context.next_turn(&mut rng).await {
            if rng.percent(85) {
                continue;
            }
            let mut ids = Vec::new();
            for _ in 0..rng.range(2, 6) {
                let kind = if rng.percent(12) { POISON } else { "job" };
                ids.push(format!("{kind}-{}", self.context.next_number()));
            }
            let attributes = MessageAttributes::default();
            let items =
                ids.iter().map(|id| build_request(Source(1), id, &topic(TOPIC), &attributes));
            let request = Request::PublishBatch(items.collect(), Routed::default());
            let Response::Batch(outcomes) = self.context.cluster.request(request).await else {
                continue;
            };
            for (id, outcome) in ids.into_iter().zip(outcomes) {
                if matches!(outcome, Response::Published { .. }) {
                    self.published.borrow_mut().insert(id);
                }
            }
        }
    }

    async fn consume(&self) {
        let mut rng = self.context.cluster.rng();
        while self.context.next_turn(&mut rng).await {
            self.poll(&mut rng).await;
        }
    }

    /// Consumes until every record is processed or a dead letter. Returns the dead letters.
    async fn drain(&self) -> BTreeSet<String> {
        let cluster = &self.context.cluster;
        let mut rng = cluster.rng();
        let deadline = cluster.now() + DRAIN_LIMIT;
        let mut dead = BTreeSet::new();
        let mut from = Offset(0);
        loop {
            self.poll(&mut rng).await;
            let read = fetch(&dead_letter_topic(), 0, from, 100, Duration::ZERO);
            if let Response::Fetched { records, next, .. } = cluster.request(read).await {
                dead.extend(records.iter().map(payload_of));
                from = next;
            }
            let unprocessed = &*self.published.borrow() - &*self.processed.borrow();
            let Some(missing) = unprocessed.iter().find(|id| !dead.contains(*id)) else {
                return dead;
            };
            if cluster.now() >= deadline {
                let problem = format!("a share group has not processed or dead-lettered {missing}");
                cluster.violated("AtLeastOnce", problem);
                return dead;
            }
            cluster.sleep(DRAIN_PAUSE).await;
        }
    }

    async fn poll(&self, rng: &mut SimRng) {
        let fetched = self.acquire(rng).await;
        let payloads = Vec::from_iter(fetched.iter().map(|one| payload_of(&one.record)));
        if !payloads.iter().any(|payload| payload.starts_with(POISON)) {
            self.processed.borrow_mut().extend(payloads);
            return self.accept(&fetched).await;
        }
        for (one, payload) in fetched.iter().zip(payloads) {
            if one.token.attempt_number() >= self.max_deliver && !payload.starts_with(POISON) {
                self.bystanders.borrow_mut().insert(payload);
            }
        }
        // The node nacks the records of a connection that closes. Otherwise their locks expire.
        if rng.percent(80) {
            self.settle(&fetched, Settlement::Nack { delay: None, dead_letter: false }).await;
        }
    }

    /// Builds one fetch from all partitions, as the Kafka front end does.
    async fn acquire(&self, rng: &mut SimRng) -> Vec<Delivered> {
        let view = self.context.cluster.view();
        let partitions = view.partitions.values().filter(|it| it.topic.as_str() == TOPIC);
        let mut fetched = Vec::new();
        for id in rng.shuffled(partitions.map(|it| it.id)) {
            let request = LocalRequest::Acquire(id, subscription(), rng.pick(&[2, 20]));
            let sent = self.context.cluster.now();
            let epoch = self.leader_epoch(id);
            let Some(Response::Pulled(mut leased)) = self.context.ask_leader(id, request).await
            else {
                continue;
            };
            // A deposed leader does not know what its successor has confirmed.
            if self.leader_epoch(id) == epoch {
                self.check_unaccepted(&leased, sent);
            }
            leased.sort_by_key(|one| one.token.offset);
            let attempts = Vec::from_iter(leased.iter().map(|one| one.token.attempt_number()));
            let limit = redelivery_limit(&attempts, self.max_deliver, fetched.is_empty());
            let surplus = leased.split_off(limit.unwrap_or(attempts.len()));
            self.settle(&surplus, Settlement::Release).await;
            fetched.extend(leased);
            if limit.is_some() {
                break;
            }
        }
        fetched
    }

    fn leader_epoch(&self, id: PartitionId) -> Option<Epoch> {
        self.context.cluster.view().partitions.get(&id).map(|partition| partition.epoch)
    }

    /// Checks SettledRecordStaysAway for the records of a fetch that was sent at `sent`.
    fn check_unaccepted(&self, records: &[Delivered], sent: Duration) {
        for Delivered { token, record, .. } in records {
            let accepted = self.accepted.borrow().get(&(token.partition, token.offset)).copied();
            if accepted.is_some_and(|at| at < sent) {
                let problem = format!("{} was accepted, but came again", payload_of(record));
                self.context.cluster.violated("SettledRecordStaysAway", problem);
            }
        }
    }

    /// Accepts records at the leader of each partition, as the Kafka front end does.
    async fn accept(&self, records: &[Delivered]) {
        let cluster = &self.context.cluster;
        for run in records.chunk_by(|one, next| one.token.partition == next.token.partition) {
            let id = run[0].token.partition;
            let settlements = run.iter().map(|one| (one.token, Settlement::Ack)).collect();
            let request = LocalRequest::Settle(id, subscription(), settlements);
            cluster.log(|| format!("share group: {request:?}"));
            let response = self.context.ask_leader(id, request).await;
            let Some(Response::Settled { expired, .. }) = response else { continue };
            let mut accepted = self.accepted.borrow_mut();
            for one in run.iter().filter(|one| !expired.contains(&one.token)) {
                accepted.entry((id, one.token.offset)).or_insert(cluster.now());
            }
        }
    }

    async fn settle(&self, records: &[Delivered], settlement: Settlement) {
        if records.is_empty() {
            return;
        }
        let tokens = records.iter().map(|one| one.token).collect();
        let request = Request::Settle { subscription: subscription(), tokens, settlement };
        self.context.cluster.log(|| format!("share group: {request:?}"));
        self.context.cluster.request(request).await;
    }
}

fn subscription() -> SubscriptionId {
    "workers".parse().expect("the subscription name is valid")
}

fn dead_letter_topic() -> TopicName {
    dead_letters(&topic(TOPIC)).expect("the topic name is short")
}

fn payload_of(record: &Record) -> String {
    let Ok(Some(message)) = record.message() else { panic!("a record is not a message") };
    String::from_utf8_lossy(message.payload_bytes()).into_owned()
}
