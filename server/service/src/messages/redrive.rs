//! Redrive: moving dead letters back to their original topics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::REDRIVEN_INTO;
use sprawl_core::broker::command::AppendBatch;
use sprawl_core::broker::log::{
    Body, Draft, Envelope, ExtendedMessage, PublishOptions, PublishRequest, Record,
};
use sprawl_core::broker::origin_headers::{
    ORIGIN_PARTITION, ORIGIN_TOPIC, ORIGIN_TTL, Origin, REDRIVEN_CONNECTOR, first_position, header,
    redriven_from, restore_headers,
};
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::access::Action;
use sprawl_core::error::Refused;
use sprawl_core::ids::{IdHash, MessageId, Offset, Source, TopicName};
use sprawl_server_formats::duration;

use super::origin::{Recency, RecencySearch};
use super::redrive_chosen::Choice;
use crate::authorization::Need;
use crate::quotas::Write;
use crate::schemas::Incoming;
use crate::topics::topic_settings::is_dead_letter_topic;
use crate::{Caller, Service, ServiceError, response};

/// The maximum number of messages that one request redrives.
pub const REDRIVE_MAX: usize = 1_000;
/// The maximum number of times that a redrive catches up with a compacted topic for one message.
const CATCH_UPS_MAX: usize = 16;

/// The result of a redrive.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RedriveOutcome {
    /// The number of messages that were moved.
    pub redriven: usize,
    /// The number of those that were only removed, because their keys have newer messages.
    pub outdated: usize,
    /// The number of dead letters that remain.
    pub remaining: u64,
    /// The number of those that were passed over: unverified, or without an original topic.
    pub skipped: usize,
    /// The number of skipped ones whose keys may have had newer messages in a compacted topic.
    pub unverified: usize,
    /// The original topics that are gone.
    pub missing_topics: BTreeSet<TopicName>,
    /// The chosen offsets that hold no message.
    pub not_found: Vec<Offset>,
}

impl RedriveOutcome {
    /// Counts dead letters by the reasons, if any, for which they were kept.
    fn of(kept: &[Option<Kept>], outdated: usize, remaining: u64) -> Self {
        let mut outcome = Self { outdated, remaining, ..Self::default() };
        for reason in kept {
            match reason {
                None => outcome.redriven += 1,
                Some(Kept::Unchosen) => continue,
                Some(Kept::Unverified) => outcome.unverified += 1,
                Some(Kept::Missing(topic)) => outcome.missing_topics.extend([topic.clone()]),
            }
            outcome.skipped += usize::from(reason.is_some());
        }
        outcome
    }

    pub(super) fn include(&mut self, other: Self) {
        self.redriven += other.redriven;
        self.outdated += other.outdated;
        self.remaining += other.remaining;
        self.skipped += other.skipped;
        self.unverified += other.unverified;
        self.missing_topics.extend(other.missing_topics);
    }
}

impl Service {
    /// Moves up to `max` of the oldest dead letters of `topic` back to their original topics.
    /// Those that are skipped stay in `topic`. After an error, some may have been moved.
    pub async fn redrive(
        &self,
        caller: &Caller,
        topic: &TopicName,
        max: usize,
    ) -> Result<RedriveOutcome, ServiceError> {
        self.authorize(caller, Need::Topics(Action::Manage, topic.as_str()))?;
        crate::topics::check_not_internal(topic)?;
        if !(1..=REDRIVE_MAX).contains(&max) {
            let reason = format!("{max} is not from 1 to {REDRIVE_MAX}");
            return Err(ServiceError::invalid("max", reason));
        }
        let _shared = self.0.redrives.of(topic).await.read_owned().await;
        // A topic that another node has just created must not count as gone.
        self.catch_up_view().await;
        let mut total = RedriveOutcome::default();
        for partition in 0..self.partition_count(topic) {
            let redrive = |max| self.redrive_partition(caller, topic, partition, max, None);
            let done = match redrive(max - total.redriven).await {
                // A rejection would claim that nothing was moved, so only count the rest.
                Err(ServiceError::QuotaExceeded { .. }) if total.redriven > 0 => redrive(0).await?,
                done => done?,
            };
            total.include(done);
        }
        if total.redriven == 0 && total.skipped as u64 == total.remaining {
            // Nothing is held up, so a missing permission is the most useful answer.
            for missing in &total.missing_topics {
                self.authorize(caller, Need::Publish(missing))?;
            }
        }
        Ok(total)
    }

    /// Handles the first page of a partition.
    pub(super) async fn redrive_partition(
        &self,
        caller: &Caller,
        topic: &TopicName,
        partition: u32,
        max: usize,
        choice: Option<&Choice>,
    ) -> Result<RedriveOutcome, ServiceError> {
        let count_max = if max == 0 { 1 } else { REDRIVE_MAX };
        let (wait, from) = (Duration::ZERO, FetchFrom::Offset(Offset(0)));
        let request = Request::Fetch { topic: topic.clone(), partition, from, count_max, wait };
        let partition_id = || self.view().partition_number(topic, partition).map(|one| one.id);
        let read_from = partition_id();
        let mut page = response::fetched(self.read_from_leader(request, wait).await)?;
        if let Some(choice) = choice {
            choice.limit(&mut page);
        }
        let mut steps =
            self.plan_redrive(caller, (topic, partition), &page.records, max, choice).await?;
        let searches = self.start_searches(&mut steps).await?;
        let held = if choice.is_none() { stop_at_unverified(&mut steps) } else { 0 };
        for (step, record) in steps.iter_mut().zip(&page.records) {
            if step.kept.is_some() {
                step.request = Original::requeue(topic, partition, record)?;
            }
        }
        let kept: Vec<_> = steps.iter().map(|step| step.kept.clone()).collect();
        let outcome = |done: usize, outdated, left| {
            let mut outcome = RedriveOutcome::of(&kept[..done], outdated, left);
            outcome.skipped += held;
            outcome.unverified += held;
            outcome
        };
        let is_whole_log = steps.len() == page.records.len() && page.next >= page.end;
        if steps.is_empty() || is_whole_log && kept.iter().all(Option::is_some) {
            // No dead letter waits behind these, so they stay where they are.
            return Ok(outcome(steps.len(), 0, page.end.0.saturating_sub(page.start.0)));
        }
        if !is_whole_log && kept.iter().any(Option::is_some) && self.is_compacted(topic) {
            let detail = format!("'{topic}' is compacted, so a kept message could replace another");
            return Err(ServiceError::Conflict(format!("{detail}; turn compaction off")));
        }
        // The grant may have been revoked during the read.
        self.authorize(caller, Need::Topics(Action::Manage, topic.as_str()))?;
        let originals = steps.iter().filter(|step| step.kept.is_none());
        let charge = self.charge_writes(caller, originals.map(|step| step.request.write()))?;
        // Count only the stored prefix, so that every trimmed message has been stored again.
        let (mut done, mut outdated) = (0, 0);
        let result = self.store_originals(steps, searches, &mut done, &mut outdated).await;
        let charged = (0..kept.len()).filter(|at| kept[*at].is_none());
        self.settle_writes(charge, charged.map(|at| result.as_ref().err().filter(|_| at >= done)));
        if done == 0 {
            result?;
        }
        if partition_id() != read_from {
            // The topic was re-created, and these offsets now belong to other dead letters.
            return Ok(outcome(done, outdated, 0));
        }
        let below = page.records.get(done).map_or(page.next, |next| next.header().offset);
        let start = self.trim(topic, partition, below).await?;
        let mut outcome = outcome(done, outdated, page.end.0.saturating_sub(start.0));
        outcome.remaining += (outcome.skipped - held) as u64;
        Ok(outcome)
    }

    /// Plans the redrive of up to `max` of `records`. Stops before the first that is rejected, and
    /// fails if no earlier one can be redriven.
    pub(super) async fn plan_redrive(
        &self,
        caller: &Caller,
        (topic, partition): (&TopicName, u32),
        records: &[Record],
        max: usize,
        choice: Option<&Choice>,
    ) -> Result<Vec<Step>, ServiceError> {
        let plan = |record: &Record| {
            if choice.is_some_and(|choice| !choice.offsets.contains(&record.header().offset)) {
                let request = Original::requeue(topic, partition, record)?;
                return Ok(Step { request, kept: Some(Kept::Unchosen), search: None });
            }
            let mut request = restore_original(caller.source, topic, partition, record)?;
            // The target comes from a header, which any publisher can write.
            let target = request.topic().clone();
            if let Original::Published(publish) = &mut request {
                publish.source = self.publish_source(caller, &target);
            }
            self.follow_key(&mut request);
            let authorize = || self.authorize(caller, Need::Publish(&target));
            let is_created =
                matches!(request, Original::Published(_)) && self.creates_implicitly(&target);
            if self.view().topics.contains_key(&target) {
                authorize()?;
            } else if !is_created || authorize().is_err() {
                return Ok(Step { request, kept: Some(Kept::Missing(target)), search: None });
            }
            Ok::<_, ServiceError>(Step { request, kept: None, search: None })
        };
        let (mut steps, mut left, mut rejection) = (Vec::new(), max, None);
        for record in records.iter().filter(|_| max > 0) {
            match plan(record) {
                Ok(step) if left == 0 && step.kept.is_none() => break,
                Ok(step) => {
                    left -= usize::from(step.kept.is_none());
                    steps.push(step);
                }
                Err(error) => {
                    rejection = Some(error);
                    break;
                }
            }
        }
        let originals = steps.iter().enumerate().filter(|(_, step)| step.kept.is_none());
        let checks = self.schema_checks(originals.map(|(at, step)| (at, step.request.incoming())));
        if let Some((at, error)) = self.run_schema_checks(checks).await.into_iter().next() {
            steps.truncate(at);
            rejection = Some(error);
        }
        rejection.filter(|_| steps.iter().all(|step| step.kept.is_some())).map_or(Ok(steps), Err)
    }

    /// Sends a sink's dead letter to the partition that has its key now, so that it precedes the
    /// key's next message for every reader.
    fn follow_key(&self, original: &mut Original) {
        let view = self.view();
        if let Some((key, _)) = original.origin()
            && let Original::Appended(topic, partition, batch) = original
            && header(&batch.messages[0], REDRIVEN_CONNECTOR).is_some()
            && view.has_moved_ranges(topic)
            && let Some(id) = view.partition_for(topic, Some(&key), || IdHash::of(&key).slot())
            && let Some(owner) = view.partitions.get(&id)
        {
            *partition = owner.number;
        }
    }

    /// Searches each compacted topic for newer messages, which a copy would replace (rule F7c).
    async fn start_searches(&self, steps: &mut [Step]) -> Result<Searches, ServiceError> {
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for Step { request, search, .. } in steps.iter_mut().filter(|step| step.kept.is_none()) {
            if self.is_compacted(request.topic())
                && let Some(origin) = request.origin()
            {
                let origins = topics.entry(request.topic().clone()).or_default();
                *search = Some(origins.len());
                origins.push(origin);
            }
        }
        let mut searches = Searches::new();
        for (topic, origins) in topics {
            let mut search =
                RecencySearch::start(self, &topic, origins, |_| Offset(u64::MAX)).await?;
            search.advance(self, (0, Offset(0))).await?;
            searches.insert(topic, search);
        }
        for step in steps {
            let Some(index) = step.search else { continue };
            let (search, message) = (&searches[step.request.topic()], step.request.message());
            if search.verify(self, index, &message).await? == Recency::Unknown {
                (step.kept, step.search) = (Some(Kept::Unverified), None);
            }
        }
        Ok(searches)
    }

    fn is_compacted(&self, topic: &TopicName) -> bool {
        self.view().partition_number(topic, 0).is_some_and(|first| first.config.compaction)
    }

    /// Stores messages in order up to the first failure. `done` also counts the outdated ones.
    async fn store_originals(
        &self,
        steps: Vec<Step>,
        mut searches: Searches,
        done: &mut usize,
        outdated: &mut usize,
    ) -> Result<(), ServiceError> {
        let mut published = Vec::new();
        for Step { request, search, .. } in steps {
            match (searches.get_mut(request.topic()).zip(search), request) {
                (Some((search, index)), request) => {
                    self.republish(std::mem::take(&mut published), done).await?;
                    *outdated += usize::from(!self.store_if_newest(&request, search, index).await?);
                    *done += 1;
                }
                (None, Original::Published(request)) => published.push(request),
                (None, Original::Appended(topic, partition, batch)) => {
                    self.republish(std::mem::take(&mut published), done).await?;
                    // The topic may have been created again with fewer partitions.
                    let partition = partition % self.partition_count(&topic);
                    self.submit_append(topic, partition, batch).await?;
                    *done += 1;
                }
            }
        }
        self.republish(published, done).await
    }

    /// Stores a message, or returns `false` if its key has a newer one. The leader refuses it
    /// unless it can rule that out for the messages that the search has not read.
    async fn store_if_newest(
        &self,
        original: &Original,
        search: &mut RecencySearch,
        index: usize,
    ) -> Result<bool, ServiceError> {
        let (view, topic, mut end) = (self.view(), original.topic(), Offset(0));
        let message = original.message();
        let key = message.key.as_deref().unwrap_or_default();
        let owner = view.partition_for(topic, Some(key), || IdHash::of(key).slot());
        let owner = owner.and_then(|id| view.partitions.get(&id));
        let number = match original {
            Original::Published(_) => owner.map_or(0, |partition| partition.number),
            Original::Appended(_, number, _) => number % self.partition_count(topic),
        };
        for _ in 0..CATCH_UPS_MAX {
            let searched = Some(search.advance(self, (number, end)).await?);
            match search.verify(self, index, &message).await? {
                Recency::Newest => {}
                Recency::Outdated => return Ok(false),
                Recency::Unknown => break,
            }
            let (name, value) = (REDRIVEN_INTO.to_owned(), number.to_string());
            let result = match original.clone() {
                Original::Published(mut request) => {
                    request.terms.expected = searched;
                    request.draft.envelope.headers.push((name, value));
                    self.republish(vec![request], &mut 0).await
                }
                Original::Appended(topic, _, mut batch) => {
                    batch.expected_offset = searched;
                    batch.messages[0].headers.push((name, Some(value.into())));
                    self.submit_append(topic, number, batch).await.map(drop)
                }
            };
            match result {
                Err(ServiceError::Refused(Refused::OffsetMoved { end: now, .. })) => end = now,
                result => return result.map(|()| true),
            }
        }
        let detail = format!("{topic}/{number} changes faster than a redrive can search it; retry");
        Err(ServiceError::Unavailable(detail))
    }

    async fn republish(
        &self,
        items: Vec<PublishRequest>,
        stored: &mut usize,
    ) -> Result<(), ServiceError> {
        for response in self.submit_batch(items).await {
            response::published(response)?;
            *stored += 1;
        }
        Ok(())
    }
}

/// Ends a plan before its first unverified dead letter, and returns the number of such letters.
/// Passing one means copying it, and a crash before the trim would leave both copies.
fn stop_at_unverified(steps: &mut Vec<Step>) -> usize {
    let is_unverified = |step: &Step| matches!(step.kept, Some(Kept::Unverified));
    let first = steps.iter().position(is_unverified).unwrap_or(steps.len());
    steps.drain(first..).filter(is_unverified).count()
}

/// The search of each compacted topic.
type Searches = BTreeMap<TopicName, RecencySearch>;

/// The handling of one dead letter, which is trimmed once `request` is stored.
pub(super) struct Step {
    request: Original,
    /// Why the dead letter stays. A log loses only its oldest messages, so `request` then appends
    /// it to its own topic again.
    kept: Option<Kept>,
    /// The index of the message in the search of its topic, if that is compacted.
    search: Option<usize>,
}

/// The reason for which a dead letter is not redriven.
#[derive(Clone)]
enum Kept {
    /// Its original topic is gone.
    Missing(TopicName),
    /// Its compacted topic cannot show that it is the newest of its key.
    Unverified,
    /// The request names other offsets.
    Unchosen,
}

/// The request that stores the original of a dead letter again.
#[derive(Clone)]
enum Original {
    Published(PublishRequest),
    /// An extended message, which returns to its partition.
    Appended(TopicName, u32, AppendBatch),
}

impl Original {
    /// Returns the request that stores the dead letter itself at the end of its topic.
    fn requeue(topic: &TopicName, partition: u32, record: &Record) -> Result<Self, ServiceError> {
        // Like every dead letter, it is exempt from the topic's `max_message_bytes`.
        let (source, topic) = (Source::NODE, topic.clone());
        let id = derived_id("dead", &topic, partition, record);
        if let Body::Message(mut draft) = record.body()? {
            (draft.envelope.id, draft.envelope.sequence) = (id, None);
            let priority = record.header().timing.priority;
            let terms = PublishOptions { priority, ..PublishOptions::default() };
            return Ok(Self::Published(PublishRequest { source, topic, draft, terms }));
        }
        let message = record.message()?.expect("a fetch returns only messages");
        let messages = vec![ExtendedMessage { id: Some(id), ..message }];
        let (writer, expected_offset, leader_epoch) = (None, None, None);
        let batch = AppendBatch { source, messages, writer, expected_offset, leader_epoch };
        Ok(Self::Appended(topic, partition, batch))
    }

    /// Returns the key and the origin of a keyed message. An unknown origin is in no partition.
    fn origin(&self) -> Option<(Bytes, Origin)> {
        let message = self.message();
        let origin = redriven_from(&message, self.topic()).unwrap_or((u32::MAX, Offset(0)));
        Some((message.key?, origin))
    }

    fn message(&self) -> ExtendedMessage {
        match self {
            Self::Published(request) => request.draft.clone().into(),
            Self::Appended(.., batch) => batch.messages[0].clone(),
        }
    }

    fn write(&self) -> Write {
        match self {
            Self::Published(request) => Write::publish(request),
            Self::Appended(topic, _, batch) => Write::atomic(topic, &batch.messages),
        }
    }

    fn incoming(&self) -> Incoming<'_> {
        match self {
            Self::Published(request) => Incoming::published(request),
            Self::Appended(topic, _, batch) => Incoming::appended(topic, &batch.messages[0]),
        }
    }

    fn topic(&self) -> &TopicName {
        match self {
            Self::Published(request) => &request.topic,
            Self::Appended(topic, ..) => topic,
        }
    }
}

/// Rebuilds the original message of a dead letter.
fn restore_original(
    source: Source,
    topic: &TopicName,
    partition: u32,
    record: &Record,
) -> Result<Original, ServiceError> {
    let offset = record.header().offset;
    let not_dead = || {
        let detail = format!("the message at offset {offset} of '{topic}' is not a dead letter");
        ServiceError::Invalid(detail)
    };
    let mut message = record.message()?.ok_or_else(not_dead)?;
    let origin = header(&message, ORIGIN_TOPIC).and_then(|topic| topic.parse::<TopicName>().ok());
    // A client may have forged the header, which must not give it access to system topics.
    let origin = origin.filter(|topic| !topic.is_system() || is_dead_letter_topic(topic));
    let origin = origin.ok_or_else(not_dead)?;
    let from = first_position(&message, &origin);
    let id = derived_id("redriven", topic, partition, record);
    let Body::Message(Draft { mut envelope, payload }) = record.body()? else {
        let number = header(&message, ORIGIN_PARTITION).and_then(|number| number.parse().ok());
        let number = number.ok_or_else(not_dead)?;
        restore_headers(&mut message.headers, from.map(|text| Some(text.into())));
        let messages = vec![ExtendedMessage { id: Some(id), ..message }];
        let (writer, expected_offset, leader_epoch) = (None, None, None);
        let batch = AppendBatch { source, messages, writer, expected_offset, leader_epoch };
        return Ok(Original::Appended(origin, number, batch));
    };
    let ttl = header(&message, ORIGIN_TTL).and_then(|ttl| duration::parse(ttl).ok());
    let terms = PublishOptions {
        ttl: ttl.filter(|ttl| ttl.as_millis() > 0),
        priority: record.header().timing.priority,
        ..PublishOptions::default()
    };
    restore_headers(&mut envelope.headers, from);
    let draft = Draft { envelope: Envelope { id, sequence: None, ..envelope }, payload };
    Ok(Original::Published(PublishRequest { source, topic: origin, draft, terms }))
}

/// Derives an id from a dead letter's position, so that a retried redrive is deduplicated.
fn derived_id(prefix: &str, topic: &TopicName, partition: u32, record: &Record) -> MessageId {
    let header = record.header();
    let position = format!("{topic} {partition} {} {}", header.offset, header.time.0);
    let id = format!("{prefix}-{:032x}", IdHash::of(position.as_bytes()).0);
    id.parse().expect("hexadecimal digits form a valid message id")
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::{Header, Timing};
    use sprawl_core::ids::{EntryIndex, Epoch, PartitionId, Priority};
    use sprawl_core::time::WallTime;

    use super::*;

    #[test]
    fn a_redrive_restores_the_attributes_of_the_original() {
        let pairs = |all: &[(&str, &str)]| -> Vec<(String, String)> {
            all.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
        };
        let envelope = Envelope {
            id: "dead-1".parse().expect("an id"),
            key: Some("k".to_owned()),
            sequence: None,
            content_type: Some("text/plain".to_owned()),
            headers: pairs(&[
                ("Region", "eu"),
                (ORIGIN_TOPIC, "mail"),
                (ORIGIN_TTL, "90000ms"),
                ("Sprawl-Dead-Sequence", "7"),
            ]),
        };
        let priority = Priority::new(9).expect("a priority");
        let timing = Timing { priority, ..Timing::default() };
        let (epoch, index, offset, time) = (Epoch(1), EntryIndex(1), Offset(0), WallTime(1));
        let header = Header { epoch, index, offset, time, is_message: true, timing };
        let draft = Draft { envelope: envelope.clone(), payload: Bytes::new() };
        let record = Record::seal(PartitionId(1), header, &Body::Message(draft));
        let topic = "_dead.mail".parse().expect("a name");
        let Ok(Original::Published(back)) = restore_original(Source(1), &topic, 0, &record) else {
            panic!("expected a publish");
        };
        let ttl = Some(Duration::from_secs(90));
        assert_eq!(back.terms, PublishOptions { ttl, priority, ..PublishOptions::default() });
        let headers = pairs(&[("Region", "eu"), ("Sprawl-Redriven-Sequence", "7")]);
        let id = back.draft.envelope.id.clone();
        assert_eq!(back.draft.envelope, Envelope { id, headers, ..envelope });
    }
}
