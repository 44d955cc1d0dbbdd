//! The node process of a machine: its options, its start, and the reason why it ends.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;

use sprawl_core::broker::ShardOptions;
use sprawl_core::cluster::metadata::FEATURE_LEVEL;
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_io::call::ExitReason;
use sprawl_io::data_dir::Name;
use sprawl_io::encryption::EncryptedDisk;
use sprawl_io::start::{Cluster, Options, start};

use super::{Machine, PEER_PORT, RngStream, ip};
use crate::env::clock::SimClock;
use crate::event_log::MachineStatus;
use crate::invariants::ExitCause;
use crate::plan::{RETENTION_AFTER_DUE, SimRng};
use crate::trace::SharedObserver;
use crate::worlds::cluster::protocol_process;
use crate::worlds::cluster::secure_process::{HTTP_PORT, SecureProcess};

impl Machine {
    /// Returns the drift of the machine's clocks in parts per million; positive means fast.
    fn drift(&self) -> i64 {
        let most = self.plan.drift_ppm;
        let mut rng = SimRng::new(self.plan.seed, RngStream::Drift as u64 + self.number as u64);
        rng.range(0, 2 * most) as i64 - most as i64
    }

    /// The current addresses of the initial machines, and of every machine that has moved.
    fn seeds(&self) -> BTreeSet<SocketAddr> {
        let initial = (self.first_peer.unwrap_or(0)..).take(self.plan.starts_ms.len());
        let initial = initial.map(|seed| self.net.address_of(ip(seed)));
        initial.chain(self.net.changed_addresses()).map(|seed| (seed, PEER_PORT).into()).collect()
    }

    pub(super) async fn run_process(self) {
        self.memory.on_start();
        let (cause, reason) = self.serve().await;
        self.observer.log_process(self.number, MachineStatus::Stopped, &reason);
        {
            let mut inner = self.lock();
            inner.handle = None;
            inner.exit = Some((cause, reason));
            inner.disruptions += 1;
        }
        // The world kills the remaining tasks of the process.
        std::future::pending::<()>().await;
    }

    /// Returns the options of a starting process.
    fn options(&self, address: SocketAddr) -> Options {
        let seeds = if self.bootstraps { BTreeSet::new() } else { self.seeds() };
        let alone = Cluster::alone(address, (address.ip(), HTTP_PORT).into());
        let cluster = Cluster {
            seeds,
            zone: format!("z{}", self.plan.zone_of(self.number)),
            snapshot_entries: self.plan.snapshot_entries,
            compresses: self.plan.compresses,
            level: if self.is_old() { OLDEST_LEVEL } else { FEATURE_LEVEL },
            ..alone
        };
        let name = Name::Given(self.name());
        let entropy = self.lock().rng.entropy();
        let plan = &self.plan;
        let budget = ShardOptions {
            cache_bytes: plan.cache_bytes,
            checkpoint_entries: plan.checkpoint_entries,
            newest_first_bytes: plan.newest_first_bytes,
            older_bytes: plan.older_bytes,
            older_rate: NonZeroU64::new(plan.older_rate),
            adaptive: crate::plan::adaptive_options(plan.adaptive),
            due_kept: RETENTION_AFTER_DUE,
            ..ShardOptions::default()
        };
        let is_encrypted = self.deployment.is_some();
        let archive = self.object_store.as_ref().map(|store| store.archive(is_encrypted));
        Options { name, shards: plan.shards, cluster, budget, archive, entropy }
    }

    async fn serve(&self) -> (ExitCause, String) {
        let clock = SimClock::start(self.began, self.wall_error.clone()).with_drift(self.drift());
        let address: SocketAddr = (self.address(), PEER_PORT).into();
        let disk = self.disk();
        self.observer.claims(|claims| claims.on_start(self.number, disk.probe()));
        let mut options = self.options(address);
        self.deployment.iter().for_each(|deployment| deployment.configure(&mut options));
        let overrides = self.lock().overrides.clone();
        if let Some(overrides) = &overrides {
            (overrides.configure)(&mut options);
        }
        let secure = self.deployment.as_ref().map(|deployment| {
            let trace = self.observer.for_machine(self.number);
            SecureProcess::new(deployment, trace, &options, self.disk_defect())
        });
        let mut bound = self.net.bind(address);
        if bound.is_err() {
            // The runtime drops a killed task only at its next turn, which may come after this one.
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            bound = self.net.bind(address);
        }
        let sockets = bound.expect("the previous process has released the address");
        let trace: SharedObserver = Arc::new(self.observer.for_machine(self.number));
        let started = match &secure {
            Some(secure) => secure.start(disk, clock, trace, sockets, options).await,
            None => {
                let started = start(EncryptedDisk::plain(disk), clock, trace, sockets, options);
                started.await.map_err(|error| error.to_string())
            }
        };
        let node = match started {
            Ok(node) => node,
            Err(error) => {
                return (ExitCause::of_failed_start(&error), format!("it does not start: {error}"));
            }
        };
        self.lock().handle = Some(node.clone());
        if self.plan.routing {
            tokio::spawn(node.clone().bypass_congested_links());
        }
        let has_clients = protocol_process::is_needed(&self.plan)
            || self.first_peer.is_some()
            || overrides.is_some();
        let features = overrides.map(|overrides| overrides.features).unwrap_or_default();
        let ended = match &secure {
            Some(secure) => secure.serve(&node, &self.plan, features).await,
            None if has_clients => {
                let entropy = self.lock().rng.entropy();
                protocol_process::serve(&node, &self.plan, ip(self.number), entropy, features).await
            }
            None => node.ended().await,
        };
        let has_disk_fault = self.disk().lock().has_failed;
        let cause = ExitCause::of_exit(&ended, self.lock().shutting_down, has_disk_fault);
        let reason = match ended {
            ExitReason::Shutdown => "shut down".to_owned(),
            ExitReason::DiskFailed(reason) => format!("the disk failed: {reason}"),
            ExitReason::Halted(reason) => format!("halted: {reason}"),
        };
        (cause, reason)
    }
}
