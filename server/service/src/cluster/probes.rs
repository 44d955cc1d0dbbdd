//! The liveness and readiness probes.

use std::sync::atomic::{AtomicBool, Ordering};

use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::readiness::Readiness;
use sprawl_core::level::OLDEST_LEVEL;

use super::health::check_feature_level;
use crate::{Service, ServiceError};

/// The findings of the probes since the node started.
#[derive(Debug, Default)]
pub(crate) struct ProbeState {
    /// Whether a readiness probe has found the node's replicas complete.
    has_caught_up: AtomicBool,
    /// Whether a request has found the node registered.
    has_joined: AtomicBool,
}

/// The liveness and readiness probes.
#[derive(Clone, Copy, Debug)]
pub struct Probes<'a> {
    service: &'a Service,
    state: &'a ProbeState,
}

impl<'a> Probes<'a> {
    pub(crate) fn new(service: &'a Service, state: &'a ProbeState) -> Self {
        Self { service, state }
    }

    /// Fails if the node has stopped.
    pub fn check_live(self) -> Result<(), ServiceError> {
        self.service
            .health()
            .exit_reason()
            .map_or(Ok(()), |reason| Err(ServiceError::Unavailable(reason)))
    }

    /// Fails unless the node is running, registered and not shutting down. Unlike
    /// [`check_ready`](Self::check_ready), its cost does not grow with the number of partitions.
    pub fn check_accepting(self) -> Result<(), ServiceError> {
        self.check_live()?;
        let me = self.service.identity();
        let reason = if self.service.shutdown_token().is_cancelled() {
            "the node is shutting down"
        } else if !self.service.view().nodes.has_registered(me.disk, me.boot) {
            "the node is not registered with its cluster yet"
        } else {
            return Ok(());
        };
        Err(ServiceError::Unavailable(reason.to_owned()))
    }

    /// Fails while the node joins or rejoins a cluster. It may not know yet what exists there.
    pub fn check_joined(self) -> Result<(), ServiceError> {
        if self.state.has_joined.load(Ordering::Relaxed) {
            return Ok(());
        }
        let me = self.service.identity();
        if !self.service.view().nodes.has_registered(me.disk, me.boot) {
            let reason = "the node is not registered with its cluster yet".to_owned();
            return Err(ServiceError::Unavailable(reason));
        }
        self.state.has_joined.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Fails unless the node is registered, serves every partition that it leads, and has caught
    /// up since its start or since its disk last hung.
    pub async fn check_ready(self) -> Result<(), ServiceError> {
        if self.service.shutdown_token().is_cancelled() {
            return Err(ServiceError::Unavailable("the node is shutting down".to_owned()));
        }
        if let Some(stall) = self.service.health().check_disk_wait() {
            self.state.has_caught_up.store(false, Ordering::Relaxed);
            return Err(ServiceError::Unavailable(stall.detail));
        }
        let view = self.service.view();
        let shards = self.service.shard_statuses().await?;
        let me = self.service.identity();
        if !view.nodes.has_registered(me.disk, me.boot) {
            let has_leader = self.service.cluster().raft_status().await.leader.is_some();
            return Err(ServiceError::Unavailable(
                self.service.health().unregistered_reason(&view, has_leader),
            ));
        }
        if view.level < OLDEST_LEVEL {
            let reason = check_feature_level(&view).map_or_else(
                || "the cluster has not set its feature level yet".to_owned(),
                |finding| finding.detail,
            );
            return Err(ServiceError::Unavailable(reason));
        }
        match self.service.health().unserved_count(&view, &shards) {
            0 => self.check_caught_up(&view).await,
            count => Err(ServiceError::Unavailable(format!(
                "{count} partitions that the node leads are not served yet"
            ))),
        }
    }

    /// Passes for good once the node has caught up. Otherwise the failure of a peer, whose replicas
    /// the others then copy, would take every healthy node out of its load balancer.
    async fn check_caught_up(self, view: &View) -> Result<(), ServiceError> {
        if self.state.has_caught_up.load(Ordering::Relaxed) {
            return Ok(());
        }
        let damage = self.service.cluster().damage().await?;
        let is_repairing = damage.replicas.iter().any(|it| it.entries > it.unavailable);
        let reason = match Readiness::of(
            self.service.identity().disk,
            view,
            &self.service.cluster().raft_status().await,
        ) {
            Readiness::Copying(count) => format!("{count} partitions are still being copied"),
            Readiness::AwaitingVoters => "the metadata group lacks a voter".to_owned(),
            _ if is_repairing || damage.scrubber.is_checking_files => {
                "damaged entries are being repaired".to_owned()
            }
            readiness => {
                let awaits_copy = damage.replicas.iter().any(|it| it.lost.is_empty());
                let is_complete = readiness == Readiness::Complete && !awaits_copy;
                self.state.has_caught_up.fetch_or(is_complete, Ordering::Relaxed);
                return Ok(());
            }
        };
        Err(ServiceError::Unavailable(format!("{reason}; do not stop another node yet")))
    }
}
