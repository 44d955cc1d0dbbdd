//! The workload of `--lifecycle` plans. Each client plays short episodes on a topic of its own, so
//! that it knows what every response must be.
//!
//! Episodes that run during the faults check safety, and must finish after healing. A last round
//! in the calm cluster also checks that leases, sessions and subscriptions end in time.

mod abandoned;
mod client;
mod expiry;
mod leases;
mod positions;
mod sessions;
mod topics;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use abandoned::Abandoned;
use client::Client;

use super::endpoints::Endpoints;
use super::observer::ClusterObserver;
use super::plan::ClusterPlan;
use crate::invariants::Findings;
use crate::plan::SimRng;

/// RNG stream of this part of the plan.
const PLAN_STREAM: u64 = 17_600;
/// RNG stream of the first client; the others follow.
const FIRST_STREAM: u64 = 17_700;

/// The events that clients count. Each must occur in a sweep.
const EVENTS: [&str; 14] = [
    "topics deleted",
    "topics re-created",
    "topics reconfigured",
    "topics resized",
    "purges",
    "seeks",
    "backups",
    "requests abandoned",
    "leases expired",
    "leases extended",
    "leases given back",
    "sessions expired",
    "groups re-created",
    "subscriptions expired",
];

/// The clients that create, change and delete things, and that stall or give up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LifecyclePlan {
    /// The episode that each client repeats.
    pub(crate) clients: Vec<Episode>,
    /// Mean pause between two episodes of a client.
    pub(crate) pause_ms: u64,
    /// Percentage of resizes and deletions whose sender leaves without the response.
    pub(crate) abandons_percent: u64,
    /// Percentage of those after which the node that took the request fails.
    pub(crate) aimed_percent: u64,
}

/// The activity of a client between the creation and the deletion of its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Episode {
    /// Reconfigures, resizes, purges and backs up the topic.
    Topic,
    /// Subscribes from a position, and seeks.
    Positions,
    /// Lets leases expire, extends them, and gives them back.
    Leases,
    /// Lets a member's session expire, and changes, deletes and re-creates its group.
    Sessions,
    /// Stops using a subscription that expires.
    Expiry,
}

impl ClusterPlan {
    /// Adds the clients that create, change and delete things.
    pub(crate) fn with_lifecycle(mut self) -> Self {
        use Episode::*;
        let mut rng = SimRng::new(self.seed, PLAN_STREAM);
        let mut clients = rng.shuffled([Topic, Positions, Leases, Sessions, Expiry].into_iter());
        clients.truncate(rng.range(3, 5) as usize);
        clients.push(Topic);
        self.lifecycle = Some(LifecyclePlan {
            clients,
            pause_ms: rng.log_range(300, 3_000),
            abandons_percent: rng.pick(&[20, 60]),
            aimed_percent: rng.pick(&[0, 20, 50]) * u64::from(!self.faults.is_empty()),
        });
        self
    }
}

/// The clients of a run. Clones share the state.
#[derive(Clone)]
pub(super) struct LifecycleWorkload {
    plan: Arc<LifecyclePlan>,
    seed: u64,
    endpoints: Endpoints,
    findings: Findings,
    observer: ClusterObserver,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    tasks: Vec<JoinHandle<()>>,
    /// What each unfinished client waits for, by its number.
    steps: BTreeMap<u64, String>,
    abandoned: Vec<Abandoned>,
    counts: BTreeMap<&'static str, u64>,
}

impl LifecycleWorkload {
    pub(super) fn new(
        plan: &LifecyclePlan,
        seed: u64,
        endpoints: Endpoints,
        findings: Findings,
        observer: ClusterObserver,
    ) -> Self {
        let counts = EVENTS.map(|event| (event, 0)).into();
        let progress = Arc::new(Mutex::new(Progress { counts, ..Progress::default() }));
        Self { plan: Arc::new(plan.clone()), seed, endpoints, findings, observer, progress }
    }

    /// Starts the clients, which repeat their episodes until the faults heal.
    pub(super) fn start(&self) {
        for &episode in &self.plan.clients {
            self.spawn(false, |mut client| async move {
                loop {
                    client.pause(client.shared.plan.pause_ms).await;
                    if client.shared.endpoints.is_closed() {
                        return;
                    }
                    client.play(episode).await;
                }
            });
        }
    }

    /// Plays each episode once more, and checks the abandoned requests. No fault may follow until
    /// these clients have finished.
    pub(super) fn start_calm_round(&self) {
        for &episode in &self.plan.clients {
            self.spawn(true, |mut client| async move { client.play(episode).await });
        }
        let abandoned = std::mem::take(&mut self.progress().abandoned);
        self.spawn(true, |client| client.check_abandoned(abandoned));
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(
        &self,
        is_calm: bool,
        run: impl FnOnce(Client) -> F,
    ) {
        let shared = self.clone();
        let number = FIRST_STREAM + self.progress().tasks.len() as u64;
        self.progress().steps.insert(number, "its first episode".to_owned());
        let running = run(Client::new(self.clone(), number, is_calm));
        let task = tokio::spawn(async move {
            running.await;
            shared.progress().steps.remove(&number);
        });
        self.progress().tasks.push(task);
    }

    /// Describes what an unfinished client waits for.
    pub(super) fn unfinished(&self) -> Option<String> {
        let progress = self.progress();
        let (number, step) = progress.steps.first_key_value()?;
        Some(format!("client {number} still waits for {step}"))
    }

    /// Stops all clients, and returns how often each event occurred.
    pub(super) fn finish(&self) -> Vec<(&'static str, u64)> {
        let progress = self.progress();
        progress.tasks.iter().for_each(JoinHandle::abort);
        progress.counts.clone().into_iter().collect()
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self, event: &'static str) {
        *self.progress().counts.get_mut(event).expect("the event is listed") += 1;
    }
}

impl Client {
    async fn play(&mut self, episode: Episode) {
        let partitions = match episode {
            Episode::Topic | Episode::Positions => self.rng.range(1, 3) as u32,
            Episode::Leases | Episode::Sessions | Episode::Expiry => 1,
        };
        let mut topic = self.create_topic(partitions).await;
        match episode {
            Episode::Topic => self.administer(&mut topic).await,
            Episode::Positions => self.move_positions(&mut topic).await,
            Episode::Leases => self.hold_leases(&mut topic).await,
            Episode::Sessions => self.outlive_session(&mut topic).await,
            Episode::Expiry => self.leave_subscription(&topic).await,
        }
        self.delete_topic(topic).await;
    }
}
