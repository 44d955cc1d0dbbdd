//! Makes a backup: takes a cut, copies it, and publishes its summary.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::backoff::Backoff;
use sprawl_core::cluster::backups::{BackupName, CutId, Phase};
use sprawl_core::cluster::metadata::is_own_topic;
use sprawl_core::time::WallTime;
use sprawl_core::zoo::is_planted;
use sprawl_server_service::ServiceError;
use sprawl_server_service::catalog::catalog_counts::CatalogCounts;
use tokio::time::sleep;

use crate::copy::{AttemptError, Copier};
use crate::cut::{self, Snapshot};
use crate::manifest::{self, Manifest, ObjectRef, Summary, TopicSummary};
use crate::repository::{REQUESTS_MAX, data_folder, is_permanent};
use crate::runner::{OperationRunner, TRANSFERS_MAX};

/// The cuts that one backup tries, and the pauses between them. They outlast a failover.
const ATTEMPTS_MAX: u32 = 10;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(4));

impl OperationRunner {
    pub(crate) async fn back_up(
        &self,
        is_full: bool,
        schedule: Option<&BackupName>,
    ) -> Result<(), ServiceError> {
        let service = &self.service;
        let number = self.operation.number;
        // What the archive has need not be read from the leaders, and no backup copies it twice.
        let time = match service.node().archive() {
            // A restore trusts the archive for the metadata and the cluster's own topics.
            Some(_) if self.skips_archive => {
                service.archives().archive_topics(is_own_topic).boxed().await?
            }
            Some(_) => service.archives().archive_topics(|_| true).boxed().await?,
            None => service.control_status().await?.time,
        };
        let previous = if is_full { None } else { self.previous_manifest().await? };
        let copier = Copier::new(self, previous);
        let mut backoff = BACKOFF.min;
        let mut attempt = 0;
        let result = loop {
            match self.attempt(&copier, CutId::new(number, attempt), time).boxed().await {
                Ok(summary) => break Ok(summary),
                Err(AttemptError::Retry(reason)) if attempt + 1 < ATTEMPTS_MAX => {
                    tracing::info!(reason, "taking another cut for the backup");
                }
                Err(AttemptError::Retry(reason)) => break Err(ServiceError::Unavailable(reason)),
                Err(AttemptError::Fatal(error)) => break Err(error),
            }
            sleep(backoff).await;
            backoff = BACKOFF.after(backoff);
            attempt += 1;
        };
        // A leader that this misses finds out from the catalog.
        cut::clear(service, CutId::new(number + 1, 0)).await.unwrap_or_default();
        let summary = Summary { schedule: schedule.cloned(), ..result? };
        // A later operation may have deleted the objects of one that was given up (rule BK4).
        self.check_current().await?;
        if is_planted("backup-completes-before-summary") {
            let repository = self.repository.clone();
            tokio::spawn(async move { repository.publish(&summary).await });
            return Ok(());
        }
        self.repository.publish(&summary).await?;
        service.archives().record_backup(time).await;
        Ok(())
    }

    /// Returns the manifest of the newest backup here whose objects this one can share.
    async fn previous_manifest(&self) -> Result<Option<Manifest>, ServiceError> {
        let mut all = self.repository.summaries(self.operation.backup.cluster).await?;
        all.retain(|summary| summary.is_encrypted == self.repository.store.is_encrypted());
        let Some(newest) = all.last() else { return Ok(None) };
        match self.repository.manifest(newest).await {
            Err(error) if is_permanent(&error) => Ok(None),
            other => Ok(Some(other?)),
        }
    }

    async fn attempt(
        &self,
        copier: &Copier<'_>,
        id: CutId,
        time: WallTime,
    ) -> Result<Summary, AttemptError> {
        let snapshot = cut::take(&self.service, id).boxed().await;
        let mut snapshot = snapshot.map_err(|error| AttemptError::Retry(error.to_string()))?;
        let cluster = self.operation.backup.cluster;
        let mut total = 0;
        for (_, image) in &mut snapshot.partitions {
            image.evict_archived();
            let archived = image.segments(cluster).into_iter().map(|(_, one)| one.object_bytes);
            total += archived.sum::<u64>() + image.local_bytes();
        }
        self.enter(Phase::Copying, total);
        let copies = snapshot.partitions.iter().map(|(of, image)| copier.copy(of, image).boxed());
        let copies = stream::iter(copies.collect::<Vec<_>>()).buffered(TRANSFERS_MAX);
        let partitions = copies.try_collect().await?;
        let manifest = Manifest { metadata: snapshot.view.snapshot().into(), partitions };
        let object = copier.write(manifest::seal(&manifest).await).await?;
        let all = manifest.objects().chain([&object]).cloned().collect();
        self.check_presence(copier, all).await?;
        Ok(self.summarize(&snapshot, time, &manifest, object, copier.uploaded()))
    }

    /// Checks that the store has all objects, including those of earlier backups.
    async fn check_presence(
        &self,
        copier: &Copier<'_>,
        mut objects: Vec<ObjectRef>,
    ) -> Result<(), AttemptError> {
        let cluster = self.operation.backup.cluster;
        self.repository.store.check_place(cluster).await?;
        // Only the objects that the listing does not confirm cost a request each.
        let listed = self.repository.store.listed_sizes(&data_folder(cluster)).await;
        objects.retain(|object| listed.get(&object.name) != Some(&object.bytes));
        let checks = stream::iter(objects).map(|object| async move {
            let size = self.repository.store.size(&object.name).await?;
            Ok::<_, AttemptError>((size != Some(object.bytes)).then_some(object))
        });
        let checked: Vec<_> = checks.buffer_unordered(REQUESTS_MAX).try_collect().await?;
        let lost: Vec<ObjectRef> = checked.into_iter().flatten().collect();
        copier.forget(&lost);
        let Some(ObjectRef { name, .. }) = lost.first() else { return Ok(()) };
        Err(AttemptError::Retry(format!("the object {name} is missing or truncated")))
    }

    fn summarize(
        &self,
        snapshot: &Snapshot,
        time: WallTime,
        contents: &Manifest,
        manifest: ObjectRef,
        uploaded_bytes: u64,
    ) -> Summary {
        let view = &snapshot.view;
        let mut topics = BTreeMap::new();
        let all = snapshot.partitions.iter().zip(&contents.partitions);
        for ((partition, image), copy) in all.filter(|((it, _), _)| !it.topic.is_internal()) {
            let name = &partition.topic;
            let topic = topics.entry(name).or_insert_with(|| TopicSummary {
                name: name.clone(),
                messages: 0,
                bytes: 0,
                newest: None,
                offsets: vec![Default::default(); view.topics[name].partitions.len()],
                subscriptions: view
                    .subscriptions
                    .by_topic()
                    .get(name)
                    .map_or_else(Vec::new, |it| it.to_vec()),
            });
            topic.messages += image.messages();
            topic.bytes += copy.bytes();
            topic.newest = topic.newest.max(image.newest());
            topic.offsets[partition.number as usize] = image.offsets();
        }
        let CatalogCounts { schemas, functions, jobs, connectors } = CatalogCounts::of(view);
        Summary {
            name: self.operation.backup.name.clone(),
            cluster: self.operation.backup.cluster,
            schedule: None,
            time,
            cut_time: snapshot.time.max(time),
            pause_millis: snapshot.pause.as_millis() as u64,
            bytes: contents.objects().chain([&manifest]).map(|object| object.bytes).sum(),
            uploaded_bytes,
            is_encrypted: self.repository.store.is_encrypted(),
            topics: topics.into_values().collect(),
            subscriptions: view.subscriptions.len() as u64,
            users: view.settings.access().users.len() as u64,
            schemas,
            functions: functions as u64,
            jobs: jobs as u64,
            connectors: connectors as u64,
            operation: self.operation.number,
            manifest,
        }
    }
}
