//! Turns a former primary into a mirror of the cluster that replaced it (rule F16).

use sprawl_core::broker::command::MirrorEnd;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{CatalogChange, WriteMode};
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::zoo::{Bug, planted};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};

use crate::Mirrors;
use crate::admin::{check_room, storing};
use crate::definition::{Connection, Mirror, TopicLink};
use crate::link::{Link, LinkError};
use crate::protocol::{Listing, PromotionRecord, ReplyBody, SourceAction, SourceRequest};
use crate::source::sealed_by_key;
use crate::status::MirrorInfo;
use crate::topics::{CHANGE_TOPICS_MAX, has_lost_messages};

/// The treatment of messages that the former primary has, and the promoted cluster lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DivergedPolicy {
    /// Fails the failback.
    Refuse,
    /// Copies them to another topic.
    Keep,
    /// Deletes them.
    Discard,
}

/// A range of such messages.
#[derive(Debug)]
pub struct Diverged {
    /// The name of the topic.
    pub topic: TopicName,
    /// The number of the partition in its topic.
    pub partition: u32,
    /// The first diverged offset.
    pub from: Offset,
    /// The end of the diverged range.
    pub until: Offset,
    /// The topic that keeps a copy.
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

impl Mirrors {
    /// Makes this cluster follow the one in which the mirror `name` was promoted.
    pub async fn fail_back(
        &self,
        caller: &Caller,
        (name, connection): (String, Connection),
        policy: DivergedPolicy,
    ) -> Result<Failback, ServiceError> {
        self.service.authorize(caller, Need::ADMIN)?;
        let mut mirror = self.new_mirror(caller, name, Vec::new(), connection)?;
        let (record, listing) = self.read_promotion(&mut mirror).await?;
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
        let links = self.seal_former_sources(&record).await?;
        let (mut diverged, mut continued, mut replaced) = (Vec::new(), Vec::new(), Vec::new());
        for link in links {
            let ends = self.sealed_ends(&link.topic).await?;
            let source = listing.topics.iter().find(|source| source.name == link.topic);
            // A topic that the promoted cluster has deleted stays here, read-only.
            let Some(source) = source else { continue };
            let is_same = source.partitions.starts_with(&link.promoted_partitions)
                && !has_lost_messages(&link);
            let continues = is_prefix(&link, &ends) || planted(Bug::FailbackContinuesDiverged);
            if is_same && continues && ends.len() <= source.partitions.len() {
                let partitions = source.partitions[..ends.len()].to_vec();
                continued.push(TopicLink::new(link.topic, partitions, listing.version));
            } else {
                diverged.extend(divergence(&link, &ends, is_same));
                replaced.push(link.topic);
            }
        }
        if !diverged.is_empty() && policy == DivergedPolicy::Refuse {
            return Ok(Failback { mirror: None, diverged });
        }
        for range in diverged.iter_mut().filter(|_| policy == DivergedPolicy::Keep) {
            range.kept_in = Some(self.keep_diverged(range).await?);
        }
        self.start_following(&mirror, old, &continued).await?;
        for name in replaced {
            tracing::warn!(topic = %name, ?policy, "replacing a diverged topic");
            self.service.change_metadata(ControlRequest::DeleteTopic { name }).await?;
        }
        // Creating the topics at once leaves a publish little time to take their names.
        self.sync_topics(&mirror, &listing).await?;
        Ok(Failback { mirror: Some(self.mirror_info(mirror).await), diverged })
    }

    /// Reads the promotion and the topics of the other cluster, and completes `mirror` from them.
    async fn read_promotion(
        &self,
        mirror: &mut Mirror,
    ) -> Result<(PromotionRecord, Listing), ServiceError> {
        let link = Link::new(&self.service, mirror.connection.clone(), None);
        let (action, names) = (SourceAction::Promotion, vec![mirror.name.clone()]);
        let reply = link.ask(&SourceRequest { action, names, ..Default::default() }).await?;
        let ReplyBody::Promotion(record) = reply.body else {
            return Err(LinkError::malformed().into());
        };
        if record.former_source != self.service.view().cluster {
            let detail = format!("mirror '{}' did not copy from this cluster", mirror.name);
            return Err(ServiceError::Conflict(detail));
        }
        (mirror.source_cluster, mirror.patterns) = (Some(reply.cluster), record.patterns.clone());
        mirror.reverses = Some(record.token);
        let names = record.patterns.iter().map(|pattern| pattern.as_str().to_owned()).collect();
        let listed = link.ask(&SourceRequest { names, ..Default::default() }).await?;
        match listed.body {
            ReplyBody::Listing(listing) if listed.cluster == reply.cluster => Ok((record, listing)),
            _ => Err(LinkError::malformed().into()),
        }
    }

    /// Makes the local topics that were promoted elsewhere read-only, and returns their links.
    /// Those that already follow a mirror are left out.
    async fn seal_former_sources(
        &self,
        record: &PromotionRecord,
    ) -> Result<Vec<TopicLink>, ServiceError> {
        self.service
            .edit_catalog(|view| {
                let is_former = |link: &&TopicLink| {
                    !link.promoted.is_empty()
                        && !link.topic.is_system()
                        && view.topics.contains_key(&link.topic)
                        && !matches!(view.write_mode(&link.topic), WriteMode::Mirror(_))
                };
                let links: Vec<TopicLink> =
                    record.links.iter().filter(is_former).cloned().collect();
                let seal = |link: &TopicLink| {
                    [WriteMode::ReadOnly.to_update(&link.topic), (sealed_by_key(&link.topic), None)]
                };
                Ok((
                    CatalogChange {
                        updates: links.iter().flat_map(seal).collect(),
                        topics: Vec::new(),
                    },
                    links,
                ))
            })
            .await
    }

    /// Stores the mirror in place of `old`, and hands it the topics that it continues.
    async fn start_following(
        &self,
        mirror: &Mirror,
        old: Option<Mirror>,
        links: &[TopicLink],
    ) -> Result<(), ServiceError> {
        let old_token = old.as_ref().map(|old| old.token);
        self.service
            .edit_catalog(|view| match Mirror::find(view, &mirror.name).ok().map(|it| it.token) {
                token if token == Some(mirror.token) => Ok((CatalogChange::default(), ())),
                token if token == old_token => Ok((storing(mirror), ())),
                _ => Err(ServiceError::Conflict(format!(
                    "mirror '{}' has changed meanwhile",
                    mirror.name
                ))),
            })
            .await?;
        if let Some(old) = old.filter(|old| old.token != mirror.token) {
            self.remove_links(&old).await?;
        }
        for links in links.chunks(CHANGE_TOPICS_MAX) {
            self.edit_following(mirror, |view, change| {
                for link in
                    links.iter().filter(|link| view.write_mode(&link.topic) == WriteMode::ReadOnly)
                {
                    change.updates.extend([
                        mirror.store_link(link),
                        WriteMode::Mirror(mirror.token).to_update(&link.topic),
                    ]);
                }
            })
            .await?;
        }
        Ok(())
    }
}

/// The offset below which the promoted copy has the messages of a local partition.
fn copied_end(link: &TopicLink, partition: u32, local: &MirrorEnd) -> Offset {
    let is_source = link.source_partitions.get(partition as usize) == Some(&local.partition);
    let report = link.promoted.get(partition as usize).filter(|_| is_source);
    report.map_or(Offset(0), |report| report.end)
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
        let (from, until) = (copied.max(local.start), local.end);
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
