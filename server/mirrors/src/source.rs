//! The source's side: answers to the requests of another cluster's mirror.
//!
//! # F18. The source refuses the seal of a switchover that was rolled back
//!
//! An unseal leaves its id on each topic, and ids rise.
//!
//! *Without it:* a delayed seal arrives after the rollback, and nothing undoes it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use futures_util::{StreamExt as _, stream};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::dead_letter_route::DeadLetterRoute;
use sprawl_core::cluster::layout::Layout;
use sprawl_core::cluster::metadata::{
    CatalogChange, SettingKey, SettingScope, SettingUpdate, SettingValue, View, WriteMode,
};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::topic::{Topic, dead_letters};
use sprawl_core::ids::{NUMBER_MAX, Offset, SettingName, TopicName};
use sprawl_core::key_order::KeyOrder;
use sprawl_core::small_limits::Limit;
use sprawl_core::wire;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::memory::MIRRORS;
use sprawl_server_service::{Caller, Page, ServiceError, response};
use tokio::time::timeout;

use crate::Mirrors;
use crate::admin::parse_patterns;
use crate::definition::{Mirror, Phase, origin_of};
use crate::protocol::{
    FETCH_BYTES_MAX, Listing, PARTITIONS_MAX, Position, PromotionRecord, Reply, ReplyBody,
    SealRequest, SourceAction, SourceLag, SourcePage, SourceRequest, SourceTopic, TOPICS_MAX,
};

/// The time for which a fetch waits for a message.
const FETCH_WAIT: Duration = Duration::from_secs(1);
/// The time for one read. A partition without a leader must not hold up the others.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of partitions in one fetch.
pub(crate) const FETCH_PARTITIONS_MAX: usize = 64;
/// The number of partitions that a fetch reads at once, each up to 4 MiB.
const CONCURRENT_PAGES: usize = 4;
/// The number of concurrent requests for figures of partitions.
pub(crate) const CONCURRENT_REQUESTS: Limit<usize> = Limit::new(64, "mirror-requests", &[2, 4]);
const PAGE_MESSAGES_MAX: Limit<usize> = Limit::new(10_000, "mirror-page", &[8, 32]);
/// The topic setting that names the promotion which made the topic read-only.
pub(crate) const SEALED_BY: &str = "mirror.sealed_by";

/// A position that the caller may read.
pub(crate) type ReadPosition = (TopicName, u32, Offset);
/// The kind of fetch: of single messages, or of packs.
type FetchKind = fn(Offset) -> FetchFrom;

impl SourceRequest {
    fn form(&self) -> FetchKind {
        if self.packs { FetchFrom::packs } else { FetchFrom::offset }
    }
}

impl Mirrors {
    /// Answers a request of a mirror with an encoded reply.
    pub async fn answer_mirror(
        &self,
        caller: &Caller,
        request: &SourceRequest,
    ) -> Result<Vec<u8>, ServiceError> {
        self.service.access().authorize(caller, Need::AnyGrant(Action::Consume))?;
        let view = self.service.view();
        let not_ready =
            || ServiceError::Unavailable("the node has not joined a cluster".to_owned());
        let cluster = view.cluster.ok_or_else(not_ready)?;
        let body = match request.action {
            SourceAction::List if request.survey => self.survey(caller, request).await?,
            SourceAction::List => ReplyBody::Listing(self.list_for_mirror(caller, &view, request)?),
            SourceAction::Fetch if request.barriers => {
                let pages = self.fetch_for_mirror(caller, request).await?;
                let positions = self.readable(caller, &request.positions, FETCH_PARTITIONS_MAX)?;
                ReplyBody::OrderedPages(self.order_pages(positions, pages, request.growths).await)
            }
            SourceAction::Fetch => ReplyBody::Pages(self.fetch_for_mirror(caller, request).await?),
            SourceAction::Lag => {
                let positions = self.readable(caller, &request.positions, PARTITIONS_MAX)?;
                let lags = stream::iter(positions).map(|position| self.lag_at(position));
                ReplyBody::Lags(lags.buffered(CONCURRENT_REQUESTS.get()).collect().await)
            }
            SourceAction::Consumers => {
                let topics = self.offered_topics(caller, &view, request)?;
                ReplyBody::Consumers(self.export_consumers(caller, &view, &topics).await?)
            }
            SourceAction::Subjects => {
                ReplyBody::Subjects(self.service.schemas().export_subjects(caller)?)
            }
            SourceAction::Schema => {
                ReplyBody::Schema(self.service.schemas().export_schema(caller, request.number)?)
            }
            SourceAction::Promotion => {
                ReplyBody::Promotion(self.promotion_record(caller, request).await?)
            }
        };
        let reply = Reply { cluster, body };
        if wire::length(&reply) >= wire::FRAME_BYTES_MAX {
            return Err(ServiceError::invalid(
                "names",
                "the reply is too large; use several mirrors",
            ));
        }
        Ok(wire::encode(&reply))
    }

    /// Makes topics read-only for a switchover, or writable again. Mirrored topics are refused.
    pub async fn seal_topics(
        &self,
        caller: &Caller,
        request: &SealRequest,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::AnyGrant(Action::Manage))?;
        if request.topics.len() > TOPICS_MAX || request.promotion.iter().any(|id| id.len() > 64) {
            return Err(ServiceError::invalid(
                "topics",
                format!("at most {TOPICS_MAX}, and a short id"),
            ));
        }
        let mut topics = Vec::new();
        for name in &request.topics {
            self.service.access().authorize(caller, Need::Topics(Action::Manage, name))?;
            topics.push(parse_mirrored(name)?);
        }
        self.service
            .edit_catalog(|view| {
                let mut updates = Vec::new();
                for topic in &topics {
                    updates.extend(plan_seal(view, topic, request)?);
                }
                Ok((CatalogChange { updates, topics: Vec::new() }, ()))
            })
            .await
    }

    /// The topics that match the patterns. A topic that is itself a mirror is never offered, so
    /// that mirrors form no loop. The caller must be allowed to read all that the patterns match.
    pub(crate) fn offered_topics(
        &self,
        caller: &Caller,
        view: &View,
        request: &SourceRequest,
    ) -> Result<Vec<Arc<Topic>>, ServiceError> {
        let patterns = parse_patterns(&request.names)?;
        self.authorize_patterns(caller, &patterns)?;
        let is_offered = |topic: &&Arc<Topic>| {
            !topic.name.is_system()
                && patterns.iter().any(|pattern| pattern.matches(&topic.name))
                && !matches!(view.settings.write_mode(&topic.name), WriteMode::Mirror(_))
        };
        let mut topics: Vec<_> =
            view.topics.values().filter(is_offered).take(TOPICS_MAX + 1).cloned().collect();
        if request.dead_letters {
            let letters_of = |topic: &Arc<Topic>| {
                let name = dead_letters(&topic.name)?;
                let letters = view.topics.get(&name)?;
                let is_offered = origin_of(&name).as_ref() == Some(&topic.name)
                    && !matches!(view.settings.write_mode(&name), WriteMode::Mirror(_))
                    && self
                        .service
                        .access()
                        .permits(caller, Need::Topics(Action::Consume, name.as_str()));
                is_offered.then(|| letters.clone())
            };
            let letters: Vec<_> = topics.iter().filter_map(letters_of).collect();
            topics.extend(letters);
        }
        let partitions: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
        if topics.len() > TOPICS_MAX || partitions > PARTITIONS_MAX {
            let reason = format!(
                "one mirror copies at most {TOPICS_MAX} topics and {PARTITIONS_MAX} partitions"
            );
            return Err(ServiceError::invalid("topics", reason));
        }
        Ok(topics)
    }

    fn authorize_patterns(
        &self,
        caller: &Caller,
        patterns: &[TopicPattern],
    ) -> Result<(), ServiceError> {
        patterns.iter().try_for_each(|one| {
            self.service.access().authorize(caller, Need::Topics(Action::Consume, one.as_str()))
        })
    }

    pub(crate) fn list_for_mirror(
        &self,
        caller: &Caller,
        view: &View,
        request: &SourceRequest,
    ) -> Result<Listing, ServiceError> {
        let visible = self.service.access().visibility(caller)?;
        let describe = |topic: Arc<Topic>| {
            let name = topic.name.clone();
            let mut config = topic.config.clone();
            let mut settings = offered_settings(view, &name, request);
            if self.service.topics().hides_dead_letter_target(caller, &visible, view, &name) {
                config.dead_letter_topic = None;
            }
            // The record of a target's owner names the target too, also a former one.
            let (ownership, _) = DeadLetterRoute::ownership(&name, &name, None, view.level);
            if config.dead_letter_topic.is_none() && !visible.is_complete() {
                settings.retain(|(setting, _)| *setting != ownership.name);
            }
            let partitions = topic.partitions.iter().map(|range| range.partition).collect();
            SourceTopic { name, config, settings, partitions }
        };
        let topics =
            self.offered_topics(caller, view, request)?.into_iter().map(describe).collect();
        Ok(Listing {
            version: view.version,
            topics,
            schema_revision: self.service.schemas().schema_revision(),
        })
    }

    fn readable(
        &self,
        caller: &Caller,
        positions: &[Position],
        max: usize,
    ) -> Result<Vec<ReadPosition>, ServiceError> {
        if positions.len() > max {
            return Err(ServiceError::invalid("positions", format!("at most {max} are allowed")));
        }
        let check = |position: &Position| {
            self.service
                .access()
                .authorize(caller, Need::Topics(Action::Consume, &position.topic))?;
            let topic = parse_mirrored(&position.topic)?;
            Ok((topic, position.partition, Offset(position.offset.min(NUMBER_MAX))))
        };
        positions.iter().map(check).collect()
    }

    /// Reads the partitions in order until the reply is full. If none has a message, waits for one.
    async fn fetch_for_mirror(
        &self,
        caller: &Caller,
        request: &SourceRequest,
    ) -> Result<Vec<Option<SourcePage>>, ServiceError> {
        let positions = self.readable(caller, &request.positions, FETCH_PARTITIONS_MAX)?;
        for (topic, ..) in &positions {
            self.service.quotas().fetch_allowance(caller, topic, 1)?;
        }
        let bytes_max = u64::from(request.number).clamp(1, FETCH_BYTES_MAX) as usize;
        let pages = self.read_mirror_pages(caller, &positions, request, bytes_max).await;
        let is_news = |(page, (.., from)): (&Option<SourcePage>, &ReadPosition)| {
            page.as_ref().is_some_and(|page| page.next != *from)
        };
        if positions.is_empty() || pages.iter().zip(&positions).any(is_news) {
            return Ok(pages);
        }
        let wait = async |position| {
            if self.read_at(position, request.form(), 1, FETCH_WAIT).await.is_none() {
                tokio::time::sleep(FETCH_WAIT).await;
            }
        };
        drop(
            timeout(FETCH_WAIT, select_all(positions.iter().map(|one| Box::pin(wait(one))))).await,
        );
        let pages = self.read_mirror_pages(caller, &positions, request, bytes_max).await;
        // The grant may have been revoked during the wait (rule Z3).
        self.readable(caller, &request.positions, FETCH_PARTITIONS_MAX)?;
        Ok(pages)
    }

    async fn read_mirror_pages(
        &self,
        caller: &Caller,
        positions: &[ReadPosition],
        request: &SourceRequest,
        bytes_max: usize,
    ) -> Vec<Option<SourcePage>> {
        let grant = MIRRORS.grant(bytes_max);
        let mut room = grant.bytes();
        let mut pages = Vec::new();
        for group in positions.chunks(CONCURRENT_PAGES) {
            if room == 0 {
                break;
            }
            let share = room.div_ceil(group.len());
            let read =
                join_all(group.iter().map(|one| self.read_share(caller, one, request, share)))
                    .await;
            let entries = read.iter().flatten().flat_map(|page| &page.entries);
            room = room.saturating_sub(entries.map(|entry| entry.len()).sum());
            pages.extend(read);
        }
        pages.resize_with(positions.len(), || None);
        pages
    }

    /// Reads about `bytes_max` bytes of a partition, and at least one message if it has any.
    async fn read_share(
        &self,
        caller: &Caller,
        position: &ReadPosition,
        request: &SourceRequest,
        bytes_max: usize,
    ) -> Option<SourcePage> {
        let form = request.form();
        let mut page =
            self.read_at(position, form, PAGE_MESSAGES_MAX.get(), Duration::ZERO).await?;
        let partition = page.partition_id;
        let start = page.start;
        let mut entries = Vec::new();
        let mut bytes = 0;
        loop {
            let mut count = 0;
            while bytes < bytes_max && count < page.records.len() {
                let record = &page.records[count];
                let sent = match request.tombstone_copies {
                    true => vec![record.clone()],
                    false => record.at_level_10(partition).ok()?,
                };
                // The messages of a compressed pack can be far larger than the pack.
                bytes += sent.iter().map(Record::len).sum::<usize>();
                entries.extend(sent.iter().map(|one| one.bytes().clone()));
                count += 1;
            }
            let (taken, rest) = page.records.split_at(count);
            self.service
                .quotas()
                .charge_consumed(caller, taken.iter().map(|record| (&position.0, record)));
            let next = rest.first().map_or(page.next, |record| record.header().offset);
            let more = (position.0.clone(), position.1, next);
            let is_done = bytes >= bytes_max || taken.is_empty() || next >= page.end;
            let following = if is_done {
                None
            } else {
                self.read_at(&more, form, PAGE_MESSAGES_MAX.get(), Duration::ZERO).await
            };
            // A page that starts later would hide from the mirror that messages were removed.
            match following.filter(|one| one.partition_id == partition && one.start <= next) {
                Some(following) => page = following,
                None => return Some(SourcePage { partition, start, next, entries }),
            }
        }
    }

    async fn read_at(
        &self,
        position: &ReadPosition,
        form: FetchKind,
        count_max: usize,
        wait: Duration,
    ) -> Option<Page> {
        let (topic, partition, from) = position;
        let topic = topic.clone();
        let partition = *partition;
        let from = form(*from);
        let from = KeyOrder::guard(&self.service.view(), &topic, from);
        let request =
            self.service.request(Request::Fetch { topic, partition, from, count_max, wait }, wait);
        response::fetched(timeout(READ_TIMEOUT, request).await.ok()?).ok()
    }

    async fn lag_at(&self, position: ReadPosition) -> Option<SourceLag> {
        let page = self.read_at(&position, FetchFrom::offset, 1, Duration::ZERO).await?;
        let stored = page.records.first().map(|record| record.header().time);
        let age = stored.map_or(0, |stored| self.service.cluster_time().0.saturating_sub(stored.0));
        let mut lag =
            SourceLag { partition: page.partition_id, end: page.end, age, is_sealed: false };
        if self.service.view().settings.write_mode(&position.0) == WriteMode::ReadOnly
            && let Ok(Ok(end)) =
                timeout(READ_TIMEOUT, self.mirror_end(&position.0, position.1)).await
        {
            lag =
                SourceLag { partition: end.partition, end: end.end, age, is_sealed: end.is_sealed };
        }
        Some(lag)
    }

    async fn promotion_record(
        &self,
        caller: &Caller,
        request: &SourceRequest,
    ) -> Result<PromotionRecord, ServiceError> {
        self.service.sync_catalog().await?;
        let view = self.service.view();
        let mirror = Mirror::find(&view, request.names.first().map_or("", String::as_str))?;
        self.authorize_patterns(caller, &mirror.patterns)?;
        let Phase::Promoted { .. } = mirror.phase else {
            return Err(ServiceError::Conflict(format!(
                "mirror '{}' is not promoted",
                mirror.name
            )));
        };
        let links = mirror.links(&view);
        Ok(PromotionRecord {
            former_source: mirror.source_cluster,
            patterns: mirror.patterns,
            links,
            token: mirror.token,
        })
    }
}

/// Parses the name of a topic that can be mirrored.
fn parse_mirrored(name: &str) -> Result<TopicName, ServiceError> {
    match TopicName::parse_any(name) {
        Ok(topic) if !topic.is_system() || origin_of(&topic).is_some() => Ok(topic),
        Ok(_) | Err(_) => sprawl_server_service::messages::prepare::parse_topic(name),
    }
}

/// Returns the writes that seal or unseal a topic (rule F18). The id of a promotion starts with its
/// mirror's token and a dot. A writable topic keeps the id of the promotion that was rolled back.
fn plan_seal(
    view: &View,
    topic: &TopicName,
    request: &SealRequest,
) -> Result<Vec<SettingUpdate>, ServiceError> {
    let key = sealed_by_key(topic);
    let mode = view.settings.write_mode(topic);
    // The order of the recorded promotion and this one, if both are of one mirror.
    let order = match (view.settings.get(&key).map(|by| &**by), &request.promotion) {
        (Some(SettingValue::Text(by)), Some(id))
            if by.split('.').next() == id.split('.').next() =>
        {
            Some(by.cmp(id))
        }
        _ => None,
    };
    let is_own = mode == WriteMode::ReadOnly && order.is_some_and(|order| order.is_le());
    let is_new = mode == WriteMode::Writable && order.is_none_or(|order| order.is_lt());
    let set = |mode: WriteMode| {
        vec![
            mode.to_update(topic),
            (key.clone(), request.promotion.clone().map(SettingValue::Text)),
        ]
    };
    if request.promotion.is_some() && !request.read_only {
        let applies = (is_own || is_new) && view.topics.contains_key(topic);
        return Ok(if applies { set(WriteMode::Writable) } else { Vec::new() });
    }
    sprawl_server_service::topics::find_topic(view, topic)?;
    if matches!(mode, WriteMode::Mirror(_)) {
        return Err(ServiceError::Conflict(format!("topic '{topic}' is a mirror; promote it")));
    }
    if request.promotion.is_some() && !is_own && !is_new {
        return Err(ServiceError::Conflict(match mode {
            WriteMode::Writable => format!("the switchover of topic '{topic}' was rolled back"),
            _ => format!("topic '{topic}' is read-only for another promotion"),
        }));
    }
    Ok(set(if request.read_only { WriteMode::ReadOnly } else { WriteMode::Writable }))
}

pub(crate) fn sealed_by_key(topic: &TopicName) -> SettingKey {
    let name = SEALED_BY.parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}

/// Returns the settings of a topic in a form that the asking mirror can store.
fn offered_settings(
    view: &View,
    topic: &TopicName,
    request: &SourceRequest,
) -> Vec<(SettingName, SettingValue)> {
    let settings = crate::topics::copied_settings(view, topic);
    // A mirror knows growths exactly if its cluster has feature level 11.
    if request.growths {
        return settings;
    }
    let at_old_level = |(name, value): (SettingName, SettingValue)| {
        if matches!(value, SettingValue::Layout(Layout::Grown(_))) {
            return Some((name, SettingValue::Layout(Layout::Modulo)));
        }
        value.to_positional(&name).map(|value| (name, value))
    };
    settings.into_iter().filter_map(at_old_level).collect()
}
