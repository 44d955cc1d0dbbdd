//! The ageing world: a year of light traffic, whose costs must not grow with age.
//!
//! It is the partitions world with a single node. That node sends no heartbeats, so idle time is
//! free, and all timers keep their production values. The clients take turns, and each waits for
//! its response. A function that returns `None` has ended the run.

mod budgets;
mod dormant;
mod meter;
mod plan;
mod probes;
mod topics;
mod visitors;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::str::FromStr;
use std::time::Duration;

use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::ids::TopicName;
use sprawl_core::time::WallTime;
use tokio::sync::oneshot;

pub(super) use meter::Meter;
pub(crate) use plan::AgeingPlan;
use topics::TopicModel;

use super::World;
use super::node::Ending;
use crate::invariants::costs::{CostChecker, Peaks};
use crate::invariants::wording;
use crate::time::set_elapsed;
use crate::trace::RunOptions;
use crate::worlds::cluster::Outcome;
use crate::worlds::cluster::observer::ClusterObserver;

const MACHINE: usize = 0;
const DAY: Duration = Duration::from_secs(24 * 3_600);
/// The clients act in rounds. Their interval exceeds the dedup window and the age of a segment, so
/// that no two messages of a slow topic share any cost.
const ROUND: Duration = Duration::from_secs(20 * 60);
const ROUNDS_PER_HOUR: u64 = 3;
const ROUNDS_PER_DAY: u64 = 24 * ROUNDS_PER_HOUR;
/// The time that the node gets to start, and to act on a change of the metadata.
const START_WAIT: Duration = Duration::from_secs(30);
const CHANGE_WAIT: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs a plan on this thread. Also returns the costs that came nearest to their budgets.
pub(crate) fn run(plan: &AgeingPlan, options: RunOptions) -> (Outcome, Peaks) {
    set_elapsed(Duration::ZERO);
    let (event_log, findings) = options.observers();
    let observer = ClusterObserver::new(findings.clone(), event_log, options.timeline);
    let mut world =
        World::new(plan.cluster(), findings.clone(), observer, options.until, plan.first_level());
    world.meter = Some(Meter::default());
    // That checker compares whole manifests at each upload, which would take most of the run.
    findings.lock().tiers = None;
    let mut ageing = AgeingWorld {
        plan: plan.clone(),
        world,
        topics: BTreeMap::new(),
        visitors: Vec::new(),
        costs: CostChecker::default(),
    };
    crate::panics::catch(&findings, || ageing.run());
    (ageing.world.into_outcome(), ageing.costs.peaks)
}

struct AgeingWorld {
    plan: AgeingPlan,
    world: World,
    topics: BTreeMap<TopicName, TopicModel>,
    /// The time at which each abandoned subscription, group, session or transactional id expires.
    visitors: Vec<Duration>,
    costs: CostChecker,
}

impl AgeingWorld {
    fn run(&mut self) -> Option<()> {
        self.world.nodes[MACHINE].applied = self.world.metadata.len();
        self.world.start(MACHINE);
        self.await_start()?;
        self.create_topics()?;
        self.create_dormant_data()?;
        self.prepare_for_visitors()?;
        for day in 1..=self.plan.days {
            for round in (day - 1) * ROUNDS_PER_DAY..day * ROUNDS_PER_DAY {
                self.use_topics(round)?;
                self.send_visitors(round)?;
                let next_round = ROUND * (round as u32 + 1);
                self.world.advance(next_round.saturating_sub(self.world.now))?;
            }
            self.check_budgets(day);
            if self.plan.upgrade_day == Some(day) {
                self.upgrade()?;
            } else if self.plan.restart_days.is_some_and(|days| day.is_multiple_of(days)) {
                self.restart()?;
            }
        }
        self.costs.check_growth(&self.world.findings);
        self.upgrade()?;
        self.check_dormant_data()?;
        self.read_back()?;
        self.check_tombstones()?;
        self.run_probes()
    }

    fn restart(&mut self) -> Option<()> {
        let ending = self.world.rng.pick(&[Ending::Shutdown, Ending::Crash, Ending::PowerFailure]);
        self.world.restart(MACHINE, ending, Duration::ZERO).expect("the node runs");
        self.await_start()
    }

    fn await_start(&mut self) -> Option<()> {
        self.world.advance(POLL_INTERVAL)?;
        self.world.on_raft_heartbeat();
        self.world.advance(START_WAIT)
    }

    fn commit(&mut self, change: Change) -> Option<()> {
        self.world.propose(MACHINE, change, None);
        self.world.advance(CHANGE_WAIT)
    }

    /// Sends a request, which must succeed: no fault overlaps with it.
    fn request(&mut self, request: Request) -> Option<Response> {
        let (reply, mut receiver) = oneshot::channel();
        self.world.send_client_request(MACHINE, request.clone(), reply);
        let deadline = self.world.now + RESPONSE_TIMEOUT;
        while self.world.now < deadline {
            self.world.advance(POLL_INTERVAL)?;
            match receiver.try_recv() {
                Ok(failure @ (Response::Refused(_) | Response::Unknown)) => {
                    return self.unexpected((request, failure));
                }
                Ok(response) => return Some(response),
                Err(_) => {}
            }
        }
        self.unexpected((request, "no response"))
    }

    /// Ends the run, because the costs of a node that does not serve its clients prove nothing.
    fn unexpected<T>(&self, outcome: impl Debug) -> Option<T> {
        let detail = format!("a request failed without any fault: {}", wording::in_words(&outcome));
        self.world.findings.violated("EveryRequestResolves", detail);
        None
    }

    fn wall(&self) -> WallTime {
        crate::env::clock::wall(self.world.now.as_millis() as u64)
    }
}

fn name<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().expect("the name is valid")
}
