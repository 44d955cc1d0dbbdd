//! A switchover or a failback that is requested once. It meets a fault at one of its steps, and may
//! meet administration at another. A switchover without faults meets changes of the source.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use serde_json::{Value, json};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{SettingScope, WriteMode};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use tokio::time::{Instant, sleep, timeout};

use super::client::{BACKOFF_MS, Client, RESPONSE_TIMEOUT};
use super::events::MirrorEvent;
use super::faults::{CUT_MS_MAX, DOWN_MS_MAX};
use super::link::{FAR, NEAR};
use super::plan::{Administration, Fault, Interruption, Step};
use super::{MirrorWorld, POLL_INTERVAL, STEP_LIMIT, TOPICS, topic_name};
use crate::client::HttpClient;
use crate::invariants::mirrors::Side;
use crate::invariants::wording;
use crate::worlds::cluster::machine::{Machine, MachineState, ip};
use crate::worlds::cluster::secure_process::HTTP_PORT;
use crate::worlds::cluster::steps::{await_change, await_true, is_reached};

/// The longest wait for a step.
const STEP_WAIT: Duration = Duration::from_secs(20);
/// The time for which a node appends to its logs alone before it is killed.
const DIVERGENCE_TIME: Duration = Duration::from_secs(1);
/// The time for which one side must stay writable, so that delayed requests arrive.
const STABLE_TIME: Duration = Duration::from_secs(12);
/// The longest time from the start of a step to a change of the source: a few round trips.
const CHANGE_DELAY_MS_MAX: u64 = 500;
/// The topics that an administrator creates during a switchover, and during a failback.
const LATE_TOPIC: &str = "orders.late";
const LATER_TOPIC: &str = "orders.later";

/// A switchover or a failback.
struct Operation {
    /// The cluster that takes the request: the target for a switchover, the source for a failback.
    side: Side,
    path: &'static str,
    body: Value,
}

impl MirrorWorld {
    /// Returns the number of clusters in which a topic is writable.
    fn writable_sides(&self, topic: &str) -> usize {
        let is_writable = |side: &Side| self.write_mode(*side, topic) == Some(WriteMode::Writable);
        [Side::Source, Side::Target].into_iter().filter(is_writable).count()
    }

    fn write_mode(&self, side: Side, topic: &str) -> Option<WriteMode> {
        let view = self.cluster(side).observer.newest_view();
        let name = topic_name(topic);
        view.topics.contains_key(&name).then(|| view.settings.write_mode(&name))
    }

    fn has_setting(&self, side: Side, prefix: &str) -> bool {
        let view = self.cluster(side).observer.newest_view();
        view.settings.with_prefix(&SettingScope::Cluster, prefix).next().is_some()
    }

    /// Waits until an operation has reached a step. Does not return if it ends before that.
    async fn await_step(&self, operation: &Operation, step: Step) {
        match operation.side {
            Side::Target => self.await_switchover_step(step).await,
            Side::Source => self.await_failback_step(step).await,
        }
    }

    async fn await_switchover_step(&self, step: Step) {
        let attempt = || {
            let view = self.target.observer.newest_view();
            let all = view.settings.with_prefix(&SettingScope::Cluster, "mirrors.promotion.");
            all.map(|(_, value)| value.clone()).collect::<Vec<_>>()
        };
        if step == Step::Request {
            return;
        }
        await_change(attempt).await;
        match step {
            Step::Request | Step::Record => {}
            Step::Copy => await_true(|| self.writable_sides(TOPICS[0]) == 0).await,
            Step::Decision => await_change(attempt).await,
            Step::Handover => {
                await_change(attempt).await;
                await_true(|| self.writable_sides(TOPICS[0]) > 0).await;
            }
        }
    }

    async fn await_failback_step(&self, step: Step) {
        let follows = || self.has_setting(Side::Source, "mirrors.definition.");
        let keeps = |topic| self.write_mode(Side::Source, &format!("{topic}.diverged")).is_some();
        let is_handed_over =
            |topic| self.write_mode(Side::Source, topic) != Some(WriteMode::ReadOnly);
        await_true(|| match step {
            Step::Request => true,
            Step::Record => self.has_setting(Side::Source, "mirrors.failback."),
            Step::Copy => TOPICS.into_iter().any(keeps) || follows(),
            Step::Decision => follows(),
            Step::Handover => follows() && TOPICS.into_iter().any(is_handed_over),
        })
        .await;
    }
}

impl Client {
    pub(super) async fn interrupt_switchover(&mut self, plan: Interruption) {
        while self.world.partitions(Side::Target).is_empty() {
            self.pause(BACKOFF_MS).await;
        }
        self.world.state().history.is_promotion_requested = true;
        let body = json!({"timeout": format!("{}s", plan.timeout_s)});
        let operation = Operation { side: Side::Target, path: "/mirrors/dr/promote", body };
        self.interrupt(&operation, plan).await;
    }

    /// Promotes the mirror, and makes each of the plan's changes of the source at its step.
    pub(super) async fn promote_beside_changes(&mut self) {
        let world = self.world.clone();
        let operation =
            &Operation { side: Side::Target, path: "/mirrors/dr/promote", body: Value::Null };
        let promoted = self.promote().shared();
        let mut changes = Vec::new();
        for (step, change) in world.plan.source_changes.clone() {
            let mut admin = world.client();
            let ended = promoted.clone();
            changes.push(async move {
                if is_reached(admin.world.await_step(operation, step), ended).await {
                    let delay_ms = admin.rng.log_range(1, CHANGE_DELAY_MS_MAX) - 1;
                    sleep(Duration::from_millis(delay_ms)).await;
                    admin.world.count(MirrorEvent::Administration, 1);
                    admin.administer(operation, change).await;
                }
            });
        }
        tokio::join!(promoted, join_all(changes));
    }

    /// Returns whether the former source has accepted the failback.
    pub(super) async fn interrupt_failback(&mut self, body: Value, plan: Interruption) -> bool {
        let operation = Operation { side: Side::Source, path: "/mirrors/dr/failback", body };
        self.interrupt(&operation, plan).await;
        self.world.has_setting(Side::Source, "mirrors.")
    }

    /// Checks OneSideWritable. The faults must have healed.
    pub(super) async fn check_one_side_writable(&mut self) {
        let world = self.world.clone();
        let settled = async {
            let mut since = Instant::now();
            while since.elapsed() < STABLE_TIME {
                sleep(POLL_INTERVAL).await;
                let result = self.http("/mirrors/dr", None, 3 * RESPONSE_TIMEOUT).await;
                let has_stage = result.ok().is_some_and(|mirror| !mirror["stage"].is_null());
                let sides = TOPICS.map(|topic| world.writable_sides(topic));
                if sides.contains(&2) || world.writable_sides(LATE_TOPIC) == 2 {
                    let detail = "both clusters are writable after a planned switchover".to_owned();
                    return world.findings.violated("OneSideWritable", detail);
                }
                if has_stage || sides.contains(&0) {
                    since = Instant::now();
                }
            }
        };
        if timeout(STEP_LIMIT, settled).await.is_err() {
            let sides = TOPICS.map(|it| format!("'{it}' is in {}", world.writable_sides(it)));
            let detail = format!(
                "each topic must be writable in exactly one cluster, but {}; {}",
                wording::list(sides),
                world.describe_delay()
            );
            world.findings.violated("OneSideWritable", detail);
        }
    }

    /// Sends a request once. If it ends before the planned steps, the fault and the administration
    /// follow it.
    async fn interrupt(&mut self, operation: &Operation, plan: Interruption) {
        let world = self.world.clone();
        let up = world.cluster(operation.side).endpoints.up();
        let Some(asked) = self.rng.shuffled(up.into_iter()).pop() else { return };
        let mut http = HttpClient::of(format!("{}:{HTTP_PORT}", ip(asked.number)));
        let path = operation.path;
        let body = operation.body.clone();
        let request = tokio::spawn(async move { drop(http.post(path, &body, STEP_LIMIT).await) });
        let ended = timeout(STEP_WAIT, request).map(drop).shared();
        let fault = async {
            if is_reached(world.await_step(operation, plan.step), ended.clone()).await {
                let is_late = matches!(plan.step, Step::Decision | Step::Handover);
                world.count(
                    if is_late { MirrorEvent::LateFault } else { MirrorEvent::EarlyFault },
                    1,
                );
            }
            sleep(Duration::from_millis(plan.delay_ms)).await;
            self.strike(operation, &asked, plan).await;
        };
        let beside = async {
            let Some((step, administration)) = plan.administration else { return };
            if is_reached(world.await_step(operation, step), ended.clone()).await {
                world.count(MirrorEvent::Administration, 1);
            }
            world.client().administer(operation, administration).await;
        };
        tokio::join!(fault, beside);
    }

    async fn strike(&mut self, operation: &Operation, asked: &Machine, plan: Interruption) {
        let world = self.world.clone();
        let down = Duration::from_millis(match plan.fault {
            Fault::Node => plan.down_ms,
            Fault::Link => plan.down_ms.min(CUT_MS_MAX),
            Fault::Cluster => plan.down_ms.min(DOWN_MS_MAX),
        });
        let mut up = [world.source.endpoints.up(), world.target.endpoints.up()].concat();
        up.retain(|one| !plan.kills_asked || one.number == asked.number);
        let Some(victim) = self.rng.shuffled(up.into_iter()).pop() else { return };
        world.log(&format!("a fault strikes {} for {down:?}: {:?}", operation.path, plan.fault));
        match plan.fault {
            Fault::Node => {
                if world.plan.diverges {
                    self.isolate(victim.number, DIVERGENCE_TIME);
                    let mut admin = world.client();
                    tokio::spawn(
                        async move { admin.change_source(ControlRequest::Rebalance).await },
                    );
                    sleep(DIVERGENCE_TIME).await;
                }
                // Another fault may have struck it meanwhile.
                if victim.state() != MachineState::Up {
                    return;
                }
                world.count(MirrorEvent::Interruption, 1);
                victim.restart(self.rng.percent(50), down);
            }
            Fault::Link => {
                let both = [(NEAR, FAR), (FAR, NEAR)];
                let links = self.rng.pick(&[&both[..], &both[..1], &both[1..]]);
                self.cut(links.to_vec(), down);
            }
            Fault::Cluster => {
                let side = if victim.number < super::NODES { Side::Source } else { Side::Target };
                world.cluster(side).endpoints.up().iter().for_each(|one| one.restart(true, down));
            }
        }
        sleep(down).await;
    }

    /// Sends one request. The checks hold whether or not it takes effect.
    async fn administer(&mut self, operation: &Operation, administration: Administration) {
        let own = operation.side;
        // The other cluster is the one from which the operation copies.
        let (other, topic, added) = match own {
            Side::Target => (Side::Source, LATE_TOPIC, 1),
            Side::Source => (Side::Target, LATER_TOPIC, 2),
        };
        let first = format!("/topics/{}", TOPICS[0]);
        let (side, method, path, body) = match administration {
            Administration::Repeat => (own, "POST", operation.path.into(), operation.body.clone()),
            // The watcher of the mirror resumes it.
            Administration::Cancel => (own, "POST", "/mirrors/dr/pause".into(), json!({})),
            Administration::ChangeMirror => {
                (own, "PATCH", "/mirrors/dr".into(), json!({"compression": "none"}))
            }
            Administration::ChangeTopic => {
                (other, "PATCH", first, json!({"max_message_bytes": 65_536 * added}))
            }
            Administration::Grow => {
                let partitions = self.world.partition_count(other, TOPICS[0]) + 1;
                (other, "PATCH", first, json!({"partitions": partitions}))
            }
            Administration::CreateTopic => {
                (other, "PUT", format!("/topics/{topic}"), json!({"partitions": 1}))
            }
            // Only a switchover meets this one.
            Administration::Subscribe => {
                let request = ControlRequest::Subscribe {
                    id: "late".parse().expect("the subscription id is valid"),
                    topics: vec!["orders.*".parse().expect("the pattern is valid")],
                    from: StartFrom::Earliest,
                    delivery: DeliveryPatch::default(),
                };
                return self.change_source(request).await;
            }
        };
        self.call(side, method, &path, Some(&body), STEP_LIMIT).await;
    }
}
