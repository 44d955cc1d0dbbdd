//! The part of a plan that `--security` adds: authentication, encryption and key rotation.

use serde::{Deserialize, Serialize};

use crate::plan::SimRng;

/// RNG stream of this part of the plan.
const STREAM: u64 = 13_000;

/// The number of steps in the rollout of peer TLS: accept, prefer, require.
pub(super) const TLS_STEPS: u64 = 3;

/// The initial security settings of the nodes, and the clients that exercise and change them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SecurityPlan {
    /// Number of tokens in use at a time. Each has an administrator and two clients.
    pub(crate) tokens: u64,
    /// Mean pause between two requests of a client.
    pub(crate) pause_ms: u64,
    /// Mean pause between two changes of a token or its role.
    pub(crate) change_pause_ms: u64,
    /// Mean pause between two steps of a key rotation or of the TLS rollout.
    pub(crate) rotation_pause_ms: u64,
    /// Whether the nodes start without a cluster key, and get their first one by a rotation.
    pub(crate) starts_keyless: bool,
    /// The step of the TLS rollout at which the nodes start; 0 means no TLS.
    pub(crate) tls_step: u64,
    /// Whether rolling restarts take the nodes through the remaining steps.
    pub(crate) rolls_out_tls: bool,
    /// Percentage of writes of the keys file during which the machine loses power.
    pub(crate) aimed_percent: u64,
    /// Percentage of starts that first try a wrong root key, or none.
    pub(crate) wrong_key_percent: u64,
    /// Whether a client sends dead letters to a target whose owner loses its grants.
    #[serde(default)]
    pub(crate) rejects_messages: bool,
    /// Whether a client feeds a SQL job whose owner loses its grants.
    #[serde(default)]
    pub(crate) runs_job: bool,
}

impl SecurityPlan {
    /// Samples the settings of a seed.
    pub(super) fn of_seed(seed: u64, has_faults: bool) -> Self {
        let rng = &mut SimRng::new(seed, STREAM);
        let tls_step = rng.pick(&[0, 0, 1, 2, TLS_STEPS]);
        Self {
            tokens: rng.range(1, 3),
            pause_ms: rng.log_range(100, 500),
            change_pause_ms: rng.log_range(400, 3_000),
            rotation_pause_ms: rng.log_range(200, 2_000),
            starts_keyless: rng.percent(40) && tls_step == 0,
            tls_step,
            rolls_out_tls: rng.percent(60) && tls_step < TLS_STEPS,
            aimed_percent: rng.pick(&[0, 5, 20]) * u64::from(has_faults),
            wrong_key_percent: 30,
            runs_job: SimRng::new(seed, STREAM + 8).percent(30),
            rejects_messages: SimRng::new(seed, STREAM + 7).percent(50),
        }
    }
}
