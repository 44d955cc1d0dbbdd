//! Redrive: moving dead letters back to their original topics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::command::AppendBatch;
use sprawl_core::broker::log::{
    AppendOptions, Message, PublishOptions, PublishRequest, Record, RedriveConditions,
};
use sprawl_core::broker::origin_headers::{
    ORIGIN_PARTITION, ORIGIN_TOPIC, ORIGIN_TTL, Origin, REDRIVEN_CONNECTOR, REDRIVEN_SUBSCRIPTION,
    REDRIVEN_TO, connector_recipient, copy_id, first_position, header, redriven_from,
    restore_headers,
};
use sprawl_core::broker::redrive::{Marks, RedriveInput};
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::access::Action;
use sprawl_core::error::Refused;
use sprawl_core::ids::{IdHash, MessageId, Offset, Source, SubscriptionId, TopicName};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::tasks::connectors::connector_topic;
use sprawl_server_formats::duration;

use super::Redrives;
use super::origin::{Recency, RecencySearch};
use super::redrive_chosen::ChosenLetters;
use super::redrive_claims::{ClaimDriver, CopyPermit, PlannedCopy};
use crate::authorization::Need;
use crate::quotas::Write;
use crate::schemas::Incoming;
use crate::topics::topic_settings::is_dead_letter_topic;
use crate::{Caller, Page, ServiceError, response};

/// The maximum number of messages that one request redrives.
pub const REDRIVE_MAX: usize = 1_000;
/// The maximum number of times that a redrive catches up with a compacted topic for one message.
const CATCH_UPS_MAX: usize = 16;
/// The number of offsets of a partition in which a redrive of the oldest looks for one to move.
const PASSED_MAX: u64 = 100_000;

/// The consumers that receive a redriven message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recipients {
    /// Every consumer of the original topic.
    All,
    /// The subscription or connector that the dead letter names; all, if it names none.
    Failed,
}

/// The result of a redrive.
#[derive(Debug, Default)]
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
    /// Counts the dead letters that a plan keeps, and `held` further unverified ones.
    fn of(steps: &[Step], held: usize) -> Self {
        let mut outcome = Self { skipped: held, unverified: held, ..Self::default() };
        for reason in steps.iter().filter_map(|step| step.kept.as_ref()) {
            match reason {
                KeepReason::Unverified => outcome.unverified += 1,
                KeepReason::Missing(topic) => outcome.missing_topics.extend([topic.clone()]),
            }
            outcome.skipped += 1;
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

impl Redrives<'_> {
    /// Moves up to `max` of the oldest dead letters of `topic` back to their original topics.
    /// Those that are skipped stay in `topic`. After an error, some may have been moved.
    pub async fn redrive(
        self,
        caller: &Caller,
        topic: &TopicName,
        max: usize,
        to: Recipients,
    ) -> Result<RedriveOutcome, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Manage, topic.as_str()))?;
        crate::topics::check_not_internal(topic)?;
        if !(1..=REDRIVE_MAX).contains(&max) {
            let reason = format!("{max} is not from 1 to {REDRIVE_MAX}");
            return Err(ServiceError::invalid("max", reason));
        }
        // A topic that another node has just created must not count as gone.
        self.service.catch_up_view().await;
        let mut total = RedriveOutcome::default();
        for partition in 0..self.service.partition_count(topic) {
            let redrive = |max| self.redrive_partition(caller, topic, partition, max, to);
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
                self.service.access().authorize_origin(caller, topic, missing)?;
            }
        }
        self.hide_origins(caller, topic, &mut total);
        Ok(total)
    }

    /// Removes the original topics whose names the caller has no other way to learn.
    pub(super) fn hide_origins(
        self,
        caller: &Caller,
        topic: &TopicName,
        outcome: &mut RedriveOutcome,
    ) {
        if !self.reads_letters(caller, topic) {
            let is_visible = |name: &TopicName| {
                self.service.access().permits(caller, Need::DescribeTopic(name.as_str()))
            };
            outcome.missing_topics.retain(is_visible);
        }
    }

    fn reads_letters(self, caller: &Caller, topic: &TopicName) -> bool {
        self.service.access().permits(caller, Need::Topics(Action::Consume, topic.as_str()))
    }

    /// Handles the pages of a partition up to the first that has something to redrive.
    async fn redrive_partition(
        self,
        caller: &Caller,
        topic: &TopicName,
        partition: u32,
        max: usize,
        to: Recipients,
    ) -> Result<RedriveOutcome, ServiceError> {
        let mut total = RedriveOutcome::default();
        let mut from = Offset(0);
        loop {
            let start = PageStart { topic, partition, from };
            let (done, page) = self.redrive_page(caller, start, max, None, to).await?;
            total.remaining = 0;
            total.include(done);
            let has_more = |page: &Page| page.next.0 < page.end.0.min(page.start.0 + PASSED_MAX);
            match page.filter(has_more) {
                Some(page) if max > 0 && total.redriven == 0 => from = page.next,
                _ => return Ok(total),
            }
        }
    }

    /// Handles the page at `start`. Also returns it, if it advances and all of it was handled.
    pub(super) async fn redrive_page(
        self,
        caller: &Caller,
        start: PageStart<'_>,
        max: usize,
        choice: Option<&ChosenLetters>,
        to: Recipients,
    ) -> Result<(RedriveOutcome, Option<Page>), ServiceError> {
        let PageStart { topic, partition, from } = start;
        let count_max = if max == 0 { 1 } else { REDRIVE_MAX };
        let wait = Duration::ZERO;
        let at = FetchFrom::offset(from);
        let request = Request::Fetch { topic: topic.clone(), partition, from: at, count_max, wait };
        let partition_id =
            || self.service.view().partition_number(topic, partition).map(|one| one.id);
        // Marks are forgotten after a trim, so they must be read before the page.
        let read_from = partition_id();
        let marks = Marks::of(&self.service.view(), topic, partition);
        let mut page =
            response::fetched(self.service.messages().read_from_leader(request, wait).await)?;
        let records = page.records.clone();
        let is_oldest = from <= page.start;
        let mut letters = records.clone();
        letters.retain(|it| !marks.covers(it) && choice.is_none_or(|all| all.has(&page, it)));
        let mut steps = self.plan_redrive(caller, topic, partition, &letters, max, to).await?;
        let searches = self.start_searches(&mut steps).await?;
        let held = if choice.is_none() { stop_at_unverified(&mut steps) } else { 0 };
        let mut outcome = RedriveOutcome::of(&steps, held);
        steps.retain(|step| step.kept.is_none());
        let offsets: Vec<_> = steps.iter().map(|step| step.offset).collect();
        let (trimmed, marked) = split_finished(&records, &marks, &offsets, is_oldest);
        if marked.iter().any(|record| !marks.covers(record))
            && let Err(error) = self.check_marks(topic, &page, &marked).await
        {
            // Those before the first kept letter need no marks.
            steps.retain(|step| step.offset < records[trimmed].header().offset);
            if steps.is_empty() || choice.is_some() {
                return Err(error);
            }
        }
        let mut claim = ClaimDriver::new(self.service, topic, &page);
        let planned = steps.len();
        if !steps.is_empty() {
            // The grant may have been revoked during the read.
            self.service
                .access()
                .authorize(caller, Need::Topics(Action::Manage, topic.as_str()))?;
            let charge = self
                .service
                .quotas()
                .charge_writes(caller, steps.iter().map(|step| step.request.write()))?;
            // Count only the stored prefix, so that every removed message has been stored again.
            let mut done = 0;
            let copies = planned_copies(topic, partition, &letters, &steps);
            let result = match claim.begin(&copies).await {
                Ok(copy_permit) => {
                    self.store_cleared(
                        steps,
                        searches,
                        &copy_permit,
                        &mut done,
                        &mut outcome.outdated,
                    )
                    .await
                }
                Err(error) => Err(error),
            };
            self.service.quotas().settle_writes(
                charge,
                (0..planned).map(|at| if at < done { None } else { result.as_ref().err() }),
            );
            if done == 0 {
                claim.finish(RedriveInput::Interrupted, page.start).await;
                result?;
            }
            outcome.redriven = done;
        }
        if partition_id() != read_from || read_from != Some(page.partition_id) {
            // The topic was re-created, so the page or the marks are those of a deleted partition.
            return Ok((outcome, None));
        }
        let stored = &offsets[..outcome.redriven];
        let (trimmed, marked) = split_finished(&records, &marks, stored, is_oldest);
        let below = records.get(trimmed).map_or(page.next, |next| next.header().offset);
        // The leader leaves marked letters out of the page.
        let begins_with_marked = is_oldest && marks.count(page.start, below) > 0;
        if trimmed > 0 || begins_with_marked {
            let result =
                self.service.topics().trim(topic, partition, page.partition_id, below).await;
            if matches!(result, Err(ServiceError::Refused(Refused::NoTopic(_)))) {
                // The letters are gone with their topic. A rejection would claim that none moved.
                return Ok((outcome, None));
            }
            page.start = result?;
        }
        let updated = marks.clone().with(&marked, page.start);
        if updated != marks {
            self.store_marks(topic, &page, &marked).await?;
        }
        let is_moved = outcome.redriven == planned;
        let result = if is_moved { RedriveInput::Moved } else { RedriveInput::Interrupted };
        claim.finish(result, page.start).await;
        outcome.remaining = updated.remaining(page.start, page.end);
        let is_handled = held == 0 && outcome.redriven + outcome.skipped == letters.len();
        outcome.redriven -= stored.iter().filter(|offset| claim.gone.contains(*offset)).count();
        Ok((outcome, (is_handled && page.next > from).then_some(page)))
    }

    /// Plans the redrive of up to `max` of `records`. Stops before the first that is rejected, and
    /// fails if no earlier one can be redriven.
    pub(super) async fn plan_redrive(
        self,
        caller: &Caller,
        topic: &TopicName,
        partition: u32,
        records: &[Record],
        max: usize,
        to: Recipients,
    ) -> Result<Vec<Step>, ServiceError> {
        let plan = |record: &Record| {
            let offset = record.header().offset;
            let mut request = restore_original(caller.source, topic, partition, record)?;
            // The target comes from a header, which any publisher can write.
            let target = request.topic().clone();
            if let RepublishRequest::Published(publish) = &mut request {
                publish.source = self.service.messages().publish_source(caller, &target);
            }
            self.follow_key(&mut request);
            let authorize = || self.service.access().authorize_origin(caller, topic, &target);
            let is_created = matches!(request, RepublishRequest::Published(_))
                && self.service.quotas().creates_implicitly(&target);
            if self.service.view().topics.contains_key(&target) {
                authorize()?;
            } else if !is_created || authorize().is_err() {
                return Ok(Step {
                    offset,
                    request,
                    kept: Some(KeepReason::Missing(target)),
                    search: None,
                });
            }
            if to == Recipients::Failed && self.keeps_recipients(&target) {
                self.address_to_failed(&mut request, offset, self.reads_letters(caller, topic))?;
            }
            Ok::<_, ServiceError>(Step { offset, request, kept: None, search: None })
        };
        let mut steps = Vec::new();
        let mut left = max;
        let mut rejection = None;
        for record in records {
            if max == 0 {
                break;
            }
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
        let checks = self
            .service
            .schemas()
            .schema_checks(originals.map(|(at, step)| (at, step.request.incoming())));
        if let Some((at, error)) =
            self.service.schemas().run_schema_checks(checks).await.into_iter().next()
        {
            steps.truncate(at);
            rejection = Some(error);
        }
        match rejection {
            Some(error) if steps.iter().all(|step| step.kept.is_some()) => Err(error),
            Some(_) | None => Ok(steps),
        }
    }

    /// Whether the partitions of a topic can tell which readers have had a copy's original.
    fn keeps_recipients(self, topic: &TopicName) -> bool {
        let view = self.service.view();
        // After a key has moved, another partition's compaction decides about its original.
        !self.is_compacted(topic)
            || view.level >= SAFE_DEFAULTS_LEVEL && !view.settings.has_moved_ranges(topic)
    }

    /// Limits a copy to the subscription or connector that failed (rule S7b). An error names that
    /// only if the caller `may_read` the dead letter.
    fn address_to_failed(
        self,
        copy: &mut RepublishRequest,
        offset: Offset,
        may_read: bool,
    ) -> Result<(), ServiceError> {
        let message = copy.message();
        let view = self.service.view();
        let topic = copy.topic();
        // Every consumer would skip the copy for one that is gone, and the job would be lost.
        let gone = |consumer: String| {
            let consumer = if may_read { consumer.as_str() } else { "a consumer" };
            ServiceError::Conflict(format!(
                "the dead letter at offset {offset} failed in {consumer}, which no longer reads \
                 '{topic}'; create it again, or redrive to all consumers"
            ))
        };
        let recipient = if let Some(name) = header(message, REDRIVEN_SUBSCRIPTION) {
            let id = name.parse::<SubscriptionId>().ok();
            let subscription = id.and_then(|id| view.subscriptions.get(&id));
            if !subscription.is_some_and(|it| it.matched.contains(topic)) {
                return Err(gone(format!("subscription '{name}'")));
            }
            name.to_owned()
        } else if let Some(name) = header(message, REDRIVEN_CONNECTOR) {
            if !connector_topic(name).is_ok_and(|log| view.topics.contains_key(&log)) {
                return Err(gone(format!("connector '{name}'")));
            }
            connector_recipient(name)
        } else {
            return Ok(());
        };
        copy.add_header(REDRIVEN_TO.to_owned(), recipient);
        Ok(())
    }

    /// Sends a sink's dead letter to the partition that has its key now, so that it precedes the
    /// key's next message for every reader.
    fn follow_key(self, original: &mut RepublishRequest) {
        let view = self.service.view();
        if let Some((key, _)) = original.origin()
            && let RepublishRequest::Appended(topic, partition, batch) = original
            && header(&batch.messages[0], REDRIVEN_CONNECTOR).is_some()
            && view.settings.has_moved_ranges(topic)
            && let Some(id) = view.partition_for(topic, Some(&key), || IdHash::of(&key).slot())
            && let Some(owner) = view.partitions.get(&id)
        {
            *partition = owner.number;
        }
    }

    /// Searches each compacted topic for newer messages, which a copy would replace (rule F7c).
    async fn start_searches(self, steps: &mut [Step]) -> Result<Searches, ServiceError> {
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
                RecencySearch::start(self.service, &topic, origins, |_| Offset(u64::MAX)).await?;
            search.advance(self.service, 0, Offset(0)).await?;
            searches.insert(topic, search);
        }
        for step in steps {
            let Some(index) = step.search else { continue };
            let search = &searches[step.request.topic()];
            let message = step.request.message();
            if search.verify(self.service, index, message).await? == Recency::Unknown {
                step.kept = Some(KeepReason::Unverified);
                step.search = None;
            }
        }
        Ok(searches)
    }

    fn is_compacted(self, topic: &TopicName) -> bool {
        self.service.view().partition_number(topic, 0).is_some_and(|first| first.config.compaction)
    }

    /// Stores the copies that are still needed. `done` counts all steps before the first failure.
    async fn store_cleared(
        self,
        steps: Vec<Step>,
        searches: Searches,
        copy_permit: &CopyPermit,
        done: &mut usize,
        outdated: &mut usize,
    ) -> Result<(), ServiceError> {
        let count = steps.len();
        let mut needed = Vec::new();
        let mut positions = Vec::new();
        for (position, mut step) in steps.into_iter().enumerate() {
            if copy_permit.except.contains(&step.offset) {
                continue;
            }
            step.request.conditions().period = copy_permit.period;
            needed.push(step);
            positions.push(position);
        }
        let mut stored = 0;
        let result = self.store_originals(needed, searches, &mut stored, outdated).await;
        *done = positions.get(stored).copied().unwrap_or(count);
        result
    }

    /// Stores messages in order up to the first failure. `done` also counts the outdated ones.
    async fn store_originals(
        self,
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
                (None, RepublishRequest::Published(request)) => published.push(request),
                (None, RepublishRequest::Appended(topic, partition, batch)) => {
                    self.republish(std::mem::take(&mut published), done).await?;
                    // The topic may have been created again with fewer partitions.
                    let partition = partition % self.service.partition_count(&topic);
                    self.service.messages().submit_append(topic, partition, batch).await?;
                    *done += 1;
                }
            }
        }
        self.republish(published, done).await
    }

    /// Stores a message, or returns `false` if its key has a newer one. The leader refuses it
    /// unless it can rule that out for the messages that the search has not read.
    async fn store_if_newest(
        self,
        original: &RepublishRequest,
        search: &mut RecencySearch,
        index: usize,
    ) -> Result<bool, ServiceError> {
        let view = self.service.view();
        let topic = original.topic();
        let mut end = Offset(0);
        let message = original.message();
        let key = message.key.as_deref().unwrap_or_default();
        let owner = view.partition_for(topic, Some(key), || IdHash::of(key).slot());
        let owner = owner.and_then(|id| view.partitions.get(&id));
        let number = match original {
            RepublishRequest::Published(_) => owner.map_or(0, |partition| partition.number),
            RepublishRequest::Appended(_, number, _) => {
                number % self.service.partition_count(topic)
            }
        };
        for _ in 0..CATCH_UPS_MAX {
            let searched = Some(search.advance(self.service, number, end).await?);
            match search.verify(self.service, index, message).await? {
                Recency::Newest => {}
                Recency::Outdated => return Ok(false),
                Recency::Unknown => break,
            }
            let mut copy = original.clone();
            copy.conditions().searched_partition = Some(number);
            let result = match copy {
                RepublishRequest::Published(mut request) => {
                    request.options.expected = searched;
                    self.republish(vec![request], &mut 0).await
                }
                RepublishRequest::Appended(topic, _, mut batch) => {
                    batch.expected_offset = searched;
                    self.service.messages().submit_append(topic, number, batch).await.map(drop)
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
        self,
        items: Vec<PublishRequest>,
        stored: &mut usize,
    ) -> Result<(), ServiceError> {
        for response in self.service.submit_batch(items).await {
            response::published(response)?;
            *stored += 1;
        }
        Ok(())
    }
}

/// Describes the copies that `steps` store of some of `letters`.
fn planned_copies(
    topic: &TopicName,
    partition: u32,
    letters: &[Record],
    steps: &[Step],
) -> Vec<PlannedCopy> {
    let describe = |step: &Step| {
        let letter = &letters[letters.partition_point(|it| it.header().offset < step.offset)];
        PlannedCopy {
            letter: letter.clone(),
            target: step.request.topic().clone(),
            id: derived_id(topic, partition, letter).hash(),
        }
    };
    steps.iter().map(describe).collect()
}

/// Divides the records that are marked or `stored`: returns the number that a trim can remove, and
/// the others. `is_oldest` says whether `records` begin their log.
fn split_finished<'a>(
    records: &'a [Record],
    marks: &Marks,
    stored: &[Offset],
    is_oldest: bool,
) -> (usize, Vec<&'a Record>) {
    let is_finished =
        |it: &Record| stored.binary_search(&it.header().offset).is_ok() || marks.covers(it);
    let trimmed = records.iter().take_while(|it| is_oldest && is_finished(it)).count();
    (trimmed, records[trimmed..].iter().filter(|it| is_finished(it)).collect())
}

/// Ends a plan before its first unverified dead letter, and returns the number of such letters.
fn stop_at_unverified(steps: &mut Vec<Step>) -> usize {
    let is_unverified = |step: &Step| matches!(step.kept, Some(KeepReason::Unverified));
    let first = steps.iter().position(is_unverified).unwrap_or(steps.len());
    steps.drain(first..).filter(is_unverified).count()
}

/// The search of each compacted topic.
type Searches = BTreeMap<TopicName, RecencySearch>;

/// The position at which a page of dead letters is read.
pub(super) struct PageStart<'a> {
    pub(super) topic: &'a TopicName,
    pub(super) partition: u32,
    pub(super) from: Offset,
}

/// The handling of one dead letter, which is trimmed or marked once `request` is stored.
pub(super) struct Step {
    offset: Offset,
    request: RepublishRequest,
    /// Why the dead letter stays.
    kept: Option<KeepReason>,
    /// The index of the message in the search of its topic, if that is compacted.
    search: Option<usize>,
}

/// The reason for which a dead letter is not redriven.
enum KeepReason {
    /// Its original topic is gone.
    Missing(TopicName),
    /// Its compacted topic cannot show that it is the newest of its key.
    Unverified,
}

/// The request that stores the original of a dead letter again.
#[derive(Clone)]
enum RepublishRequest {
    Published(PublishRequest),
    /// A message that was not published, which returns to its partition.
    Appended(TopicName, u32, AppendBatch),
}

impl RepublishRequest {
    /// Returns the key and the origin of a keyed message. An unknown origin is in no partition.
    fn origin(&self) -> Option<(Bytes, Origin)> {
        let message = self.message();
        let origin = redriven_from(message, self.topic()).unwrap_or((u32::MAX, Offset(0)));
        Some((message.key.clone()?, origin))
    }

    fn message(&self) -> &Message {
        match self {
            Self::Published(request) => &request.message,
            Self::Appended(.., batch) => &batch.messages[0],
        }
    }

    fn conditions(&mut self) -> &mut RedriveConditions {
        match self {
            Self::Published(request) => request.options.redrive.get_or_insert_default().as_mut(),
            Self::Appended(.., batch) => batch.redrive.get_or_insert_default(),
        }
    }

    fn add_header(&mut self, name: String, value: String) {
        let message = match self {
            Self::Published(request) => &mut request.message,
            Self::Appended(.., batch) => &mut batch.messages[0],
        };
        message.headers.push((name, Some(value.into())));
    }

    fn write(&self) -> Write {
        match self {
            Self::Published(request) => Write::publish(request),
            Self::Appended(topic, _, batch) => Write::atomic(topic, &batch.messages),
        }
    }

    fn incoming(&self) -> Incoming<'_> {
        Incoming::new(self.topic(), self.message())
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
) -> Result<RepublishRequest, ServiceError> {
    let offset = record.header().offset;
    let not_dead = || {
        let detail = format!("the message at offset {offset} of '{topic}' is not a dead letter");
        ServiceError::Invalid(detail)
    };
    let mut message = record.message()?.ok_or_else(not_dead)?;
    let origin = header(&message, ORIGIN_TOPIC).and_then(|topic| TopicName::parse_any(topic).ok());
    // A client may have forged the header, which must not give it access to system topics.
    let origin = origin.filter(|topic| !topic.is_system() || is_dead_letter_topic(topic));
    let origin = origin.ok_or_else(not_dead)?;
    let from = first_position(&message, &origin);
    let number = header(&message, ORIGIN_PARTITION).and_then(|number| number.parse().ok());
    let ttl = header(&message, ORIGIN_TTL).and_then(|ttl| duration::parse(ttl).ok());
    restore_headers(&mut message.headers, from.map(|text| Some(text.into())));
    message.id = Some(derived_id(topic, partition, record));
    message.sequence = None;
    let ttl = ttl.filter(|ttl| ttl.as_millis() > 0);
    let priority = record.header().timing.priority;
    if !message.is_published {
        let options = vec![AppendOptions { ttl, priority, ..AppendOptions::default() }];
        let batch = AppendBatch { options, ..AppendBatch::new(source, vec![message]) };
        return Ok(RepublishRequest::Appended(origin, number.ok_or_else(not_dead)?, batch));
    }
    let options = PublishOptions { ttl, priority, ..PublishOptions::default() };
    Ok(RepublishRequest::Published(PublishRequest { source, topic: origin, message, options }))
}

/// Derives an id from a dead letter's position, so that a retried redrive is deduplicated.
fn derived_id(topic: &TopicName, partition: u32, record: &Record) -> MessageId {
    let header = record.header();
    let position = format!("{topic} {partition} {} {}", header.offset, header.time.0);
    copy_id(IdHash::of(position.as_bytes()))
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::{Body, Header, Timing};
    use sprawl_core::ids::{EntryIndex, Epoch, PartitionId, Priority};
    use sprawl_core::time::WallTime;

    use super::*;

    #[test]
    fn a_redrive_restores_the_attributes_of_the_original() {
        let pairs = |all: &[(&str, &str)]| {
            let owned = all.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
            Message::text_headers(owned)
        };
        let letter = Message {
            key: Some("k".into()),
            content_type: Some("text/plain".to_owned()),
            headers: pairs(&[
                ("Region", "eu"),
                (ORIGIN_TOPIC, "mail"),
                (ORIGIN_TTL, "90000ms"),
                ("Sprawl-Dead-Sequence", "7"),
            ]),
            ..Message::published("dead-1".parse().expect("an id"), Bytes::new())
        };
        let priority = Priority::new(9).expect("a priority");
        let timing = Timing { priority, ..Timing::default() };
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(1),
            offset: Offset(0),
            time: WallTime(1),
            is_message: true,
            timing,
        };
        let record = Record::seal(PartitionId(1), header, &Body::Message(letter.clone()));
        let topic = "_dead.mail".parse().expect("a name");
        let Ok(RepublishRequest::Published(back)) = restore_original(Source(1), &topic, 0, &record)
        else {
            panic!("expected a publish");
        };
        let ttl = Some(Duration::from_secs(90));
        assert_eq!(back.options, PublishOptions { ttl, priority, ..PublishOptions::default() });
        let headers = pairs(&[("Region", "eu"), ("Sprawl-Redriven-Sequence", "7")]);
        let id = Some(back.id().clone());
        assert_eq!(back.message, Message { id, headers, ..letter });
    }
}
