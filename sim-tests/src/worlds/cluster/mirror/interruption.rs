//! A switchover or a failback that is requested once, and loses a node at one of its steps.

use std::time::Duration;

use serde_json::{Value, json};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{SettingScope, WriteMode};
use tokio::time::{Instant, sleep, timeout};

use super::client::{BACKOFF_MS, Client, RESPONSE_TIMEOUT};
use super::events::MirrorEvent;
use super::plan::Interruption;
use super::{MirrorWorld, POLL_INTERVAL, STEP_LIMIT, TOPICS, topic_name};
use crate::client::HttpClient;
use crate::invariants::mirrors::Side;
use crate::invariants::wording;
use crate::worlds::cluster::machine::{MachineState, ip};
use crate::worlds::cluster::secure_process::HTTP_PORT;

/// The longest wait for the step at which a node is killed.
const STEP_WAIT: Duration = Duration::from_secs(10);
/// The time for which a node appends to its logs alone before it is killed.
const DIVERGENCE_TIME: Duration = Duration::from_secs(1);
/// The time for which one side must stay writable, so that delayed requests arrive.
const STABLE_TIME: Duration = Duration::from_secs(12);

impl MirrorWorld {
    /// Returns the number of clusters in which each topic is writable.
    fn writable_sides(&self) -> [usize; TOPICS.len()] {
        let views = [&self.source, &self.target].map(|cluster| cluster.observer.newest_view());
        TOPICS.map(|(topic, _)| {
            let name = topic_name(topic);
            let present = views.iter().filter(|view| view.topics.contains_key(&name));
            present.filter(|view| view.settings.write_mode(&name) == WriteMode::Writable).count()
        })
    }
}

impl Client {
    pub(super) async fn interrupt_switchover(&mut self, plan: Interruption) {
        while self.world.partitions(Side::Target).is_empty() {
            self.pause(BACKOFF_MS).await;
        }
        self.world.state().history.is_promotion_requested = true;
        let body = json!({"timeout": format!("{}s", plan.timeout_s)});
        self.request_and_kill(Side::Target, "/mirrors/dr/promote", body, plan).await;
    }

    /// Returns whether the former source has accepted the failback.
    pub(super) async fn interrupt_failback(
        &mut self,
        source: &[String],
        plan: Interruption,
    ) -> bool {
        let body = json!({"source": source, "diverged": "keep"});
        self.request_and_kill(Side::Source, "/mirrors/dr/failback", body, plan).await;
        let view = self.world.source.observer.newest_view();
        view.settings.with_prefix(&SettingScope::Cluster, "mirrors.").count() > 0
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
                let sides = world.writable_sides();
                if sides.contains(&2) {
                    let detail = "both clusters are writable after a planned switchover".to_owned();
                    return world.findings.violated("OneSideWritable", detail);
                }
                if has_stage || sides.contains(&0) {
                    since = Instant::now();
                }
            }
        };
        if timeout(STEP_LIMIT, settled).await.is_err() {
            let sides = TOPICS.into_iter().zip(world.writable_sides());
            let sides = sides.map(|((topic, _), count)| format!("'{topic}' is in {count}"));
            let detail = format!(
                "each topic must be writable in exactly one cluster, but {}; {}",
                wording::list(sides),
                world.describe_delay()
            );
            world.findings.violated("OneSideWritable", detail);
        }
    }

    /// Sends a request once, and kills a node after some changes of either cluster's catalog.
    async fn request_and_kill(
        &mut self,
        side: Side,
        path: &'static str,
        body: Value,
        plan: Interruption,
    ) {
        let world = self.world.clone();
        let up = world.cluster(side).endpoints.up();
        let Some(asked) = self.rng.shuffled(up.into_iter()).pop() else { return };
        let revisions = || {
            [&world.source, &world.target]
                .map(|one| one.observer.newest_view().settings.catalog_revision())
        };
        let mut seen = revisions();
        let mut changes = 0;
        let mut http = HttpClient::of(format!("{}:{HTTP_PORT}", ip(asked.number)));
        tokio::spawn(async move { drop(http.post(path, &body, STEP_LIMIT).await) });
        let started = Instant::now();
        while changes < plan.changes && started.elapsed() < STEP_WAIT {
            sleep(Duration::from_millis(2)).await;
            changes += u64::from(std::mem::replace(&mut seen, revisions()) != seen);
        }
        sleep(Duration::from_millis(plan.delay_ms)).await;
        let mut up = [world.source.endpoints.up(), world.target.endpoints.up()].concat();
        up.retain(|one| !plan.kills_asked || one.number == asked.number);
        let Some(victim) = self.rng.shuffled(up.into_iter()).pop() else { return };
        if world.plan.diverges {
            self.isolate(victim.number, DIVERGENCE_TIME);
            let mut admin = world.client();
            tokio::spawn(async move { admin.change_source(ControlRequest::Rebalance).await });
            sleep(DIVERGENCE_TIME).await;
            // Another fault may have struck it meanwhile.
            if victim.state() != MachineState::Up {
                return;
            }
        }
        world.log(&format!("machine {} is killed during {path}", victim.number));
        world.count(MirrorEvent::Interruption, 1);
        let down = Duration::from_millis(plan.down_ms);
        victim.restart(self.rng.percent(50), down);
        sleep(down).await;
    }
}
