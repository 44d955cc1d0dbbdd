//! The steps of a promotion (rules F15 and F17 to F19). `PromotionMachine` decides their order.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::command::{Command, RangeCommand};
use sprawl_core::cluster::metadata::CatalogChange;
use sprawl_core::mirror::{PromotionMachine, PromotionStage, PromotionStep, StepOutcome};
use sprawl_core::time::Now;
use sprawl_server_service::ServiceError;

use crate::Mirrors;
use crate::definition::{Attempt, Mirror, Phase, Rollback, TopicLink};
use crate::differences::Comparison;
use crate::link::LinkError;
use crate::monitor::SyncedVersions;
use crate::promotion::end_copying;
use crate::protocol::{Listing, ReplyBody, SealRequest, SourceAction, SourceRequest, Survey};
use crate::source::CONCURRENT_REQUESTS;
use crate::supervisor::Worker;
use crate::topics::plan_topic;
use crate::workflow::StepRunner;

/// The executor of one stage.
struct Switchover {
    worker: Worker,
    attempt: Attempt,
    synced: SyncedVersions,
    /// The topics that this run has made read-only at the source.
    sealed: Vec<TopicLink>,
}

impl Mirrors {
    pub(crate) async fn run_promotion(
        &self,
        mirror: Mirror,
        stage: PromotionStage,
        attempt: Option<Attempt>,
    ) {
        let mut attempt = attempt.unwrap_or_else(|| self.new_attempt(&self.service.view()));
        if let Phase::SwitchingOver(id) = mirror.phase {
            attempt.id = id;
        }
        let now = Now { wall: self.service.now(), ..Now::default() };
        let name = mirror.name.clone();
        let worker = Worker::new(self, mirror);
        let runner =
            Switchover { worker, attempt, synced: SyncedVersions::default(), sealed: Vec::new() };
        self.drive(&name, PromotionMachine::resume(stage, now), runner).await;
    }
}

impl Worker {
    /// Asks the source for all that a switchover must carry over. Fails if none can succeed.
    pub(crate) async fn survey(&self, state: bool) -> Result<(Listing, Survey), ServiceError> {
        let refuse = |reason: String| Err(ServiceError::Conflict(reason));
        if !self.mirror.is_active() || self.mirror.source_cluster.is_none() {
            return refuse(
                "only a running mirror can switch over; resume it, or promote it by force".into(),
            );
        }
        let request = SourceRequest { survey: true, state, ..self.request(SourceAction::List) };
        let ReplyBody::Survey(listing, survey) = self.link.ask(&request).await?.body else {
            return Err(LinkError::malformed().into());
        };
        self.note_listing(&listing);
        let service = &self.mirrors.service;
        let view = self.mirrors.service.view();
        // A topic that waits for a quota would be left behind.
        if let Some(cause) = self.mirrors.state.ownership(service, &view, &self.mirror).suspension {
            return refuse(format!("the mirror is suspended: {cause}"));
        }
        for link in self.mirror.owned_links(&view) {
            if let Some(failure) = link.failure {
                return refuse(format!("{}: {failure}", link.topic));
            }
        }
        let is_copied = |topic| self.mirror.owns(&view, topic) || !view.topics.contains_key(topic);
        if let Some(topic) = survey.unmanaged.iter().find(|topic| is_copied(*topic)) {
            return refuse(format!("the mirror's token needs manage on '{topic}' at the source"));
        }
        Ok((listing, survey))
    }

    pub(crate) fn compare(&self, listing: &Listing, survey: &Survey) -> Comparison {
        Comparison::of(&self.mirror, &self.mirrors.service.view(), listing, survey)
    }
}

impl StepRunner<PromotionStep> for Switchover {
    async fn run(&mut self, step: PromotionStep) -> Result<StepOutcome, ServiceError> {
        match step {
            PromotionStep::Prepare => return self.prepare().await,
            PromotionStep::Seal => self.seal().await?,
            PromotionStep::CatchUp => self.catch_up().await?,
            PromotionStep::CopyState => return self.copy_state().await,
            PromotionStep::Commit => return self.commit().await,
            PromotionStep::Abort { reason, is_refusal } => {
                self.store_rollback(Some(Rollback { reason, is_refusal, is_done: false })).await?;
            }
            PromotionStep::Unseal => self.unseal().await?,
            PromotionStep::EndRollback => {
                let done = self.attempt.rollback.clone().map(|it| Rollback { is_done: true, ..it });
                self.store_rollback(done).await?;
            }
            PromotionStep::Release => self.worker.mirrors.release(&self.worker.mirror).await?,
        }
        Ok(StepOutcome::Done)
    }
}

impl Switchover {
    async fn prepare(&mut self) -> Result<StepOutcome, ServiceError> {
        let (listing, survey) = self.worker.survey(false).await?;
        self.worker.sync(&listing, &mut self.synced).await?;
        let differences = self.worker.compare(&listing, &survey).summary();
        Ok(differences.map_or(StepOutcome::Done, StepOutcome::Differs))
    }

    async fn seal(&mut self) -> Result<(), ServiceError> {
        let view = self.worker.mirrors.service.view();
        let mirror = &self.worker.mirror;
        // The rollback unseals the links of a later view, which then include these.
        if mirror.reread(&view)?.phase != mirror.phase {
            return Err(ServiceError::Conflict("the switchover has ended".to_owned()));
        }
        self.sealed = mirror.owned_links(&view);
        Ok(self.send_seal(&self.sealed, true).await?)
    }

    async fn unseal(&self) -> Result<(), ServiceError> {
        let mut links = self.worker.mirror.links(&self.worker.mirrors.service.view());
        let first = self.send_seal(&links, false).await;
        if !matches!(first, Err(LinkError::Fatal(_))) {
            return Ok(first?);
        }
        // The source refuses a topic that the token no longer covers, and an earlier release also
        // one that was deleted.
        let listing = self.worker.list().await?;
        let is_listed = |link: &TopicLink| listing.topics.iter().any(|one| one.name == link.topic);
        links.retain(|link| is_listed(link) || link.seen > listing.version);
        Ok(self.send_seal(&links, false).await?)
    }

    async fn send_seal(&self, links: &[TopicLink], read_only: bool) -> Result<(), LinkError> {
        let topics = links.iter().map(|link| link.topic.to_string()).collect();
        let promotion = Some(format!("{:x}.{:016x}", self.worker.mirror.token, self.attempt.id));
        self.worker.link.seal(&SealRequest { topics, read_only, promotion }).await
    }

    async fn catch_up(&self) -> Result<(), ServiceError> {
        let Worker { mirrors, counters, .. } = &self.worker;
        counters.latest().lags.clear();
        self.worker.measure_lag().await?;
        let lags = counters.latest().lags.clone();
        for TopicLink { topic, source_partitions, .. } in &self.sealed {
            for number in 0..source_partitions.len() as u32 {
                let own = mirrors.mirror_end(topic, number).await.ok().map(|own| own.end);
                let source = lags.get(&(topic.clone(), number));
                if !source.is_some_and(|(source, _)| source.is_sealed && Some(source.end) == own) {
                    let detail = format!(
                        "partition {number} of '{topic}' has not caught up; the link is too slow, \
                         or a transaction is open"
                    );
                    return Err(ServiceError::Unavailable(detail));
                }
            }
        }
        Ok(())
    }

    async fn copy_state(&self) -> Result<StepOutcome, ServiceError> {
        let Worker { mirrors, mirror, .. } = &self.worker;
        let (listing, survey) = self.worker.survey(true).await?;
        let view = mirrors.service.view();
        for topic in &listing.topics {
            if !view.topics.contains_key(&topic.name)
                || !plan_topic(mirror, &view, topic, listing.version).is_empty()
            {
                return Ok(StepOutcome::Outdated(format!(
                    "the source has changed '{}'",
                    topic.name
                )));
            }
        }
        if listing.schema_revision != self.synced.schema_revision {
            return Ok(StepOutcome::Outdated("the source has changed its schemas".to_owned()));
        }
        mirrors.import_consumers(mirror, &survey.consumers).await?;
        for (topic, number, list) in &survey.barriers {
            if mirror.owns(&view, topic) {
                let copy = RangeCommand::CopyBarriers(mirror.token, list.clone());
                mirrors.command_partition(topic, *number, Command::Range(copy)).await?;
            }
        }
        let copied = survey.acks.iter().filter(|(_, topic, ..)| mirror.owns(&view, topic));
        let imports: Vec<_> = copied
            .map(|(id, topic, number, acks)| mirrors.import_acks(mirror, id, topic, *number, acks))
            .collect();
        stream::iter(imports)
            .buffer_unordered(CONCURRENT_REQUESTS.get())
            .try_collect::<()>()
            .await?;
        mirrors.import_kafka_groups(mirror, &survey.kafka).await?;
        let differences = self.worker.compare(&listing, &survey).summary();
        Ok(differences.map_or(StepOutcome::Done, StepOutcome::Differs))
    }

    async fn commit(&self) -> Result<StepOutcome, ServiceError> {
        let service = &self.worker.mirrors.service;
        service
            .edit_catalog(|view| {
                let mirror = self.worker.mirror.reread(view)?;
                if mirror.phase != Phase::SwitchingOver(self.attempt.id) {
                    return Ok((CatalogChange::default(), StepOutcome::Done));
                }
                if mirror.owned_links(view) != self.sealed {
                    let outcome = StepOutcome::Outdated("the topics have changed".to_owned());
                    return Ok((CatalogChange::default(), outcome));
                }
                let attempt = Attempt { due: service.now(), ..self.attempt.clone() };
                Ok((end_copying(view, mirror, false, &attempt), StepOutcome::Done))
            })
            .await
    }

    /// Stores a stage of the rollback, unless the stage of this run has ended.
    async fn store_rollback(&self, rollback: Option<Rollback>) -> Result<(), ServiceError> {
        let service = &self.worker.mirrors.service;
        let own = &self.worker.mirror;
        let attempt = Attempt { due: service.now(), rollback, ..self.attempt.clone() };
        service
            .edit_catalog(|view| {
                let mut mirror = own.reread(view)?;
                let mut change = CatalogChange::default();
                let is_later = mirror.attempt(view).is_some_and(|it| it.id > attempt.id);
                if mirror.phase == own.phase && (mirror.phase != Phase::Following || !is_later) {
                    mirror.phase = Phase::Following;
                    change.updates = vec![
                        mirror.store(view.level),
                        mirror.store_attempt(Some(&attempt), view.level),
                    ];
                }
                Ok((change, ()))
            })
            .await
    }
}
