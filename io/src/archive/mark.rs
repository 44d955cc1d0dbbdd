//! Which object store is the cluster's. Its nodes agree on the first one, which the node that found
//! it without one has marked; from then on nothing is archived where that mark is missing: neither
//! in another bucket, nor in the folder below a disk that is not mounted.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::origin::StoreMark;
use sprawl_core::ids::{Boot, ClusterId, DiskId};
use sprawl_core::zoo::{Bug, planted};

use super::Archivist;
use super::looks::Look;

/// What a mark holds: its name says all.
const CONTENT: Bytes = Bytes::from_static(b"a cluster archives here\n");

const NOT_AGREED: &str = "the nodes have not agreed yet on where they archive";
const ANOTHER: &str = "this node has another object store than its cluster, or that was emptied: \
                       give it the one of the others, or copy all objects there; if they are lost \
                       for good, `sprawlctl archive adopt`";

/// Whether the mark was there that was looked for last.
#[derive(Debug, Default)]
pub(super) struct Marked(Mutex<Option<Look<StoreMark>>>);

impl Marked {
    fn know(&self, mark: StoreMark) -> Option<bool> {
        let known = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known?.says(&mark)
    }

    fn learn(&self, mark: StoreMark, is_there: bool) {
        let look = Look::new(mark, is_there);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(look);
    }
}

impl Archivist {
    /// Whether the cluster archives here, as it was a moment ago; an error says why nothing is put
    /// here.
    pub(super) async fn belongs(&self, cluster: ClusterId) -> Result<(), String> {
        match self.view().store.and_then(|mark| self.marked.know(mark)) {
            Some(true) => Ok(()),
            Some(false) if !planted(Bug::AnyStoreTaken) => Err(ANOTHER.to_owned()),
            Some(false) | None => self.still_belongs(cluster).await,
        }
    }

    /// Whether it does now.
    pub(super) async fn still_belongs(&self, cluster: ClusterId) -> Result<(), String> {
        let agreed = self.view().store;
        // Where there is none to be found it is asked for one all the same.
        let name =
            agreed.map_or_else(|| format!("{cluster}/store/none"), |mark| mark.name(cluster));
        // Where the object store does not answer, that is what is wrong.
        let is_there = self.has(&name).await?;
        self.marked.learn(agreed.ok_or(NOT_AGREED)?, is_there);
        if is_there || planted(Bug::AnyStoreTaken) { Ok(()) } else { Err(ANOTHER.to_owned()) }
    }

    /// Marks this object store, and says what makes it the cluster's; nothing where it is that.
    ///
    /// # Errors
    ///
    /// Why it is not marked; to be tried again.
    pub async fn adopt(
        &self,
        (disk, boot): (DiskId, Boot),
    ) -> Result<Option<ControlRequest>, String> {
        let view = self.view();
        let cluster = view.cluster.ok_or("the node belongs to no cluster yet")?;
        if view.store.is_some() && self.still_belongs(cluster).await.is_ok() {
            return Ok(None);
        }
        let store = StoreMark { disk, boot, version: view.version };
        let name = store.name(cluster);
        let marked = self.send(&name, CONTENT).await;
        marked.map_err(|error| format!("the object {name}: {error}"))?;
        Ok(Some(ControlRequest::Archive { store, instead_of: view.store }))
    }
}
