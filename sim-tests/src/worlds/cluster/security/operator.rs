//! The operator, who rotates keys and rolls out TLS, and the faults that strike during a rotation.

use std::time::Duration;

use madsim::runtime::Handle;
use sprawl_io::peer::PeerTlsMode;

use super::SecurityWorkload;
use super::client::Client;
use crate::env::object_store::SimObjectStore;
use crate::invariants::wording;
use crate::time::elapsed;
use crate::worlds::cluster::machine::{Machine, MachineState};
use crate::worlds::cluster::secure_process::{PROMOTED, ROTATION_STEPS, Setting};

/// Minimum time between two restarts of the TLS rollout.
const RESTART_INTERVAL: Duration = Duration::from_millis(500);
/// Percentage of data key rotations that also rotate the archive's key.
const ARCHIVE_PERCENT: u64 = 20;
/// Longest delay between the start of a write of the keys file and the power failure.
const DELAY_US_MAX: u64 = 100_000;
const DOWN_MS_MAX: u64 = 2_000;

impl SecurityWorkload {
    /// Returns a machine that has not applied the current step of a setting.
    fn lagging(&self, setting: Setting) -> Option<Machine> {
        self.endpoints.all().into_iter().find(|machine| {
            machine.state() != MachineState::Gone
                && !self.deployment.is_applied(setting, machine.number)
        })
    }

    fn is_rotating(&self, setting: Setting) -> bool {
        !self.deployment.step(setting).is_multiple_of(ROTATION_STEPS)
    }

    /// Describes a key rotation that has begun, and is not complete on all machines.
    pub(crate) fn unfinished_rotation(&self) -> Option<String> {
        let keys = [(Setting::ClusterKey, "cluster key"), (Setting::RootKey, "root key")];
        keys.into_iter().find_map(|(setting, name)| {
            let step = self.deployment.step(setting);
            let lagging = self.lagging(setting);
            let lagging = lagging.map(|machine| machine.number);
            (self.is_rotating(setting) || lagging.is_some()).then(|| {
                let machine = lagging.map(|number| format!("machine {number}"));
                let machine = wording::optional(machine, "no machine");
                format!("the rotation of the {name} is at step {step}, and {machine} lags behind")
            })
        })
    }

    /// Returns the machine to restart now for the TLS rollout, if any. The rollout pauses for good
    /// at healing, so the final checks also run on nodes in neighbouring steps.
    pub(crate) fn next_restart(&self, is_safe: impl Fn(&Machine) -> bool) -> Option<Machine> {
        if self.endpoints.is_closed() || elapsed() < self.progress().next_restart {
            return None;
        }
        let machine = self.endpoints.up().into_iter().find(|machine| {
            machine.handle().is_some()
                && !self.deployment.is_applied(Setting::Tls, machine.number)
                && is_safe(machine)
        })?;
        self.progress().next_restart = elapsed() + RESTART_INTERVAL;
        self.deployment.count("TLS restarts");
        Some(machine)
    }

    /// Whether a machine still dials plaintext while others dial TLS. They refuse to relay for it,
    /// because they must send no plaintext.
    pub(crate) fn lacks_relays(&self, machine: usize) -> bool {
        self.deployment.tls_mode() == Some(PeerTlsMode::Prefer)
            && !self.deployment.is_applied(Setting::Tls, machine)
    }

    fn may_advance(&self, setting: Setting, is_active: bool) -> bool {
        let is_wanted = match setting {
            Setting::ClusterKey | Setting::RootKey => is_active || self.is_rotating(setting),
            Setting::Tls => {
                !self.endpoints.is_closed() && self.lagging(Setting::ClusterKey).is_none()
            }
        };
        // An upload that the store repeats after the rewrap would bring the old wrapping back.
        let awaits_store = setting == Setting::RootKey
            && (self.deployment.step(setting) + 1) % ROTATION_STEPS == PROMOTED
            && self.object_store.as_ref().is_some_and(SimObjectStore::may_repeat_key_upload);
        is_wanted
            && !awaits_store
            && self.deployment.has_next(setting)
            && self.lagging(setting).is_none()
    }
}

impl Client {
    /// Deploys the next step of each setting once all machines have applied the previous one.
    pub(super) async fn roll_out_settings(mut self) {
        let shared = self.shared.clone();
        loop {
            let is_active = self.pause(shared.deployment.plan.rotation_pause_ms).await;
            if !is_active && shared.unfinished_rotation().is_none() {
                return;
            }
            for (setting, event) in [
                (Setting::Tls, None),
                (Setting::ClusterKey, Some("cluster key rotations")),
                (Setting::RootKey, Some("root key rotations")),
            ] {
                if shared.may_advance(setting, is_active) {
                    let step = shared.deployment.advance(setting);
                    shared.observer.log_world(&format!("{setting:?} moves to step {step}"));
                    if let Some(event) = event
                        && !shared.is_rotating(setting)
                    {
                        self.count(event);
                    }
                }
            }
        }
    }

    /// Rotates the data keys of random nodes until the workload stops.
    pub(super) async fn rotate_data_keys(mut self) {
        while self.pause(self.shared.deployment.plan.rotation_pause_ms).await {
            let Some(machine) = self.pick_machine() else { continue };
            let process = machine.id().and_then(|id| Handle::current().get_node(id));
            let Some((process, node)) = process.zip(machine.handle()) else { continue };
            let deployment = self.shared.deployment.clone();
            let with_archive = self.rng.percent(ARCHIVE_PERCENT);
            // The rotation must die with the node's process.
            process.spawn(async move {
                let keyring = node.encryption().expect("the node has a root key");
                let rotated = match with_archive {
                    true => node.rotate_encryption_keys().await,
                    false => keyring.rotate_data_key().await,
                };
                rotated.into_iter().for_each(|()| deployment.count("data key rotations"));
            });
        }
    }

    /// Cuts the power of some machines while they write their keys file, until healing.
    pub(super) async fn interrupt_key_writes(mut self) {
        let shared = self.shared.clone();
        let mut writes = shared.deployment.watch_key_writes();
        while let Some(number) = writes.recv().await {
            if !self.rng.chance(shared.deployment.plan.aimed_percent) {
                continue;
            }
            tokio::time::sleep(Duration::from_micros(self.rng.log_range(50, DELAY_US_MAX))).await;
            if shared.endpoints.is_closed() {
                return;
            }
            if let Some(machine) = shared.endpoints.up().iter().find(|one| one.number == number) {
                shared.observer.log_world(&format!("a fault is aimed at machine {number}"));
                self.count("aimed faults");
                machine.restart(true, Duration::from_millis(self.rng.range(10, DOWN_MS_MAX)));
            }
        }
    }
}
