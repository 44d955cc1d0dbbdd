//! Backs up the cluster metadata (topics, their configuration, subscriptions) to the object store.
//!
//! With the backup and the partition states, a bucket holds all that another cluster needs to
//! restore topics.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Boot, ClusterId, DiskId};
use tokio::sync::{mpsc, oneshot};

use super::leftovers::Cleaner;
use super::{Archivist, Older};
use crate::call::{Asked, Ended};
use crate::sync::watch::Follower;

/// Interval between checks that the backup is current. The shorter interval applies until the
/// cluster has committed to an object store.
const LOOK: Duration = Duration::from_secs(5);
const FIRST_LOOK: Duration = Duration::from_millis(250);
/// Number of checks after which a Raft follower proposes its object store, since the leader may
/// have none.
const LOOKS_MAX: u32 = 40;

/// The name prefix of a cluster's metadata backups.
pub(super) fn prefix(cluster: ClusterId) -> String {
    format!("{cluster}/metadata/")
}

/// Background task that maintains this node's marker in the object store.
///
/// On the leader of the metadata Raft group, it also proposes the cluster's object store, and
/// uploads the metadata whenever topics, subscriptions or settings change. A version has the same
/// content on every node, and the highest version wins.
pub(crate) struct Copier {
    pub(crate) archivist: Archivist,
    /// This node's disk and current boot.
    pub(crate) run: (DiskId, Boot),
    pub(crate) view: Arc<RwLock<Arc<View>>>,
    pub(crate) group: Follower<RaftStatus>,
    pub(crate) control: mpsc::Sender<Asked<ControlRequest, ControlResponse>>,
    pub(crate) stopped: Follower<Option<Ended>>,
}

impl Copier {
    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        let mut kept: Option<Arc<View>> = None;
        let mut cleaner = Cleaner::default();
        let (mut pause, mut looks) = (FIRST_LOOK, 0);
        loop {
            tokio::select! {
                biased;
                _ = self.stopped.until(Option::is_some) => return,
                () = tokio::time::sleep(pause) => {}
            }
            let view = self.view.read().unwrap_or_else(PoisonError::into_inner).clone();
            let is_same = kept.as_ref().is_some_and(|kept| {
                kept.topics.ptr_eq(&view.topics)
                    && kept.subscriptions.ptr_eq(&view.subscriptions)
                    && kept.settings.ptr_eq(&view.settings)
                    && kept.store == view.store
            });
            let Some(cluster) = view.cluster else { continue };
            let leads = self.group.get().is_leader_ready;
            if view.store.is_none() {
                looks += 1;
                if (leads || looks > LOOKS_MAX)
                    && let Err(error) = self.agree().await
                {
                    tracing::warn!(%error, "failed to commit the cluster's object store; will retry");
                    pause = LOOK;
                }
                continue;
            }
            pause = LOOK;
            // Write nothing to a store that is not the cluster's.
            if self.archivist.belongs(cluster).await.is_err() {
                continue;
            }
            if let Err(error) = self.sign(cluster).await {
                tracing::warn!(%error, "failed to write the node marker to the object store; will retry");
            }
            if !leads {
                continue;
            }
            if !is_same {
                match self.archivist.keep_metadata(cluster, &view).await {
                    Ok(()) => kept = Some(view.clone()),
                    Err(error) => tracing::warn!(%error, "failed to upload the metadata backup; will retry"),
                }
            }
            // Collect one partition per pass, so that metadata uploads are not delayed.
            cleaner.clear_up(&self.archivist, cluster, &view).await;
        }
    }

    /// Writes the node marker for this boot if it is missing.
    async fn sign(&self, cluster: ClusterId) -> Result<(), String> {
        match self.archivist.unseen(cluster, &[self.run]).await? {
            Some(_) => self.archivist.sign(cluster, self.run).await,
            None => Ok(()),
        }
    }

    /// Proposes this node's object store as the cluster's.
    async fn agree(&self) -> Result<(), String> {
        let Some(request) = self.archivist.adopt(self.run).await? else { return Ok(()) };
        let (answer, answered) = oneshot::channel();
        // Any outcome other than a rejection shows up in the metadata.
        if self.control.send(Asked { request, answer }).await.is_ok()
            && let Ok(ControlResponse::Refused(why)) = answered.await
        {
            return Err(why.to_string());
        }
        Ok(())
    }
}

impl Archivist {
    /// Uploads the metadata and deletes older backups.
    pub(super) async fn keep_metadata(
        &self,
        cluster: ClusterId,
        view: &View,
    ) -> Result<(), String> {
        // Backups made after an unsafe recovery must outrank those of the nodes that were left
        // behind.
        let version = (view.successions() << 48) + view.version.0;
        let (prefix, snapshot) = (prefix(cluster), view.snapshot());
        let name = format!("{prefix}{version:016x}");
        let older = Older::From(prefix.clone());
        self.keep(cluster, (&prefix, &name), snapshot.into(), older).await
    }
}
