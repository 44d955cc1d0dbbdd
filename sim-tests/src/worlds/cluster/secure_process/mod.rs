//! The process of a node under `--security`: it unlocks its disk, secures its sockets, serves its
//! clients with authentication, and reloads its keys.

mod deployment;
mod tls;

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sprawl_core::cluster::access::SecretHash;
use sprawl_io::call::ExitReason;
use sprawl_io::data_dir::is_encrypted;
use sprawl_io::encryption::{EncryptedDisk, EncryptionError};
use sprawl_io::handle::NodeHandle;
use sprawl_io::peer::{KeyRing, PeerSecurity, PeerTls, PeerTlsMode};
use sprawl_io::start::{Options, start};
use sprawl_server_service::settings::{AuditSettings, Features, SecuritySettings};

pub(super) use deployment::{Deployment, PROMOTED, ROTATION_STEPS, Setting};
use tls::SimTls;

use super::machine::ip;
use super::observer::NodeTrace;
use super::plan::ClusterPlan;
use super::protocol_process::serve_clients;
use crate::env::clock::SimClock;
use crate::env::disk::SimDisk;
use crate::env::net::{SimSockets, Traffic};
use crate::invariants::security::check_sent;
use crate::invariants::{DiskDefect, Findings};
use crate::plan::SimRng;
use crate::trace::SharedObserver;

/// The client port. Nodes open it only if the plan has clients that connect over TCP.
pub(super) const HTTP_PORT: u16 = 9_070;
pub(super) const ADMIN_TOKEN: &str = "the-canary-admin-token";
/// Interval at which a process reads the deployed keys.
const RELOAD_INTERVAL: Duration = Duration::from_millis(200);
/// Number of reloads within which gossip must follow a new key. Unlike a time, this does not
/// elapse while the process is paused.
const GOSSIP_RELOADS_MAX: u32 = 3;
/// Backoff after a failed rotation of the archive's key.
const ROTATION_BACKOFF: Duration = Duration::from_secs(2);

/// The RNG streams of a process.
#[repr(u64)]
enum RngStream {
    Start,
    Tls,
    Server,
}

/// The security state of one process.
pub(super) struct SecureProcess {
    deployment: Deployment,
    trace: NodeTrace,
    findings: Findings,
    /// The seed of this process's RNG streams.
    seed: u64,
    disk_defect: Option<DiskDefect>,
    peers: PeerSecurity,
    must_encrypt_gossip: Arc<AtomicBool>,
}

impl SecureProcess {
    /// Reads the deployed TLS mode and cluster keys.
    pub(super) fn new(
        deployment: &Deployment,
        trace: NodeTrace,
        options: &Options,
        disk_defect: Option<DiskDefect>,
    ) -> Self {
        let seed = u64::from_le_bytes(*options.entropy.first_chunk().expect("it has 32 bytes"));
        let tls = SimTls(Mutex::new(SimRng::new(seed, RngStream::Tls as u64)));
        let mode = deployment.tls_mode();
        let tls: Arc<dyn PeerTls> = Arc::new(tls);
        deployment.on_applied(Setting::Tls, trace.machine, deployment.step(Setting::Tls));
        let process = Self {
            deployment: deployment.clone(),
            findings: trace.findings(),
            trace,
            seed,
            disk_defect,
            peers: PeerSecurity::new(mode.map(|mode| (mode, tls))),
            must_encrypt_gossip: Arc::new(mode.is_some_and(PeerTlsMode::dials_tls).into()),
        };
        process.load_cluster_keys();
        process
    }

    /// Starts the node with the deployed root keys.
    pub(super) async fn start(
        &self,
        disk: SimDisk,
        clock: SimClock,
        trace: SharedObserver,
        sockets: SimSockets,
        options: Options,
    ) -> Result<NodeHandle, String> {
        let deployment = self.deployment.clone();
        let machine = self.trace.machine;
        let mut rng = SimRng::new(self.seed, RngStream::Start as u64);
        let sockets = sockets.secured(self.peers.clone(), self.tap());
        disk.require_encryption(self.deployment.all_root_keys(0), move || {
            // The receiver is dropped after healing.
            deployment.lock().key_writes.iter().for_each(|sender| _ = sender.send(machine));
        });
        let start_on =
            |disk| start(disk, clock.clone(), trace.clone(), sockets.clone(), options.clone());
        if rng.chance(self.deployment.plan.wrong_key_percent)
            && self.disk_defect.is_none()
            && is_encrypted(&disk).await.is_ok_and(|is_encrypted| is_encrypted)
        {
            let before = disk.fingerprint();
            let wrong = self.deployment.wrong_root_key();
            let unlocked = EncryptedDisk::unlock(disk.clone(), wrong, rng.entropy(), clock.clone());
            let is_refused = matches!(unlocked.await, Err(EncryptionError::WrongRootKey { .. }))
                && start_on(EncryptedDisk::plain(disk.clone())).await.is_err();
            self.check_wrong_key(is_refused, disk.fingerprint() == before);
        }
        let step = self.deployment.step(Setting::RootKey);
        let roots = match self.disk_defect {
            // An old image of the disk needs the root key of its time.
            Some(DiskDefect::ROLLED_BACK) => self.deployment.all_root_keys(step),
            Some(_) | None => self.deployment.root_keys(step),
        };
        let disk = EncryptedDisk::unlock(disk, roots, rng.entropy(), clock.clone()).await;
        start_on(disk.map_err(|error| error.to_string())?).await.map_err(|error| error.to_string())
    }

    /// Checks WrongKeyStopsTheStart, after a start with a wrong root key and one with none.
    fn check_wrong_key(&self, is_refused: bool, is_unchanged: bool) {
        self.deployment.count("wrong keys refused");
        if !is_refused || !is_unchanged {
            let what = if is_refused { "changed its disk" } else { "started" };
            let detail = format!("machine {} {what} without its root key", self.trace.machine);
            self.findings.violated("WrongKeyStopsTheStart", detail);
        }
    }

    /// Returns the checker of the bytes that the process sends to other nodes.
    fn tap(&self) -> impl Fn(Traffic, &[u8]) + Send + Sync + 'static {
        let deployment = self.deployment.clone();
        let findings = self.findings.clone();
        let machine = self.trace.machine;
        let mode = self.peers.tls_mode();
        let must_encrypt_gossip = self.must_encrypt_gossip.clone();
        move |traffic: Traffic, bytes: &[u8]| match (traffic, mode) {
            (Traffic::Datagram, _) if must_encrypt_gossip.load(Ordering::Relaxed) => {
                deployment.count("encrypted datagrams");
                deployment.lock().nonces.on_datagram(machine, bytes, &findings);
            }
            (Traffic::Dialed, Some(PeerTlsMode::Prefer))
            | (Traffic::Dialed | Traffic::Accepted, Some(PeerTlsMode::Required)) => {
                check_sent(machine, bytes, &findings);
            }
            (Traffic::Datagram | Traffic::Dialed | Traffic::Accepted, _) => {}
        }
    }

    /// Serves clients and follows the deployed keys until the node exits.
    pub(super) async fn serve(
        &self,
        node: &NodeHandle,
        plan: &ClusterPlan,
        features: Features,
    ) -> ExitReason {
        self.trace.on_first_view(&node.view());
        tokio::select! {
            biased;
            reason = node.ended() => reason,
            never = self.follow_cluster_keys() => match never {},
            never = self.follow_root_keys(node) => match never {},
            never = self.serve_clients(node.clone(), plan, features) => match never {},
        }
    }

    async fn serve_clients(
        &self,
        node: NodeHandle,
        plan: &ClusterPlan,
        features: Features,
    ) -> Infallible {
        let entropy = SimRng::new(self.seed, RngStream::Server as u64).entropy();
        let admin_token = Some(SecretHash::of(ADMIN_TOKEN.as_bytes()));
        let audit = AuditSettings { has_topic: true, ..AuditSettings::default() };
        let security = SecuritySettings { admin_token, audit, ..SecuritySettings::default() };
        let features = Features { security, ..features };
        serve_clients(node, plan, ip(self.trace.machine), entropy, features).await
    }

    /// Applies the deployed cluster keys. Returns whether the node now signs with a key.
    fn load_cluster_keys(&self) -> bool {
        let keys = self.deployment.cluster_keys();
        let signs = keys[0].is_some();
        if keys.iter().any(Option::is_some) {
            let applied = KeyRing::new(keys).and_then(|keys| self.peers.set_keys(keys));
            applied.expect("the deployed keys are valid");
        }
        let step = self.deployment.step(Setting::ClusterKey);
        self.deployment.on_applied(Setting::ClusterKey, self.trace.machine, step);
        signs
    }

    async fn follow_cluster_keys(&self) -> Infallible {
        let mut reloads = 0;
        loop {
            reloads += u32::from(self.load_cluster_keys());
            self.must_encrypt_gossip.fetch_or(reloads > GOSSIP_RELOADS_MAX, Ordering::Relaxed);
            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    }

    async fn follow_root_keys(&self, node: &NodeHandle) -> Infallible {
        let keyring = node.encryption().expect("the node has a root key");
        let mut applied = None;
        loop {
            let step = self.deployment.step(Setting::RootKey);
            // Before the old root key is removed, the operator rotates the archive's keys, which
            // wraps them under the new one.
            let rewraps_archive = step % ROTATION_STEPS == PROMOTED
                && node.archive().is_some()
                && !self.deployment.is_applied(Setting::RootKey, self.trace.machine);
            if applied != Some(step) {
                if keyring.set_root_keys(self.deployment.root_keys(step)).await.is_ok()
                    && (!rewraps_archive || node.rotate_encryption_keys().await.is_ok())
                {
                    self.deployment.on_applied(Setting::RootKey, self.trace.machine, step);
                    applied = Some(step);
                } else {
                    tokio::time::sleep(ROTATION_BACKOFF).await;
                }
            }
            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    }
}
