//! The sessions world: the MQTT session task, with the cursors and the catch-up of its connections.
//!
//! A `device` plays both a client and the front end of its node. It draws one call at a time, and
//! compares each reply with a model of its session: `lifetime`, `subscriptions` and `inbox`. The
//! `ledger` knows every message and its place in the log, and `nodes` receives the notices.

mod connection;
mod device;
mod grants;
mod inbox;
mod ledger;
mod lifetime;
mod nodes;
mod probes;
mod retained;
mod subscriptions;
mod traffic;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::bail;
use futures_util::future::{join, join_all, join3};
use serde::{Deserialize, Serialize};
use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::request::Response;
use sprawl_core::cluster::metadata::Change;
use sprawl_core::tasks::mqtt::{
    SessionReply, SessionRequest, sessions_topic, sessions_topic_config,
};

use super::{Cluster, Workload};
use crate::invariants::mqtt::ConnectionHistory;
use crate::plan::{ShrinkableParts, SimRng};
use device::Device;
use ledger::Ledger;
use nodes::Nodes;
use retained::RetainedReader;

/// The partition of all sessions, so that they share its indexes, marks and outbox.
const PARTITION: u32 = 0;
/// The pause before a request is repeated, or a condition is checked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The longest wait for anything in a healed cluster.
const WAIT_LIMIT: Duration = Duration::from_secs(40);
/// The most by which cluster time may differ from true time.
const CLOCK_ERROR: Duration = Duration::from_millis(250);

/// The clients of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SessionsPlan {
    devices: Vec<DevicePlan>,
    /// The number of partitions of each Sprawl topic that holds MQTT messages.
    topics: Vec<u32>,
    /// The mean pause between two messages that bypass the session task.
    publish_pause_ms: u64,
    /// The number of messages at the start, which take the offsets to the end of a row of marks.
    burst: u64,
    /// The time until which nodes connect as below feature level 9, and so get queues.
    queues_until_ms: u64,
    /// The shares of the messages that have a delay, and an expiry interval.
    delayed_percent: u64,
    expiring_percent: u64,
    /// Whether the task of the retained messages runs.
    retains: bool,
    /// Whether retention overtakes the sessions.
    trims: bool,
    /// The time at which the owner of the wills gets its grant. Without it, they have no owner.
    will_grant_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DevicePlan {
    /// The mean pause between two actions.
    pause_ms: u64,
    /// The share of the actions that end the connection.
    leave_percent: u64,
    /// The share of the connections that ask for a clean start or a short expiry interval.
    transient_percent: u64,
    /// The share of the updates that change subscriptions.
    subscribe_percent: u64,
}

impl Workload for SessionsPlan {
    const MARKS: &'static [&'static str] = &["session-taken-over", "will-published"];
    const EVENTS: &'static [&'static str] = &[
        "backlog delivery",
        "backlog delivery with QoS 0",
        "barrier waited",
        "delayed delivery",
        "queue converted to cursors",
        "queued delivery",
        "repeated delivery",
        "repeated PUBREL",
        "retained message read",
        "retention overtook a backlog",
        "session expired",
        "session resumed",
        "takeover waited",
        "will cancelled",
    ];
    const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[("/tasks/workload/sessions/devices", 1), ("/tasks/workload/sessions/topics", 1)],
        options: &["/tasks/workload/sessions/will_grant_ms"],
        numbers: &[
            ("/tasks/workload/sessions/burst", 0),
            ("/tasks/workload/sessions/queues_until_ms", 0),
            ("/tasks/workload/sessions/delayed_percent", 0),
            ("/tasks/workload/sessions/expiring_percent", 0),
        ],
        magnitudes: &[],
        pauses: &[
            "/tasks/workload/sessions/publish_pause_ms",
            "/tasks/workload/sessions/devices/*/pause_ms",
        ],
    };

    fn sample(rng: &mut SimRng) -> Self {
        let upgrade_ms = rng.range(1_000, 9_000);
        Self {
            devices: (0..rng.pick(&[1, 2, 2, 3])).map(|_| DevicePlan::sample(rng)).collect(),
            topics: rng.pick::<&[u32]>(&[&[1], &[1], &[2], &[1, 1]]).to_vec(),
            publish_pause_ms: rng.log_range(100, 500),
            burst: if rng.percent(5) { rng.range(235, 255) } else { 0 },
            queues_until_ms: rng.pick(&[0, 0, 0, upgrade_ms, u32::MAX.into()]),
            delayed_percent: rng.pick(&[0, 10, 40]),
            expiring_percent: rng.pick(&[0, 10, 40]),
            retains: rng.percent(25),
            trims: rng.percent(15),
            will_grant_ms: rng.percent(25).then(|| rng.pick(&[0, 3_000, 7_000])),
        }
    }

    fn validate(&self) -> anyhow::Result<()> {
        if self.topics.is_empty() || self.topics.contains(&0) {
            bail!("topics must list at least one topic, each with a partition");
        }
        if self.publish_pause_ms == 0 || self.devices.iter().any(|device| device.pause_ms == 0) {
            bail!("publish_pause_ms and pause_ms must be at least 1");
        }
        Ok(())
    }

    async fn run(self, cluster: Cluster) {
        let run = Run::start(self, cluster).await;
        let mut devices: Vec<Device<'_>> =
            (0..run.plan.devices.len()).map(|number| Device::new(&run, number)).collect();
        let mut reader = RetainedReader::new(&run);
        let clients = join_all(devices.iter_mut().map(Device::act_until_healed));
        join3(clients, run.publish_until_healed(), reader.act_until_healed()).await;

        run.wait_until("MqttAtLeastOnce", || run.ledger.borrow().missing()).await;
        join(join_all(devices.iter_mut().map(Device::finish)), reader.finish()).await;
        run.wait_until("WillIsPublished", || run.connections.borrow().missing_will()).await;
        run.wait_until("ReplacedConnectionCloses", || run.unnoticed_takeover()).await;
        let since = run.cluster.now();
        while let Some(problem) = run.leftover().await
            && run.keep_waiting(since, "SessionMatchesModel", problem).await
        {}
    }
}

impl DevicePlan {
    fn sample(rng: &mut SimRng) -> Self {
        Self {
            pause_ms: rng.log_range(60, 400),
            leave_percent: rng.pick(&[8, 15, 30]),
            transient_percent: rng.pick(&[0, 0, 20, 70]),
            subscribe_percent: rng.pick(&[5, 20, 60]),
        }
    }
}

/// The outcome of a request to which the task did not reply.
enum Failure {
    /// It had no effect.
    Rejected,
    /// It may have taken effect, or still do so.
    Unknown,
}

/// The state that the clients of a run share.
struct Run {
    plan: SessionsPlan,
    cluster: Cluster,
    ledger: RefCell<Ledger>,
    nodes: RefCell<Nodes>,
    connections: RefCell<ConnectionHistory>,
    healed_at: Cell<Option<Duration>>,
    /// The time from which every task knows of the grant for the wills.
    grant_known_at: Cell<Option<Duration>>,
}

impl Run {
    async fn start(plan: SessionsPlan, cluster: Cluster) -> Rc<Self> {
        let ledger = Ledger::new(traffic::create_topics(&plan, &cluster).await);
        let mut config = sessions_topic_config();
        if !plan.retains {
            // Idle partitions only cost time.
            config.partitions = PARTITION + 1;
        }
        cluster.commit(Change::create_topic(sessions_topic(), config)).await;
        let ends = ledger.ends();
        let run = Rc::new(Self {
            plan,
            cluster,
            ledger: RefCell::new(ledger),
            nodes: RefCell::default(),
            connections: RefCell::default(),
            healed_at: Cell::new(None),
            grant_known_at: Cell::new(None),
        });
        if run.plan.will_grant_ms.is_some() {
            run.cluster.spawn(run.clone().grant_wills());
        }
        for end in ends {
            run.cluster.spawn(run.clone().follow_log(end));
        }
        run.cluster.spawn(run.clone().follow_nodes());
        run
    }

    /// Sends a request once.
    async fn try_call(&self, request: &SessionRequest) -> Result<SessionReply, Failure> {
        self.cluster.log(|| format!("sends {request:?}"));
        let response = self.cluster.request(request.to_request(self.cluster.view().level)).await;
        let Some(reply) = reply_in(&response) else {
            self.cluster.log(|| format!("gets {response:?}"));
            let is_rejected = matches!(response, Response::Refused(_));
            return Err(if is_rejected { Failure::Rejected } else { Failure::Unknown });
        };
        self.cluster.log(|| format!("gets {reply:?}"));
        Ok(reply)
    }

    /// Repeats a request until the task replies.
    async fn call(&self, request: &SessionRequest) -> SessionReply {
        loop {
            match self.try_call(request).await {
                Ok(reply) => return reply,
                Err(_) => self.cluster.sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Repeats a request only while it is rejected. Returns `None` after an unknown outcome.
    async fn call_at_most_once(&self, request: &SessionRequest) -> Option<SessionReply> {
        loop {
            match self.try_call(request).await {
                Ok(reply) => return Some(reply),
                Err(Failure::Unknown) => return None,
                Err(Failure::Rejected) => self.cluster.sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Pauses a wait that began at `since`. Returns `false`, with a violation, if it is too long.
    async fn keep_waiting(
        &self,
        since: Duration,
        invariant: &'static str,
        problem: String,
    ) -> bool {
        if self.healed_at.get().is_some_and(|at| at.max(since) + WAIT_LIMIT < self.cluster.now()) {
            self.cluster.violated(invariant, format!("after {WAIT_LIMIT:?}, {problem}"));
            return false;
        }
        self.cluster.sleep(RETRY_PAUSE).await;
        true
    }

    async fn wait_until(&self, invariant: &'static str, problem: impl Fn() -> Option<String>) {
        let since = self.cluster.now();
        while let Some(problem) = problem()
            && self.keep_waiting(since, invariant, problem).await
        {}
    }

    /// Sleeps for a random time with this mean, but not beyond the end of the faults.
    async fn pause(&self, mean_ms: u64, rng: &mut SimRng) {
        let pause = Duration::from_millis(rng.range(1, 2 * mean_ms));
        let sleep = std::pin::pin!(self.cluster.sleep(pause));
        let healed = std::pin::pin!(self.cluster.healed());
        futures_util::future::select(sleep, healed).await;
    }

    /// Describes a row or a count that is wrong now that all sessions have ended.
    async fn leftover(&self) -> Option<String> {
        let reply = self.call(&SessionRequest::Statistics(PARTITION)).await;
        let SessionReply::Statistics(found) = reply else { panic!("unexpected reply: {reply:?}") };
        let table = self.cluster.table(&sessions_topic(), PARTITION).await.unwrap_or_default();
        // The rows of sessions, of their parts and of a fan-out, in the task's own section.
        let rows =
            table.iter().filter(|(key, _)| matches!(key[..], [b't', b'c' | b'd' | b'f', ..]));
        let ledger = self.ledger.borrow();
        let counters = found.counters;
        let lost_max = if self.plan.trims { u64::MAX } else { 0 };
        let expired_max = if self.plan.expiring_percent > 0 { u64::MAX } else { 0 };
        let abandoned_max = if self.plan.may_abandon_wills() { u64::MAX } else { 0 };
        let discarded = ledger.confirmed_discards..=ledger.attempted_discards;
        let counts = [
            ("sessions", found.sessions, 0..=0),
            ("connections", found.connected, 0..=0),
            ("rows of sessions", rows.count() as u64, 0..=0),
            ("published wills", counters.wills, ledger.stored_wills..=ledger.stored_wills),
            ("dropped messages", counters.queue_dropped, 0..=0),
            ("abandoned messages", counters.abandoned, 0..=abandoned_max),
            ("lost messages", counters.lost, 0..=lost_max),
            ("expired messages", counters.expired, 0..=expired_max),
            ("undeliverable messages", counters.undeliverable, discarded),
        ];
        let (name, count, range) =
            counts.iter().find(|(_, count, range)| !range.contains(count))?;
        Some(format!("the task counts {count} {name}, not {} to {}", range.start(), range.end()))
    }
}

fn reply_in(response: &Response) -> Option<SessionReply> {
    let Response::Command(command) = response else { return None };
    let CommandResponse::Task(reply) = &**command else { return None };
    Some(reply.decode::<SessionReply>().expect("the task's reply decodes"))
}
