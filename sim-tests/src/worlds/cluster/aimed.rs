//! Faults that strike a node right after it has taken a marked, rare branch.
//!
//! Many bugs need a second fault on one particular node within milliseconds of the first, which
//! faults at random times almost never supply.

use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use serde::{Deserialize, Serialize};
use sprawl_core::ids::{IdHash, PartitionId};
use tokio::sync::Notify;

use super::endpoints::Endpoints;
use super::machine::{Machine, ip};
use super::observer::ClusterObserver;
use super::world::World;
use crate::coverage::marks::{MarkCounts, all_marks};
use crate::env::net::SimNetwork;
use crate::plan::SimRng;

/// Percentage of the marks at which a plan aims a fault.
const AIMED_PERCENT: u64 = 25;

/// A fault that waits for a mark.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AimedFault {
    pub(super) mark: String,
    /// The number of hits that pass before the fault strikes.
    passes: u64,
    pub(super) action: AimedAction,
    /// The time from the hit to the fault, and the duration of the fault.
    pub(super) after_ms: u64,
    pub(super) for_ms: u64,
}

/// The fault for the node that has hit a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum AimedAction {
    Crash,
    PowerFailure,
    Pause,
    Isolate,
    /// The node gets the chance to lead the mark's partition.
    Lead,
}

/// An aimed fault that has found its target.
#[derive(Clone, Debug)]
pub(super) struct Strike {
    pub(super) fault: AimedFault,
    pub(super) machine: usize,
    pub(super) partition: Option<PartitionId>,
}

/// The hits of a run, and the faults that wait for one.
#[derive(Default)]
pub(super) struct MarkTriggers {
    pub(super) counts: MarkCounts,
    /// Whether no fault can follow a hit, so that it does not count.
    pub(super) is_calm: bool,
    pub(super) armed: Vec<AimedFault>,
    pub(super) due: Vec<Strike>,
    /// Notified when a fault becomes due.
    pub(super) on_due: Arc<Notify>,
}

impl AimedFault {
    /// Aims faults at some of the marks.
    pub(super) fn sample(seed: u64, marks: &[&str]) -> Vec<Self> {
        use AimedAction::{Crash, Isolate, Lead, Pause, PowerFailure};
        let sample = |mark: &&str| {
            // The stream follows from the name, so a new mark changes no other fault of a seed.
            let mut rng = SimRng::new(seed, IdHash::of(mark.as_bytes()).slot());
            rng.percent(AIMED_PERCENT).then(|| Self {
                mark: (*mark).to_owned(),
                passes: rng.pick(&[0, 0, 1, 3, 10]),
                action: rng.pick(&[Crash, PowerFailure, Pause, Isolate, Lead]),
                after_ms: rng.pick(&[0, 0, 2, 10, 50]),
                for_ms: rng.log_range(10, 4_000),
            })
        };
        marks.iter().filter_map(sample).collect()
    }

    pub(super) fn validate(&self) -> anyhow::Result<()> {
        let marks = all_marks();
        if marks.contains(&self.mark.as_str()) {
            return Ok(());
        }
        Err(anyhow!("unknown mark {:?}; the marks are: {}", self.mark, marks.join(", ")))
    }
}

impl Strike {
    pub(super) fn describe(&self) -> String {
        let AimedFault { mark, action, for_ms, .. } = &self.fault;
        format!("machine {} has hit the mark {mark}: {action:?} for {for_ms} ms", self.machine)
    }
}

impl MarkTriggers {
    /// Collects the marks of the step that a machine has just taken.
    pub(super) fn on_step(&mut self, machine: usize) {
        for (mark, partition) in sprawl_core::marks::take_hits() {
            if !self.is_calm {
                *self.counts.entry(mark).or_default() += 1;
            }
            let hits = self.counts.get(mark).copied().unwrap_or(0);
            let is_due = |fault: &mut AimedFault| fault.mark == mark && fault.passes < hits;
            for fault in self.armed.extract_if(.., is_due) {
                self.due.push(Strike { fault, machine, partition });
                self.on_due.notify_one();
            }
        }
    }
}

impl World {
    /// Injects the plan's aimed faults as they become due, until the faults heal.
    pub(super) fn aim_faults(&mut self) {
        let on_due = self.observer.arm_marks(&self.plan.aimed);
        let observer = self.observer.clone();
        let endpoints = self.endpoints.clone();
        let net = self.net.clone();
        self.until_healed(async move {
            loop {
                on_due.notified().await;
                for strike in observer.take_strikes() {
                    tokio::spawn(inject(strike, endpoints.clone(), observer.clone(), net.clone()));
                }
            }
        });
    }
}

async fn inject(strike: Strike, endpoints: Endpoints, observer: ClusterObserver, net: SimNetwork) {
    let AimedFault { action, after_ms, for_ms, .. } = strike.fault;
    if after_ms > 0 {
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
    }
    let Some(machine) = endpoints.aim(|one| one.number == strike.machine) else { return };
    observer.log_world(&strike.describe());
    let duration = Duration::from_millis(for_ms);
    match action {
        AimedAction::Crash => machine.restart(false, duration),
        AimedAction::PowerFailure => machine.restart(true, duration),
        AimedAction::Pause => machine.pause_for(duration),
        AimedAction::Isolate => {
            set_isolated(&machine, true, &endpoints, &net);
            tokio::time::sleep(duration).await;
            // After healing, a cut link belongs to a lasting fault or to a final check.
            if !endpoints.is_closed() {
                set_isolated(&machine, false, &endpoints, &net);
            }
        }
        AimedAction::Lead => {
            // Only the controller elects, so the leader has to fail for longer than its session.
            let view = observer.newest_view();
            let leader = strike.partition.and_then(|id| view.partitions.get(&id)?.led_by());
            let is_leader = |one: &Machine| {
                one.number != machine.number
                    && one.handle().is_some_and(|node| Some(node.identity().disk) == leader)
            };
            if let Some(leader) = endpoints.aim(is_leader) {
                leader.restart(false, duration + Duration::from_secs(2));
            }
        }
    }
}

fn set_isolated(machine: &Machine, is_cut: bool, endpoints: &Endpoints, net: &SimNetwork) {
    for other in endpoints.all().iter().filter(|other| other.number != machine.number) {
        net.set(ip(machine.number), ip(other.number), |link| link.cut = is_cut);
        net.set(ip(other.number), ip(machine.number), |link| link.cut = is_cut);
    }
}
