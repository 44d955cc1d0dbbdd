//! The metadata in the object store: which topics there are, how they are kept, and who subscribes.
//! With them and the partitions' states a bucket says all that another cluster needs.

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

/// How often it is looked whether the object store has them as they are, and how often until the
/// nodes have agreed that it is theirs.
const LOOK: Duration = Duration::from_secs(5);
const FIRST_LOOK: Duration = Duration::from_millis(250);
/// After how many looks a node that does not lead has the nodes agree: whoever leads may have no
/// object store.
const LOOKS_MAX: u32 = 40;

/// What the names of a cluster's metadata begin with.
pub(super) fn prefix(cluster: ClusterId) -> String {
    format!("{cluster}/metadata/")
}

/// Leaves the node's sign there. While this node leads the group that agrees on the metadata it has
/// the nodes agree on the object store, and puts the metadata there whenever topics,
/// subscriptions or settings have changed. A version is the same on every node, and the highest
/// counts.
pub(crate) struct Copier {
    pub(crate) archivist: Archivist,
    /// This run of the node.
    pub(crate) run: (DiskId, Boot),
    pub(crate) view: Arc<RwLock<Arc<View>>>,
    pub(crate) group: Follower<RaftStatus>,
    pub(crate) control: mpsc::Sender<Asked<ControlRequest, ControlResponse>>,
    pub(crate) stopped: Follower<Option<Ended>>,
}

impl Copier {
    /// Runs until the node ends.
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
                    tracing::warn!(%error, "the nodes have not agreed yet on where they archive");
                    pause = LOOK;
                }
                continue;
            }
            pause = LOOK;
            // Nothing that is left in another one is of use.
            if self.archivist.belongs(cluster).await.is_err() {
                continue;
            }
            if let Err(error) = self.sign(cluster).await {
                tracing::warn!(%error, "the node is not seen in the object store yet");
            }
            if !leads {
                continue;
            }
            if !is_same {
                match self.archivist.keep_metadata(cluster, &view).await {
                    Ok(()) => kept = Some(view.clone()),
                    Err(error) => tracing::warn!(%error, "the metadata are not archived yet"),
                }
            }
            // One partition at a time: the metadata come first.
            cleaner.clear_up(&self.archivist, cluster, &view).await;
        }
    }

    /// Leaves the sign of this run where somebody has removed it, or nobody has left it yet.
    async fn sign(&self, cluster: ClusterId) -> Result<(), String> {
        match self.archivist.unseen(cluster, &[self.run]).await? {
            Some(_) => self.archivist.sign(cluster, self.run).await,
            None => Ok(()),
        }
    }

    /// Has the nodes agree that this is their object store.
    async fn agree(&self) -> Result<(), String> {
        let Some(request) = self.archivist.adopt(self.run).await? else { return Ok(()) };
        let (answer, answered) = oneshot::channel();
        // Whatever else has come of it is seen in the metadata.
        if self.control.send(Asked { request, answer }).await.is_ok()
            && let Ok(ControlResponse::Refused(why)) = answered.await
        {
            return Err(why.to_string());
        }
        Ok(())
    }
}

impl Archivist {
    /// Puts the metadata there, in the place of older ones.
    pub(super) async fn keep_metadata(
        &self,
        cluster: ClusterId,
        view: &View,
    ) -> Result<(), String> {
        // What a cluster says that went on without others counts before what these said last.
        let version = (view.successions() << 48) + view.version.0;
        let (prefix, snapshot) = (prefix(cluster), view.snapshot());
        let name = format!("{prefix}{version:016x}");
        let older = Older::From(prefix.clone());
        self.keep(cluster, (&prefix, &name), snapshot.into(), older).await
    }
}
