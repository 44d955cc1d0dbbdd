//! Watches a mirror's source. On the coordinating node, it also syncs topics, consumers and
//! schemas.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::metadata::CatalogChange;
use sprawl_core::ids::ChangeIndex;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_server_service::ServiceError;
use tokio::time::{Instant, sleep};

use crate::definition::Mirror;
use crate::link::LinkError;
use crate::protocol::{Listing, Position, ReplyBody, SourceAction, SourceRequest};
use crate::supervisor::Worker;
use crate::topics::conflicts;

/// The pause between two rounds, on the coordinating node and on the others.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
const WATCH_INTERVAL: Duration = Duration::from_secs(3);
/// The time after which a source that has never answered counts as a wrong address.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of the source that has been applied.
#[derive(Default)]
pub(crate) struct SyncedVersions {
    version: ChangeIndex,
    pub(crate) schema_revision: u64,
}

/// Runs until it is dropped. A paused mirror still measures its lag.
pub(crate) async fn run(worker: Arc<Worker>) {
    let started = Instant::now();
    let mut synced = SyncedVersions::default();
    while worker.mirror.failure.is_none() {
        let syncs = worker.mirror.is_active()
            && worker
                .mirrors
                .service
                .actors()
                .check_grants(&worker.mirror.actor(Vec::new()))
                .is_ok()
            && worker.mirrors.coordinates_mirrors(&worker.mirrors.service.view());
        match worker.list().await {
            Ok(listing) if syncs && worker.mirrors.is_in_phase(&worker.mirror) => {
                let error = worker.sync(&listing, &mut synced).await.err();
                worker.counters.latest().sync_error = error.map(|error| error.to_string());
            }
            Ok(_) => worker.counters.latest().sync_error = None,
            Err(LinkError::Fatal(reason)) if syncs => worker.fail(reason).await,
            Err(error)
                if syncs
                    && worker.mirror.source_cluster.is_none()
                    && started.elapsed() >= FIRST_CONTACT_TIMEOUT =>
            {
                worker.fail(format!("{error}; check its address, and resume the mirror")).await;
            }
            Err(_) => {}
        }
        if worker.counters.latest().link_error.is_none() {
            drop(worker.measure_lag().await);
        }
        sleep(if syncs { SYNC_INTERVAL } else { WATCH_INTERVAL }).await;
    }
}

impl Worker {
    /// Lists the source's topics. The first reply fixes the source's identity.
    pub(crate) async fn list(&self) -> Result<Listing, LinkError> {
        let reply = self.link.ask(&self.request(SourceAction::List)).await;
        self.counters.latest().link_error = reply.as_ref().err().map(ToString::to_string);
        let reply = reply?;
        let ReplyBody::Listing(listing) = reply.body else { return Err(LinkError::malformed()) };
        if self.mirror.source_cluster.is_none() {
            self.edit(|mirror| {
                mirror.source_cluster = mirror.source_cluster.or(Some(reply.cluster))
            })
            .await;
            return Err(LinkError::Unreachable("the mirror is starting".to_owned()));
        }
        self.note_listing(&listing);
        Ok(listing)
    }

    /// Records the listed topics whose names are taken or missing here.
    pub(crate) fn note_listing(&self, listing: &Listing) {
        let view = self.mirrors.service.view();
        let mut latest = self.counters.latest();
        latest.conflicts = conflicts(&view, listing);
        let names = listing.topics.iter().map(|topic| &topic.name);
        latest.missing = names.filter(|name| !view.topics.contains_key(*name)).cloned().collect();
    }

    /// Copies the schemas, topics and consumers. Each part is tried even if another one fails.
    pub(crate) async fn sync(
        &self,
        listing: &Listing,
        synced: &mut SyncedVersions,
    ) -> Result<(), ServiceError> {
        // Another node of the source may answer next, with older metadata.
        if listing.version < synced.version {
            return Ok(());
        }
        synced.version = listing.version;
        let mut schemas = Ok(());
        if listing.schema_revision != synced.schema_revision {
            schemas = self.sync_schemas().await;
        }
        if schemas.is_ok() {
            synced.schema_revision = listing.schema_revision;
        }
        self.mirrors.sync_topics(&self.mirror, listing).await?;
        self.sync_consumers().await?;
        schemas
    }

    async fn sync_consumers(&self) -> Result<(), ServiceError> {
        let reply = self.link.ask(&self.request(SourceAction::Consumers)).await?;
        let ReplyBody::Consumers(consumers) = reply.body else {
            return Err(LinkError::malformed().into());
        };
        self.mirrors.import_consumers(&self.mirror, &consumers).await
    }

    async fn sync_schemas(&self) -> Result<(), ServiceError> {
        let reply = self.link.ask(&self.request(SourceAction::Subjects)).await?;
        let ReplyBody::Subjects(subjects) = reply.body else {
            return Err(LinkError::malformed().into());
        };
        let mut copied = Ok(());
        for id in self.mirrors.service.schemas().missing_schemas(&subjects) {
            let request =
                SourceRequest { action: SourceAction::Schema, number: id, ..Default::default() };
            let ReplyBody::Schema(schema) = self.link.ask(&request).await?.body else {
                return Err(LinkError::malformed().into());
            };
            match self.mirrors.service.schemas().import_schema(id, &schema).await {
                // A schema that this cluster refuses must not hold up the others.
                refused @ Err(ServiceError::Conflict(_)) => copied = copied.and(refused),
                other => other?,
            }
        }
        copied.and(self.mirrors.service.schemas().import_subjects(&subjects).await)
    }

    /// Asks the source how far ahead of this cluster each partition is.
    pub(crate) async fn measure_lag(&self) -> Result<(), LinkError> {
        let view = self.mirrors.service.view();
        let mut partitions = Vec::new();
        for link in self.mirror.links(&view) {
            for (number, source) in (0..).zip(&link.source_partitions) {
                let local = view.partition_number(&link.topic, number);
                partitions
                    .extend(local.map(|local| (link.topic.clone(), number, local.id, *source)));
            }
        }
        let ends = self.mirrors.local_ends(partitions.iter().map(|one| one.2).collect()).await;
        let mut request = SourceRequest { action: SourceAction::Lag, ..Default::default() };
        for (topic, partition, local, _) in &partitions {
            let offset = ends.get(local).map_or(0, |end| end.0);
            request.positions.push(Position {
                topic: topic.to_string(),
                partition: *partition,
                offset,
            });
        }
        let reply = self.link.ask(&request).await;
        let now = self.mirrors.service.now();
        let mut latest = self.counters.latest();
        latest.link_error = reply.as_ref().err().map(ToString::to_string);
        let ReplyBody::Lags(lags) = reply?.body else { return Err(LinkError::malformed()) };
        latest.contact = Some(now);
        let held = std::mem::take(&mut latest.held);
        for ((topic, number, local, source), lag) in partitions.into_iter().zip(lags) {
            let lag = lag.filter(|lag| lag.partition == source);
            let Some((mut lag, &end)) = lag.zip(ends.get(&local)) else { continue };
            // Behind an open transaction, the source cannot read a message to tell its age.
            if lag.age == 0 && lag.end > end {
                let since = held.get(&(local, end)).copied().unwrap_or(now);
                latest.held.insert((local, end), since);
                lag.age = now.0.saturating_sub(since.0);
            }
            latest.lags.insert((topic, number), (lag, now));
        }
        Ok(())
    }

    async fn fail(&self, reason: String) {
        tracing::error!(mirror = self.mirror.name, reason, "stopped a mirror");
        self.edit(|mirror| mirror.failure = Some(reason.clone())).await;
    }

    /// Changes the stored mirror, unless its connection has changed since this worker started.
    /// After a failure, the next round tries again.
    async fn edit(&self, change: impl Fn(&mut Mirror)) {
        let edited = self.mirrors.service.edit_catalog(|view| {
            let mut mirror = self.mirror.reread(view)?;
            let mut edit = CatalogChange::default();
            if mirror.follows() && mirror.connection == self.mirror.connection {
                change(&mut mirror);
                edit.updates.push(mirror.store(view.level));
            }
            Ok::<_, ServiceError>((edit, ()))
        });
        if let Err(error) = edited.await {
            tracing::warn!(mirror = self.mirror.name, %error, "failed to record a mirror's state");
        }
    }

    pub(crate) fn request(&self, action: SourceAction) -> SourceRequest {
        let names =
            self.mirror.patterns.iter().map(|pattern| pattern.as_str().to_owned()).collect();
        let growths = self.mirrors.service.view().level >= SAFE_DEFAULTS_LEVEL;
        SourceRequest { action, names, dead_letters: true, growths, ..Default::default() }
    }
}
