//! Turns a former primary into a mirror of the cluster that replaced it (rule F16).

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sprawl_core::broker::command::MirrorEnd;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{CatalogChange, View, WriteMode};
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::mirror::{FailbackMachine, FailbackStep, OnDivergence, StepOutcome};
use sprawl_core::zoo::is_planted;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};
use utoipa::ToSchema;

use crate::Mirrors;
use crate::admin::{check_room, storing};
use crate::definition::{Connection, FailbackRecord, Mirror, TopicLink, origin_of};
use crate::link::{Link, LinkError};
use crate::protocol::{Listing, PromotionRecord, ReplyBody, SourceAction, SourceRequest};
use crate::source::sealed_by_key;
use crate::status::MirrorInfo;
use crate::topics::{CHANGE_TOPICS_MAX, has_lost_messages};
use crate::workflow::StepRunner;

/// The time for which a request waits for a step that keeps failing.
const OBSTACLE_WAIT: Duration = Duration::from_secs(30);

/// The treatment of messages that the former primary has, and the promoted cluster lacks.
///
/// This is a stored form: append new variants at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DivergedPolicy {
    /// Fails the failback.
    Refuse,
    /// Copies them to another topic.
    Keep,
    /// Deletes them.
    Discard,
}

/// Messages of the former primary that the promoted cluster lacks.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = DivergedRange)]
pub struct Diverged {
    /// Topic name.
    #[schema(value_type = String)]
    pub topic: TopicName,
    /// Partition number.
    pub partition: u32,
    /// First offset.
    #[schema(value_type = u64)]
    pub from: Offset,
    /// Offset after the last one.
    #[schema(value_type = u64)]
    pub until: Offset,
    /// Topic that holds a copy of them.
    #[schema(value_type = Option<String>)]
    pub kept_in: Option<TopicName>,
}

/// The outcome of a failback.
#[derive(Debug)]
pub struct Failback {
    /// `None` if the failback was refused because messages diverged.
    pub mirror: Option<MirrorInfo>,
    /// The ranges that the other cluster lacks.
    pub diverged: Vec<Diverged>,
}

/// The executor of a failback's steps, with the result of its comparison.
struct FailbackRun {
    mirrors: Mirrors,
    record: FailbackRecord,
    listing: Option<Listing>,
    continued: Vec<TopicLink>,
    replaced: Vec<TopicName>,
    diverged: Vec<Diverged>,
}

impl Mirrors {
    /// Makes this cluster follow the one in which the mirror `name` was promoted.
    pub async fn fail_back(
        &self,
        caller: &Caller,
        (name, connection): (String, Connection),
        policy: DivergedPolicy,
    ) -> Result<Failback, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let mut mirror = self.new_mirror(caller, name, Vec::new(), connection)?;
        let (record, _) = self.read_promotion(&mut mirror).await?;
        self.service.sync_catalog().await?;
        let old = Mirror::find(&self.service.view(), &mirror.name).ok();
        match &old {
            Some(old) if old.follows() && old.source_cluster == mirror.source_cluster => {
                mirror = old.clone()
            }
            Some(old) if old.follows() => {
                return Err(ServiceError::Conflict(format!(
                    "mirror '{}' already exists here",
                    old.name
                )));
            }
            Some(old) if old.reverses == Some(record.token) => {
                let detail = "this cluster was promoted after the other one, so it is the primary; \
                              send the failback to the other cluster";
                return Err(ServiceError::Conflict(detail.to_owned()));
            }
            Some(_) => {}
            None => check_room(&self.service.view())?,
        }
        let id = self.random_token();
        let driver = self.process();
        let started = self.service.now();
        let owner = mirror.owner.clone();
        let own = FailbackRecord { id, driver, started, mirror, owner, policy, failure: None };
        // One change does both, so no topic is read-only without a record that says why.
        let begun = self.service.edit_catalog(|view| {
            let mut updates = vec![own.store(view.level)];
            for TopicLink { topic, .. } in former_sources(view, &record) {
                updates
                    .extend([WriteMode::ReadOnly.to_update(&topic), (sealed_by_key(&topic), None)]);
            }
            Ok::<_, ServiceError>((CatalogChange { updates, topics: Vec::new() }, ()))
        });
        begun.await?;
        self.await_failback(&own).await
    }

    pub(crate) async fn run_failback(&self, record: FailbackRecord) {
        let machine = FailbackMachine::resume(match record.policy {
            DivergedPolicy::Refuse => OnDivergence::Refuse,
            DivergedPolicy::Keep => OnDivergence::Keep,
            DivergedPolicy::Discard => OnDivergence::Discard,
        });
        let name = record.mirror.name.clone();
        let mirrors = self.clone();
        let run = FailbackRun {
            mirrors,
            record,
            listing: Default::default(),
            continued: Default::default(),
            replaced: Default::default(),
            diverged: Default::default(),
        };
        self.drive(&name, machine, run).await;
    }

    /// Forgets a failback that has stopped. Its topics stay read-only.
    pub(crate) async fn abandon_failback(
        &self,
        record: &FailbackRecord,
    ) -> Result<(), ServiceError> {
        if record.failure.is_none() {
            let detail = format!("the failback of '{}' is in progress", record.mirror.name);
            return Err(ServiceError::Conflict(detail));
        }
        self.end_failback(record, None).await
    }

    /// Removes the record of a failback, or stores its failure.
    async fn end_failback(
        &self,
        record: &FailbackRecord,
        failure: Option<String>,
    ) -> Result<(), ServiceError> {
        let update = match failure {
            Some(_) => {
                FailbackRecord { failure, ..record.clone() }.store(self.service.view().level)
            }
            None => (record.key(), None),
        };
        self.service
            .edit_catalog(|view| {
                let updates = Vec::from_iter(record.is_current(view).then(|| update.clone()));
                Ok((CatalogChange { updates, topics: Vec::new() }, ()))
            })
            .await
    }

    async fn await_failback(&self, own: &FailbackRecord) -> Result<Failback, ServiceError> {
        let name = &own.mirror.name;
        let ended = self.await_view(|view| {
            let Some(stored) = FailbackRecord::find(view, name) else { return Ok(Some(None)) };
            if stored.id != own.id {
                return Err(superseded());
            }
            match self.workflows.with(name, |status| status.obstacle.clone()) {
                Some((reason, since)) if since.elapsed() >= OBSTACLE_WAIT => {
                    Err(ServiceError::Unavailable(format!(
                        "the failback continues by itself: {reason}"
                    )))
                }
                Some(_) | None => Ok(stored.failure.map(Some)),
            }
        });
        let failure: Option<String> = ended.await?;
        let found =
            self.workflows.with(name, |status| status.diverged.take_if(|(id, _)| *id == own.id));
        match (failure, found) {
            (None, Some((_, diverged))) => {
                let mirror = Mirror::find(&self.service.view(), name)?;
                Ok(Failback { mirror: Some(self.mirror_info(mirror).await), diverged })
            }
            // Another node has finished it, and only that one knows the diverged ranges.
            (None, None) => Err(ServiceError::timed_out()),
            (Some(_), Some((_, diverged)))
                if own.policy == DivergedPolicy::Refuse && !diverged.is_empty() =>
            {
                Ok(Failback { mirror: None, diverged })
            }
            (Some(failure), _) => Err(ServiceError::Conflict(failure)),
        }
    }

    /// Reads the promotion and the topics of the other cluster, and completes `mirror` from them.
    async fn read_promotion(
        &self,
        mirror: &mut Mirror,
    ) -> Result<(PromotionRecord, Listing), ServiceError> {
        let link = Link::new(&self.service, mirror.connection.clone(), None);
        let names = vec![mirror.name.clone()];
        let reply = link
            .ask(&SourceRequest { action: SourceAction::Promotion, names, ..Default::default() })
            .await?;
        let ReplyBody::Promotion(record) = reply.body else {
            return Err(LinkError::malformed().into());
        };
        if record.former_source != self.service.view().cluster {
            let detail = format!("mirror '{}' did not copy from this cluster", mirror.name);
            return Err(ServiceError::Conflict(detail));
        }
        mirror.source_cluster = Some(reply.cluster);
        mirror.patterns = record.patterns.clone();
        mirror.reverses = Some(record.token);
        let names = record.patterns.iter().map(|pattern| pattern.as_str().to_owned()).collect();
        let request = SourceRequest { names, dead_letters: true, ..Default::default() };
        let listed = link.ask(&request).await?;
        match listed.body {
            ReplyBody::Listing(listing) if listed.cluster == reply.cluster => Ok((record, listing)),
            _ => Err(LinkError::malformed().into()),
        }
    }
}

impl StepRunner<FailbackStep> for FailbackRun {
    async fn run(&mut self, step: FailbackStep) -> Result<StepOutcome, ServiceError> {
        match step {
            FailbackStep::Compare => return self.compare().await,
            FailbackStep::KeepDiverged => {
                for range in &mut self.diverged {
                    if range.kept_in.is_none() {
                        range.kept_in = Some(self.mirrors.keep_diverged(range).await?);
                    }
                }
            }
            FailbackStep::Follow => self.follow().await?,
            FailbackStep::Replace => self.replace().await?,
            FailbackStep::Finish => self.end(None).await?,
            FailbackStep::Stop(reason) => self.end(Some(reason)).await?,
        }
        Ok(StepOutcome::Done)
    }
}

impl FailbackRun {
    async fn compare(&mut self) -> Result<StepOutcome, ServiceError> {
        let mut mirror = self.record.mirror.clone();
        let (promotion, listing) = self.mirrors.read_promotion(&mut mirror).await?;
        let view = self.mirrors.service.view();
        let mut links = former_sources(&view, &promotion);
        // A writable one was created after an interrupted run had deleted the former source.
        links.retain(|link| view.settings.write_mode(&link.topic) == WriteMode::ReadOnly);
        (self.continued, self.replaced, self.diverged) = Default::default();
        for link in links {
            let ends = self.mirrors.sealed_ends(&link.topic).await?;
            let source = listing.topics.iter().find(|source| source.name == link.topic);
            // A topic that the promoted cluster has deleted stays here, read-only.
            let Some(source) = source else { continue };
            let is_same = source.partitions.starts_with(&link.promoted_partitions)
                && !has_lost_messages(&link);
            let continues = is_prefix(&link, &ends) || is_planted("failback-continues-diverged");
            if is_same && continues && ends.len() <= source.partitions.len() {
                let partitions = source.partitions[..ends.len()].to_vec();
                self.continued.push(TopicLink::new(link.topic, partitions, listing.version));
            } else {
                self.diverged.extend(divergence(&link, &ends, is_same));
                self.replaced.push(link.topic);
            }
        }
        self.listing = Some(listing);
        Ok(self.diverged.first().map_or(StepOutcome::Done, |range| {
            StepOutcome::Differs(format!(
                "'{}' has messages that the promoted cluster lacks",
                range.topic
            ))
        }))
    }

    /// Stores the mirror in place of a promoted one, and hands it the topics that it continues.
    async fn follow(&self) -> Result<(), ServiceError> {
        let mirror = Mirror { owner: self.record.owner.clone(), ..self.record.mirror.clone() };
        let stored = self.mirrors.service.edit_catalog(|view| {
            let old = Mirror::find(view, &mirror.name).ok();
            if !self.record.is_current(view) {
                return Err(superseded());
            }
            let mut change = storing(view, &mirror);
            match old {
                Some(old) if old.token == mirror.token => change = CatalogChange::default(),
                Some(old) if old.follows() => {
                    let detail = format!("mirror '{}' has changed meanwhile", mirror.name);
                    return Err(ServiceError::Conflict(detail));
                }
                Some(old) => {
                    let keys = old.links(view).into_iter().map(|link| old.link_key(&link.topic));
                    change.updates.extend(keys.chain([old.owner_key()]).map(|key| (key, None)));
                }
                None => {}
            }
            Ok((change, ()))
        });
        stored.await?;
        for links in self.continued.chunks(CHANGE_TOPICS_MAX.get()) {
            let handed = self.mirrors.edit_following(&mirror, |view, change| {
                for link in links {
                    if view.settings.write_mode(&link.topic) == WriteMode::ReadOnly {
                        let mode = WriteMode::Mirror(mirror.token).to_update(&link.topic);
                        change.updates.extend([mirror.store_link(link, view.level), mode]);
                    }
                }
            });
            handed.await?;
        }
        Ok(())
    }

    async fn replace(&self) -> Result<(), ServiceError> {
        let service = &self.mirrors.service;
        for name in &self.replaced {
            service.sync_catalog().await?;
            let view = service.view();
            if !self.record.is_current(&view) {
                return Err(superseded());
            }
            if view.settings.write_mode(name) == WriteMode::ReadOnly {
                tracing::warn!(topic = %name, policy = ?self.record.policy, "replacing a topic");
                service.change_metadata(ControlRequest::DeleteTopic { name: name.clone() }).await?;
            }
        }
        // Creating the topics at once leaves a publish little time to take their names.
        let mirror = self.record.mirror.reread(&service.view())?;
        if let Some(listing) = &self.listing {
            self.mirrors.sync_topics(&mirror, listing).await?;
        }
        Ok(())
    }

    async fn end(&self, failure: Option<String>) -> Result<(), ServiceError> {
        let Self { mirrors, record, diverged, .. } = self;
        if record.driver == mirrors.process() {
            let report = Some((record.id, diverged.clone()));
            mirrors.workflows.with(&record.mirror.name, |status| status.diverged = report);
        }
        mirrors.end_failback(record, failure).await
    }
}

/// Returns the links of the local topics that were promoted elsewhere, and follow no mirror yet.
fn former_sources(view: &View, record: &PromotionRecord) -> Vec<TopicLink> {
    let is_former = |link: &&TopicLink| {
        !link.promoted.is_empty()
            && origin_of(&link.topic).is_some()
            && view.topics.contains_key(&link.topic)
            && !matches!(view.settings.write_mode(&link.topic), WriteMode::Mirror(_))
    };
    record.links.iter().filter(is_former).cloned().collect()
}

fn superseded() -> ServiceError {
    ServiceError::Conflict("another failback of the mirror has begun".to_owned())
}

/// The offset below which the promoted copy has the messages of a local partition.
fn copied_end(link: &TopicLink, partition: u32, local: &MirrorEnd) -> Offset {
    let is_source = link.source_partitions.get(partition as usize) == Some(&local.partition);
    match link.promoted.get(partition as usize) {
        Some(report) if is_source => report.end,
        Some(_) | None => Offset(0),
    }
}

/// Whether no local partition has used an offset that its promoted copy lacks. Such an offset
/// counts even if retention has removed its message, because the copy has another message there.
fn is_prefix(link: &TopicLink, ends: &[MirrorEnd]) -> bool {
    (0..).zip(ends).all(|(partition, local)| local.end <= copied_end(link, partition, local))
}

/// Returns the messages of a local topic that its promoted copy lacks. If either topic was
/// re-created since the copying, those are all of them.
fn divergence(link: &TopicLink, ends: &[MirrorEnd], is_same_copy: bool) -> Vec<Diverged> {
    let of_partition = |(partition, local): (u32, &MirrorEnd)| {
        let copied = if is_same_copy { copied_end(link, partition, local) } else { Offset(0) };
        let from = copied.max(local.start);
        let until = local.end;
        (from < until).then(|| Diverged {
            topic: link.topic.clone(),
            partition,
            from,
            until,
            kept_in: None,
        })
    };
    (0..).zip(ends).filter_map(of_partition).collect()
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::{ChangeIndex, PartitionId};

    use super::*;
    use crate::definition::PartitionReport;

    const SOURCE: PartitionId = PartitionId(1);

    /// Returns the link of a topic whose only partition was copied up to `end`.
    fn promoted_at(end: u64) -> TopicLink {
        let topic = "orders".parse().expect("a valid name");
        let mut link = TopicLink::new(topic, vec![SOURCE], ChangeIndex(1));
        link.promoted.push(PartitionReport {
            end: Offset(end),
            source_end: None,
            is_source_end_final: false,
        });
        link
    }

    fn log(partition: PartitionId, start: u64, end: u64) -> MirrorEnd {
        MirrorEnd { partition, start: Offset(start), end: Offset(end), is_sealed: true }
    }

    fn ranges(diverged: &[Diverged]) -> Vec<(u32, u64, u64)> {
        diverged.iter().map(|range| (range.partition, range.from.0, range.until.0)).collect()
    }

    #[test]
    fn fully_copied_topic_has_not_diverged() {
        let ends = [log(SOURCE, 0, 10)];
        assert!(is_prefix(&promoted_at(10), &ends));
        assert!(divergence(&promoted_at(10), &ends, true).is_empty());
    }

    #[test]
    fn messages_after_the_promoted_end_have_diverged() {
        let ends = [log(SOURCE, 0, 11)];
        assert!(!is_prefix(&promoted_at(10), &ends));
        assert_eq!(ranges(&divergence(&promoted_at(10), &ends, true)), [(0, 10, 11)]);
    }

    #[test]
    fn expired_messages_are_not_reported_but_their_offsets_stay_used() {
        let ends = [log(SOURCE, 15, 15)];
        assert!(divergence(&promoted_at(10), &ends, true).is_empty());
        assert!(!is_prefix(&promoted_at(10), &ends));
    }

    #[test]
    fn all_messages_have_diverged_if_either_topic_was_created_again() {
        let link = promoted_at(10);
        assert_eq!(ranges(&divergence(&link, &[log(PartitionId(9), 2, 8)], true)), [(0, 2, 8)]);
        assert_eq!(ranges(&divergence(&link, &[log(SOURCE, 2, 8)], false)), [(0, 2, 8)]);
    }

    #[test]
    fn partition_that_was_never_copied_has_diverged_entirely() {
        let ends = [log(SOURCE, 0, 10), log(PartitionId(2), 0, 4)];
        assert!(!is_prefix(&promoted_at(10), &ends));
        assert_eq!(ranges(&divergence(&promoted_at(10), &ends, true)), [(1, 0, 4)]);
    }
}
