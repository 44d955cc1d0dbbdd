//! The backups in one location: their objects, and the deletion of those that none uses (rule BK4).
//!
//! | Object below `backups/` | Content |
//! |---|---|
//! | `index/CLUSTER/NAME` | The summary, with the name and hash of the manifest |
//! | `CLUSTER/data/OPERATION-ID` | A manifest, segment, chunk, or checkpoint above 16 KiB |
//! | `CLUSTER/keys/…` | The wrapped keys, if the cluster is encrypted |
//!
//! `OPERATION` and `ID` have 16 hexadecimal digits each, so the names sort by operation.
//!
//! A backup exists once its summary does, so the summary is written last and deleted first. Backups
//! share objects. A deletion therefore reads all remaining manifests of the cluster, and removes
//! only the objects that none of them names.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::cluster::backups::BackupName;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::ClusterId;
use sprawl_core::zoo::is_planted;
use sprawl_io::archive::ArchiveReadError;
use sprawl_io::archive::backups::{BackupStore, LocationError};
use sprawl_server_service::{Service, ServiceError};

use crate::manifest::{self, Manifest, ObjectRef, Summary};

/// The folder of the summaries, which are named `CLUSTER/NAME` in it.
const INDEX: &str = "index/";
/// The number of small requests in flight.
pub(crate) const REQUESTS_MAX: usize = 8;

/// A location of backups.
#[derive(Clone)]
pub(crate) struct Repository {
    pub(crate) store: BackupStore,
}

impl Repository {
    pub(crate) fn open(service: &Service, location: Option<&str>) -> Result<Self, ServiceError> {
        match service.node().backup_store(location) {
            Ok(store) => Ok(Self { store }),
            Err(error @ LocationError::Malformed) => Err(ServiceError::invalid("location", error)),
            Err(error) => Err(ServiceError::Conflict(error.to_string())),
        }
    }

    /// Lists the complete backups of all clusters.
    pub(crate) async fn names(&self) -> Result<Vec<(ClusterId, BackupName)>, ArchiveReadError> {
        let parse = |name: &String| {
            let (cluster, name) = name.strip_prefix(INDEX)?.split_once('/')?;
            cluster.parse().ok().zip(name.parse().ok())
        };
        Ok(self.store.list(INDEX).await?.iter().filter_map(parse).collect())
    }

    /// Returns the readable summaries of a cluster, oldest first.
    pub(crate) async fn summaries(&self, of: ClusterId) -> Result<Vec<Summary>, ArchiveReadError> {
        let mut all = Vec::new();
        for (cluster, name) in self.names().await?.into_iter().filter(|(id, _)| *id == of) {
            match self.summary(cluster, &name).await {
                Ok(summary) => all.push(summary),
                Err(error) if is_permanent(&error) => tracing::warn!(%error, "skipping a backup"),
                Err(error) => return Err(error),
            }
        }
        all.sort_by_key(|summary| summary.operation);
        Ok(all)
    }

    pub(crate) async fn has(&self, of: ClusterId, name: &BackupName) -> Result<bool, ServiceError> {
        Ok(self.store.size(&summary_name(of, name)).await?.is_some())
    }

    pub(crate) async fn summary(
        &self,
        cluster: ClusterId,
        name: &BackupName,
    ) -> Result<Summary, ArchiveReadError> {
        let object = summary_name(cluster, name);
        let summary = manifest::unseal::<Summary>(&self.store.get(&object, 0).await?).await;
        summary
            .filter(|it| (it.cluster, &it.name) == (cluster, name))
            .ok_or_else(|| corrupt(&object))
    }

    pub(crate) async fn manifest(&self, summary: &Summary) -> Result<Manifest, ArchiveReadError> {
        let manifest = manifest::unseal(&self.read(&summary.manifest).await?).await;
        manifest.ok_or_else(|| corrupt(&summary.manifest.name))
    }

    /// Returns a backup's manifest, and the metadata in it.
    pub(crate) async fn contents(
        &self,
        summary: &Summary,
    ) -> Result<(Manifest, View), ArchiveReadError> {
        let manifest = self.manifest(summary).await?;
        let view =
            View::restore(&manifest.metadata).map_err(|_| corrupt(&summary.manifest.name))?;
        Ok((manifest, view))
    }

    /// Reads an object, and checks its hash.
    pub(crate) async fn read(&self, object: &ObjectRef) -> Result<Bytes, ArchiveReadError> {
        let content = self.store.get(&object.name, object.bytes).await?;
        let is_intact = manifest::hash(&content).await == object.hash;
        if is_intact { Ok(content) } else { Err(corrupt(&object.name)) }
    }

    /// Writes an object of an operation. `id` distinguishes it from the operation's others.
    pub(crate) async fn write(
        &self,
        cluster: ClusterId,
        operation: u64,
        id: u64,
        content: Bytes,
    ) -> Result<ObjectRef, ArchiveReadError> {
        let name = format!("{}{operation:016x}-{id:016x}", data_folder(cluster));
        let bytes = content.len() as u64;
        let hash = manifest::hash(&content).await;
        self.store.put(&name, content).await?;
        Ok(ObjectRef { name, bytes, hash })
    }

    /// Makes a backup complete.
    pub(crate) async fn publish(&self, summary: &Summary) -> Result<(), ArchiveReadError> {
        let name = summary_name(summary.cluster, &summary.name);
        self.store.put(&name, manifest::seal(summary).await).await?;
        self.store.check_place(summary.cluster).await?;
        self.summary(summary.cluster, &summary.name).await.map(drop)
    }

    /// Deletes backups of a cluster, and then the objects that no other one uses. Objects of the
    /// operations from `running` on stay: their backups may be incomplete.
    pub(crate) async fn delete(
        &self,
        cluster: ClusterId,
        names: &[BackupName],
        running: u64,
    ) -> Result<(), ArchiveReadError> {
        for name in names {
            self.store.remove(&summary_name(cluster, name)).await?;
        }
        let folder = data_folder(cluster);
        let mut unused: BTreeSet<String> = self.store.list(&folder).await?.into_iter().collect();
        let first_kept = format!("{folder}{running:016x}");
        unused.retain(|name| *name < first_kept);
        // A backup that cannot be read may use any object, so its error ends the deletion.
        let others = self.names().await?.into_iter().filter(|(id, _)| *id == cluster);
        for (_, name) in others {
            if is_planted("shared-objects-deleted") {
                continue;
            }
            let blocked = |error| {
                let reason = format!(
                    "the deleted backup's objects stay, because backup '{name}' may use them: \
                     {error}"
                );
                ArchiveReadError::Damaged(reason)
            };
            let summary = self.summary(cluster, &name).await.map_err(blocked)?;
            for object in
                self.manifest(&summary).await.map_err(blocked)?.objects().chain([&summary.manifest])
            {
                unused.remove(&object.name);
            }
        }
        let removals =
            stream::iter(unused).map(|name| async move { self.store.remove(&name).await });
        removals.buffer_unordered(REQUESTS_MAX).try_collect().await
    }
}

/// Whether a read would fail again.
pub(crate) fn is_permanent(error: &ArchiveReadError) -> bool {
    matches!(error, ArchiveReadError::Damaged(_) | ArchiveReadError::MissingKey(_))
}

fn summary_name(cluster: ClusterId, name: &BackupName) -> String {
    format!("{INDEX}{cluster}/{name}")
}

pub(crate) fn data_folder(cluster: ClusterId) -> String {
    format!("{cluster}/data/")
}

fn corrupt(name: &str) -> ArchiveReadError {
    ArchiveReadError::Damaged(format!("the object {name} is corrupt, or of a newer version"))
}
