//! The workload of `--groups` plans, which runs beside the ordinary one.
//!
//! Its clients go on for a few seconds after healing, so that every run exercises every feature.

mod aimed_faults;
mod appending;
mod client;
mod compacted;
mod consuming;
mod membership;
mod offsets;
mod publishing;
mod restored;
mod settling;
mod setup;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_core::cluster::metadata::Partition;
use sprawl_core::ids::{MemberId, TopicName};

use client::Client;
pub(super) use publishing::{new_message, publish_request};

use super::endpoints::Endpoints;
use super::groups_plan::GroupsPlan;
use super::observer::ClusterObserver;
use crate::invariants::Findings;
use crate::invariants::groups::{GroupChecks, KeyOrder};
use crate::plan::SimRng;

/// RNG stream of the first client; the others follow.
const FIRST_STREAM: u64 = 50_000;

/// A group or a plain subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Consumer {
    name: &'static str,
    is_group: bool,
    order: KeyOrder,
}

/// The group whose key order is checked.
const ORDERED: Consumer = Consumer { name: "ordered", is_group: true, order: KeyOrder::Full };
/// The group whose offsets are committed and reset.
const SEEKING: Consumer = Consumer { name: "seeking", is_group: true, order: KeyOrder::None };
const PLAIN: Consumer = Consumer { name: "plain", is_group: false, order: KeyOrder::AcrossMoves };
/// The subscription to the compacted topic.
const TAILING: Consumer = Consumer { name: "tailing", is_group: false, order: KeyOrder::None };

/// The events that clients count. Each must occur in a sweep.
const EVENTS: [&str; 20] = [
    "joins",
    "static joins",
    "leaves",
    "zombies",
    "members expired",
    "deliveries",
    "pipelined deliveries",
    "nacks",
    "stale acks refused",
    "commits",
    "stale commits refused",
    "resets",
    "keyed messages",
    "duplicates",
    "resizes",
    "batches",
    "large batches",
    "batches refused",
    "messages compacted",
    "aimed faults",
];

/// The phases of the workload, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// Clients publish, resize and misbehave.
    #[default]
    Active,
    /// Producers finish their last request, and consumers acknowledge everything.
    Draining,
    Finished,
}

/// The clients of a run. Clones share the state.
#[derive(Clone)]
pub(super) struct GroupWorkload {
    plan: Arc<GroupsPlan>,
    endpoints: Endpoints,
    findings: Findings,
    observer: ClusterObserver,
    checks: GroupChecks,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    stage: Stage,
    /// Whether all topics, groups and subscriptions exist.
    is_set_up: bool,
    /// The running producers, by their client number.
    producers: BTreeMap<u64, &'static str>,
    /// The group and member id of each client that has joined, and intends to stay.
    members: BTreeMap<u64, (Consumer, MemberId)>,
    counts: BTreeMap<&'static str, u64>,
}

impl GroupWorkload {
    pub(super) fn new(
        plan: &GroupsPlan,
        endpoints: Endpoints,
        findings: Findings,
        observer: ClusterObserver,
    ) -> Self {
        let plan = Arc::new(plan.clone());
        let checks = observer.enable_group_checks();
        let counts = EVENTS.map(|event| (event, 0)).into();
        let progress = Arc::new(Mutex::new(Progress { counts, ..Progress::default() }));
        Self { plan, endpoints, findings, observer, checks, progress }
    }

    /// Starts all clients.
    pub(super) fn start(&self, seed: u64) {
        let mut streams = FIRST_STREAM..;
        let mut client = || {
            let number = streams.next().expect("the range has no end");
            Client { shared: self.clone(), number, rng: SimRng::new(seed, number) }
        };
        tokio::spawn(client().set_up());
        self.spawn_producer("the resizer", client(), Client::resize);
        self.spawn_producer("the offset client", client(), Client::move_offsets);
        self.spawn_producer("the table writer", client(), Client::write_table);
        tokio::spawn(client().tail_table());
        for index in 0..self.plan.publishers {
            self.spawn_producer("a publisher", client(), |one| one.publish(index % 2 == 1));
        }
        for index in 0..self.plan.appenders {
            self.spawn_producer("an appender", client(), |one| one.append(index != 2));
        }
        let GroupsPlan { members, committers, plain, .. } = &*self.plan;
        for (consumer, plans) in [(ORDERED, members), (SEEKING, committers), (PLAIN, plain)] {
            for plan in plans {
                tokio::spawn(client().consume(consumer, plan.clone()));
            }
        }
    }

    /// Runs a client that must end once the workload drains.
    fn spawn_producer<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        client: Client,
        run: impl FnOnce(Client) -> F,
    ) {
        let shared = self.clone();
        let number = client.number;
        self.progress().producers.insert(number, name);
        let running = run(client);
        tokio::spawn(async move {
            running.await;
            shared.progress().producers.remove(&number);
        });
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn enter(&self, stage: Stage) {
        self.observer.log_world(&format!("the groups workload is {stage:?}"));
        self.progress().stage = stage;
    }

    pub(super) fn is_set_up(&self) -> bool {
        self.progress().is_set_up
    }

    fn count(&self, event: &'static str, times: usize) {
        *self.progress().counts.get_mut(event).expect("the event is listed") += times as u64;
    }

    /// Returns the partitions of a topic in the newest view, by number.
    fn partitions(&self, topic: &str) -> Vec<Arc<Partition>> {
        let view = self.observer.newest_view();
        let topic = name(topic);
        (0..).map_while(|number| view.partition_number(&topic, number).cloned()).collect()
    }

    /// Returns how often each event occurred.
    pub(super) fn counts(&self) -> Vec<(&'static str, u64)> {
        let history = self.checks.lock();
        let observed = [
            ("rebalances", history.fences.values().map(|one| one.generation().0).sum()),
            ("cursor epochs", history.fences.values().map(|one| one.cursor_epochs()).sum()),
            ("moves", history.keyed.finished_moves),
            ("task failovers", history.tasks.reloads()),
        ];
        self.progress().counts.clone().into_iter().chain(observed).collect()
    }
}

fn name(topic: &str) -> TopicName {
    topic.parse().expect("the topic name is valid")
}
