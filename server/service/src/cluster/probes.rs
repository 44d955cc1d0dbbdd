//! The liveness and readiness probes.

use std::sync::atomic::Ordering;

use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::readiness::Readiness;

use crate::{Service, ServiceError};

impl Service {
    /// Fails if the node has stopped.
    pub fn check_live(&self) -> Result<(), ServiceError> {
        self.exit_reason().map_or(Ok(()), |reason| Err(ServiceError::Unavailable(reason)))
    }

    /// Fails unless the node is running, registered and not shutting down. Unlike
    /// [`check_ready`](Self::check_ready), its cost does not grow with the number of partitions.
    pub fn check_accepting(&self) -> Result<(), ServiceError> {
        self.check_live()?;
        let me = self.identity();
        let reason = if self.0.shutdown.is_cancelled() {
            "the node is shutting down"
        } else if !self.view().has_registered(me.disk, me.boot) {
            "the node is not registered with its cluster yet"
        } else {
            return Ok(());
        };
        Err(ServiceError::Unavailable(reason.to_owned()))
    }

    /// Fails while the node joins or rejoins a cluster. It may not know yet what exists there.
    pub fn check_joined(&self) -> Result<(), ServiceError> {
        if self.0.has_joined.load(Ordering::Relaxed) {
            return Ok(());
        }
        let me = self.identity();
        if !self.view().has_registered(me.disk, me.boot) {
            let reason = "the node is not registered with its cluster yet".to_owned();
            return Err(ServiceError::Unavailable(reason));
        }
        self.0.has_joined.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Fails unless the node is registered, serves every partition that it leads, and has caught
    /// up since its start or since its disk last hung.
    pub async fn check_ready(&self) -> Result<(), ServiceError> {
        if self.0.shutdown.is_cancelled() {
            return Err(ServiceError::Unavailable("the node is shutting down".to_owned()));
        }
        if let Some(stall) = self.check_disk_wait() {
            self.0.has_caught_up.store(false, Ordering::Relaxed);
            return Err(ServiceError::Unavailable(stall.detail));
        }
        let view = self.view();
        let shards = self.shard_statuses().await?;
        let me = self.identity();
        if !view.has_registered(me.disk, me.boot) {
            let has_leader = self.raft_status().await.leader.is_some();
            return Err(ServiceError::Unavailable(self.unregistered_reason(&view, has_leader)));
        }
        match self.unserved_count(&view, &shards) {
            0 => self.check_caught_up(&view).await,
            count => Err(ServiceError::Unavailable(format!(
                "{count} partitions that the node leads are not served yet"
            ))),
        }
    }

    /// Passes for good once the node has caught up. Otherwise the failure of a peer, whose replicas
    /// the others then copy, would take every healthy node out of its load balancer.
    async fn check_caught_up(&self, view: &View) -> Result<(), ServiceError> {
        if self.0.has_caught_up.load(Ordering::Relaxed) {
            return Ok(());
        }
        let damage = self.damage().await?;
        let is_repairing = damage.replicas.iter().any(|it| it.entries > it.unavailable);
        let reason = match Readiness::of(self.identity().disk, view, &self.raft_status().await) {
            Readiness::Copying(count) => format!("{count} partitions are still being copied"),
            Readiness::AwaitingVoters => "the metadata group lacks a voter".to_owned(),
            _ if is_repairing || damage.scrubber.is_checking_files => {
                "damaged entries are being repaired".to_owned()
            }
            readiness => {
                let awaits_copy = damage.replicas.iter().any(|it| it.lost.is_empty());
                let is_complete = readiness == Readiness::Complete && !awaits_copy;
                self.0.has_caught_up.fetch_or(is_complete, Ordering::Relaxed);
                return Ok(());
            }
        };
        Err(ServiceError::Unavailable(format!("{reason}; do not stop another node yet")))
    }
}
