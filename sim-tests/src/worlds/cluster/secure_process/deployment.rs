//! The security settings that the operator deploys to all machines, and how far each machine has
//! applied them.
//!
//! A key is replaced in three steps: add the new one, make it the first, remove the old one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_io::encryption::{ROOT_KEYS_MAX, RootKeys};
use sprawl_io::peer::{ClusterKey, PeerTlsMode};
use sprawl_io::start::Options;
use tokio::sync::mpsc;

use crate::invariants::security::{CANARY, GossipNonces};
use crate::plan::SimRng;
use crate::worlds::cluster::security_plan::{SecurityPlan, TLS_STEPS};

/// The number of steps in the rotation of a key.
pub(crate) const ROTATION_STEPS: u64 = 3;
/// The step of a rotation in which the new key is the first, and the old one is still listed.
pub(crate) const PROMOTED: u64 = 2;
/// The last step of root key rotation. One list can then hold all root keys of a run.
const ROOT_STEPS_MAX: u64 = (ROOT_KEYS_MAX as u64 - 1) * ROTATION_STEPS;
/// RNG stream of the first root key; the others follow.
const ROOT_KEY_STREAM: u64 = 60_000;

/// The events that a run counts. Each must occur in a sweep.
const EVENTS: [&str; 18] = [
    "role changes",
    "tokens created",
    "tokens revoked",
    "tokens rotated",
    "overlaps ended",
    "requests served",
    "requests unauthenticated",
    "requests denied",
    "wildcard subscriptions",
    "stream deliveries",
    "streams revoked",
    "data key rotations",
    "root key rotations",
    "cluster key rotations",
    "TLS restarts",
    "wrong keys refused",
    "encrypted datagrams",
    "aimed faults",
];

/// A setting that changes in steps. Each step reaches all machines before the next one begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Setting {
    ClusterKey,
    RootKey,
    /// The peer TLS mode, which a process reads only when it starts.
    Tls,
}

/// The settings of a run. Clones share the state.
#[derive(Clone)]
pub(crate) struct Deployment {
    pub(crate) plan: Arc<SecurityPlan>,
    pub(crate) seed: u64,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    steps: BTreeMap<Setting, u64>,
    /// The latest step that each machine has applied.
    applied: BTreeMap<(Setting, usize), u64>,
    counts: BTreeMap<&'static str, u64>,
    pub(super) nonces: GossipNonces,
    /// Receives the number of each machine that begins to write its keys file.
    pub(super) key_writes: Option<mpsc::UnboundedSender<usize>>,
}

impl Deployment {
    pub(crate) fn new(plan: &SecurityPlan, seed: u64) -> Self {
        let steps =
            [(Setting::ClusterKey, 0), (Setting::RootKey, 0), (Setting::Tls, plan.tls_step)];
        let counts = EVENTS.map(|event| (event, 0)).into();
        let state = State { steps: steps.into(), counts, ..State::default() };
        Self { plan: Arc::new(plan.clone()), seed, state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn step(&self, setting: Setting) -> u64 {
        self.lock().steps[&setting]
    }

    /// Whether a machine has applied the current step of a setting.
    pub(crate) fn is_applied(&self, setting: Setting, machine: usize) -> bool {
        let state = self.lock();
        state.applied.get(&(setting, machine)) == state.steps.get(&setting)
    }

    pub(super) fn on_applied(&self, setting: Setting, machine: usize, step: u64) {
        self.lock().applied.insert((setting, machine), step);
    }

    /// Whether a setting has a further step that may be deployed now.
    pub(crate) fn has_next(&self, setting: Setting) -> bool {
        match setting {
            Setting::ClusterKey => true,
            Setting::RootKey => self.step(setting) < ROOT_STEPS_MAX,
            Setting::Tls => {
                // A node that dials TLS accepts no peer without a key.
                let has_key = self.cluster_keys().iter().all(Option::is_some);
                self.plan.rolls_out_tls && self.step(setting) < TLS_STEPS && has_key
            }
        }
    }

    /// Deploys the next step of a setting, and returns its number.
    pub(crate) fn advance(&self, setting: Setting) -> u64 {
        let step = self.step(setting) + 1;
        self.lock().steps.insert(setting, step);
        step
    }

    /// Sets the zone and the cluster key of a starting process.
    pub(crate) fn configure(&self, options: &mut Options) {
        // Gossip carries the zone.
        options.cluster.zone.insert_str(0, CANARY);
        options.cluster.key = self.cluster_keys().swap_remove(0);
    }

    /// Returns the current cluster keys. `None` stands for no key.
    pub(super) fn cluster_keys(&self) -> Vec<Option<ClusterKey>> {
        let key = |generation: u64| {
            if generation == 0 && self.plan.starts_keyless {
                return None;
            }
            ClusterKey::new(format!("cluster key {generation}").as_bytes())
        };
        generations(self.step(Setting::ClusterKey)).into_iter().map(key).collect()
    }

    pub(crate) fn tls_mode(&self) -> Option<PeerTlsMode> {
        let modes = [PeerTlsMode::Accept, PeerTlsMode::Prefer, PeerTlsMode::Required];
        modes.into_iter().take(self.step(Setting::Tls) as usize).next_back()
    }

    /// Returns the root keys of a step.
    pub(super) fn root_keys(&self, step: u64) -> RootKeys {
        self.root_keys_of(generations(step))
    }

    /// Returns every root key of the run, starting with those of a step.
    pub(super) fn all_root_keys(&self, step: u64) -> RootKeys {
        let first = generations(step);
        let others = (0..ROOT_KEYS_MAX as u64).filter(|generation| !first.contains(generation));
        self.root_keys_of(first.iter().copied().chain(others))
    }

    /// Returns a root key that is never deployed.
    pub(super) fn wrong_root_key(&self) -> RootKeys {
        self.root_keys_of([ROOT_KEYS_MAX as u64])
    }

    fn root_keys_of(&self, generations: impl IntoIterator<Item = u64>) -> RootKeys {
        let key = |generation| SimRng::new(self.seed, ROOT_KEY_STREAM + generation).entropy();
        let keys: Vec<_> = generations.into_iter().map(key).collect();
        RootKeys::new(&keys).expect("the number of root keys is within the limit")
    }

    /// Returns a channel with the number of each machine that begins to write its keys file.
    pub(crate) fn watch_key_writes(&self) -> mpsc::UnboundedReceiver<usize> {
        // It is bounded by the number of starts and key rotations in the plan.
        let (sender, receiver) = mpsc::unbounded_channel();
        self.lock().key_writes = Some(sender);
        receiver
    }

    pub(crate) fn count(&self, event: &'static str) {
        *self.lock().counts.get_mut(event).expect("the event is listed") += 1;
    }

    /// Returns how often each event occurred.
    pub(crate) fn counts(&self) -> Vec<(&'static str, u64)> {
        self.lock().counts.clone().into_iter().collect()
    }
}

/// Returns the generations of the keys that a step of rotation lists, in order.
fn generations(step: u64) -> Vec<u64> {
    let old = step / ROTATION_STEPS;
    match step % ROTATION_STEPS {
        0 => vec![old],
        PROMOTED => vec![old + 1, old],
        _ => vec![old, old + 1],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbouring_steps_accept_each_others_first_key() {
        for step in 0..ROOT_STEPS_MAX {
            let one = generations(step);
            let next = generations(step + 1);
            assert!(one.contains(&next[0]) && next.contains(&one[0]), "{one:?}, {next:?}");
        }
        assert_eq!(generations(ROOT_STEPS_MAX), [ROOT_KEYS_MAX as u64 - 1]);
    }
}
