//! Copies published tombstones to the other partitions that have their keys. The rule is V13, in
//! [`sprawl_core::stray_keys`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use sprawl_core::broker::command::{
    AppendBatch, CommandResponse, PartitionContents, RangeResponse,
};
use sprawl_core::broker::log::{AppendOptions, Message, PublishRequest, TombstoneCopy};
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::broker::tombstone_copies::may_need_copies;
use sprawl_core::cluster::metadata::View;
use sprawl_core::error::Refused;
use sprawl_core::ids::{IdHash, Offset, PartitionId, Source, TopicName};
use sprawl_core::key_order::KeyOrder;
use sprawl_core::stray_keys::{self, StrayKeys};
use tokio::time::timeout;

use crate::groups::commands::CONCURRENT_COMMANDS_MAX;
use crate::response::{self, Page, StoredAt};
use crate::{MESSAGES_MAX, Service, ServiceError};

/// The most stray keys that a node remembers, at about 32 bytes each.
const STRAY_KEYS_MAX: usize = 2_000_000;
/// The most copies in one append. Even with the largest headers, they fit an atomic batch.
const APPEND_COPIES_MAX: usize = 100;
/// The time in which the copies must be stored. A retry continues the search where it has ended.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which one read waits for the end of an open transaction.
const READ_WAIT: Duration = Duration::from_millis(50);

/// The stray keys of the partitions that this node has searched.
#[derive(Debug, Default)]
pub(crate) struct StrayKeyCache {
    partitions: Mutex<BTreeMap<PartitionId, Arc<tokio::sync::Mutex<CachedKeys>>>>,
    /// The number of keys in all partitions.
    total: Arc<AtomicUsize>,
}

/// The stray keys of a partition, and its part of the cache's total.
#[derive(Debug)]
struct CachedKeys {
    keys: StrayKeys,
    counted: usize,
    total: Arc<AtomicUsize>,
}

/// A tombstone that is about to be published.
pub(crate) struct Tombstone {
    /// Its position among the publishes of its request.
    index: usize,
    topic: TopicName,
    source: Source,
    copy: Message,
}

/// A tombstone with the partition and offset at which it is stored.
type StoredTombstone = (Tombstone, (u32, Offset));

/// The result of the search of one partition.
struct SearchResult {
    partition: u32,
    end: Offset,
    /// The index of each tombstone whose key has a value here, and the offset of that value. There
    /// is no offset if the value can only be behind an open transaction, where no read reaches.
    values: Vec<(usize, Option<Offset>)>,
}

/// The copying of tombstones to the partitions that hold older values of their keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tombstones<'a> {
    service: &'a Service,
    stray_keys: &'a StrayKeyCache,
}

impl<'a> Tombstones<'a> {
    pub(crate) fn new(service: &'a Service, stray_keys: &'a StrayKeyCache) -> Self {
        Self { service, stray_keys }
    }

    /// Returns the tombstones among these publishes that may need copies.
    pub(crate) fn tombstones_among(self, publishes: &[PublishRequest]) -> Vec<Tombstone> {
        let mut tombstones = Vec::new();
        for (index, publish) in publishes.iter().enumerate() {
            if !publish.message.is_tombstone() {
                continue;
            }
            let view = self.service.view();
            let topic = &publish.topic;
            // The publish may find a topic, or a growth, that this view lacks.
            if view.topics.get(topic).is_none_or(|found| found.config.compaction)
                && let Some(copy) = stray_keys::tombstone_copy(publish, self.service.cluster_time())
            {
                let source = publish.source.client();
                tombstones.push(Tombstone { index, topic: topic.clone(), source, copy });
            }
        }
        tombstones
    }

    /// Stores the copies of the tombstones that have succeeded. Where that fails, the tombstone's
    /// result becomes an unknown outcome.
    pub(crate) async fn copy_tombstones(
        self,
        tombstones: Vec<Tombstone>,
        results: &mut [Result<StoredAt, ServiceError>],
    ) {
        let mut topics: BTreeMap<TopicName, Vec<StoredTombstone>> = BTreeMap::new();
        for tombstone in tombstones {
            if let Ok(stored) = &results[tombstone.index] {
                let position = (stored.partition, stored.offset);
                topics.entry(tombstone.topic.clone()).or_default().push((tombstone, position));
            }
        }
        for (topic, stored) in topics {
            let copying = timeout(COPY_TIMEOUT, self.copy_in_topic(&topic, &stored));
            let reason = match copying.await {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the search for it has not finished".to_owned(),
            };
            for (tombstone, _) in &stored {
                results[tombstone.index] = Err(ServiceError::OutcomeUnknown(format!(
                    "the tombstone is stored, but another partition of topic '{topic}' may still \
                     have its key; publish it again: {reason}"
                )));
            }
        }
    }

    async fn copy_in_topic(
        self,
        topic: &TopicName,
        tombstones: &[StoredTombstone],
    ) -> Result<(), ServiceError> {
        // A view that lacks the key's move would take its old partition for its own.
        let view = self.service.view();
        if view.topics.contains_key(topic) && !tombstones.iter().all(|one| is_expected(&view, one))
        {
            self.service.sync_catalog().await?;
        }
        let view = self.service.view();
        if !may_need_copies(&view, topic) {
            return Ok(());
        }
        let mut searches = Vec::new();
        for partition in 0..self.service.partition_count(topic) {
            searches.push(self.find_stray_values(topic, partition, tombstones));
        }
        let searches_max = CONCURRENT_COMMANDS_MAX.get();
        let results: Vec<SearchResult> =
            stream::iter(searches).buffered(searches_max).try_collect().await?;
        if results.iter().all(|result| result.values.is_empty()) {
            return Ok(());
        }
        let mut order = KeyOrder::default();
        for result in &results {
            order.on_fetched(&self.service.view(), topic, result.partition, result.end);
        }
        self.service.sync_key_order(topic, &mut order).await?;
        let newest_values = self.values_after_tombstones(topic, tombstones, &results).await?;
        for SearchResult { partition, values, .. } in results {
            for chunk in values.chunks(APPEND_COPIES_MAX) {
                let mut batch = AppendBatch::new(tombstones[0].0.source, Vec::new());
                for &(index, offset) in chunk {
                    let (tombstone, stored) = &tombstones[index];
                    let mut copy = tombstone.copy.clone();
                    let newest = copy.key.as_ref().and_then(|key| newest_values.get(key));
                    let is_ordered = |at| stray_keys::is_ordered((partition, at), *stored, &order);
                    let is_redundant = newest.is_some_and(|offset| *offset > stored.1)
                        || offset.is_none_or(is_ordered);
                    let kind =
                        if is_redundant { TombstoneCopy::Redundant } else { TombstoneCopy::Needed };
                    // The id makes a retry of the append a duplicate.
                    copy.id = Some(self.service.generate_id().parse().expect("a valid id"));
                    batch.messages.push(copy);
                    let tombstone_copy = Some(kind);
                    batch.options.push(AppendOptions { tombstone_copy, ..Default::default() });
                }
                self.service.messages().submit_append(topic.clone(), partition, batch).await?;
            }
        }
        Ok(())
    }

    /// Returns the offset of the newest value of each key that its own partition has after the
    /// first tombstone that needs a copy.
    async fn values_after_tombstones(
        self,
        topic: &TopicName,
        tombstones: &[StoredTombstone],
        results: &[SearchResult],
    ) -> Result<BTreeMap<Bytes, Offset>, ServiceError> {
        let mut starts = BTreeMap::new();
        let mut homes = BTreeMap::new();
        for &(index, _) in results.iter().flat_map(|result| &result.values) {
            let (tombstone, (home, offset)) = &tombstones[index];
            let start = starts.entry(*home).or_insert(offset.next());
            *start = offset.next().min(*start);
            homes.extend(tombstone.copy.key.clone().map(|key| (key, *home)));
        }
        let mut values = BTreeMap::new();
        for SearchResult { partition, end, .. } in results {
            let mut next = starts.get(partition).copied().unwrap_or(*end);
            while next < *end {
                let page = self.read_keys_from(topic, *partition, next).await?;
                if page.next <= next {
                    break;
                }
                for record in &page.records {
                    if let Some(found) = record.key()?
                        && !found.is_tombstone
                        && homes.get(&found.key) == Some(partition)
                    {
                        values.insert(found.key, record.header().offset);
                    }
                }
                next = page.next;
            }
        }
        Ok(values)
    }

    /// Looks in one partition for the keys of the tombstones that are stored elsewhere.
    async fn find_stray_values(
        self,
        topic: &TopicName,
        partition: u32,
        tombstones: &[StoredTombstone],
    ) -> Result<SearchResult, ServiceError> {
        let mut contents = self.partition_contents(topic, partition).await?;
        let mut result = SearchResult { partition, end: contents.end, values: Vec::new() };
        let view = self.service.view();
        if !stray_keys::may_have_strays(&view, topic, &contents) {
            return Ok(result);
        }
        let found = view.partition_number(topic, partition).map(|found| found.id);
        let id = found.ok_or_else(|| Refused::NoPartition(topic.clone(), partition))?;
        let cached = self.stray_keys.of_partition(id, &view);
        let mut cached = cached.lock().await;
        if cached.keys.has_read_beyond(contents.end) {
            // Another request has read on meanwhile, unless the log has become shorter.
            contents = self.partition_contents(topic, partition).await?;
        }
        cached.keys.prepare(&self.service.view(), topic, &contents);
        cached.recount();
        let mut has_open_transaction = false;
        while let Some(offset) = cached.keys.unread(contents.end) {
            let page = self.read_keys_from(topic, partition, offset).await?;
            if page.next <= offset && offset < page.end {
                has_open_transaction = true;
                break;
            }
            cached.keys.on_page(partition, &page.records, page.next)?;
            cached.recount();
        }
        for (index, (tombstone, (home, _))) in tombstones.iter().enumerate() {
            // A later message of the key may already follow the tombstone in its own partition.
            if *home != partition
                && let Some(key) = &tombstone.copy.key
                && let offset = cached.keys.find(key, &contents)
                && (offset.is_some() || has_open_transaction)
            {
                result.values.push((index, offset));
            }
        }
        Ok(result)
    }

    async fn read_keys_from(
        self,
        topic: &TopicName,
        partition: u32,
        offset: Offset,
    ) -> Result<Page, ServiceError> {
        let request = Request::Fetch {
            topic: topic.clone(),
            partition,
            from: FetchFrom::offset(offset),
            count_max: MESSAGES_MAX,
            wait: READ_WAIT,
        };
        response::fetched(self.service.messages().read_from_leader(request, READ_WAIT).await)
    }

    async fn partition_contents(
        self,
        topic: &TopicName,
        partition: u32,
    ) -> Result<PartitionContents, ServiceError> {
        let request = stray_keys::contents_request(topic, partition);
        let response = response::command(
            self.service.messages().read_from_leader(request, Duration::ZERO).await,
        )?;
        let CommandResponse::Range(RangeResponse::Contents(contents)) = response else {
            let detail = format!("{topic}/{partition} does not report its contents");
            return Err(ServiceError::Unavailable(detail));
        };
        Ok(contents)
    }
}

/// Whether a tombstone is stored in the partition that a view gives its key.
fn is_expected(view: &View, (tombstone, (home, _)): &StoredTombstone) -> bool {
    let key = tombstone.copy.key.as_deref().unwrap_or_default();
    let expected = view.partition_for(&tombstone.topic, Some(key), || IdHash::of(key).slot());
    expected == view.partition_number(&tombstone.topic, *home).map(|found| found.id)
}

impl StrayKeyCache {
    fn of_partition(&self, id: PartitionId, view: &View) -> Arc<tokio::sync::Mutex<CachedKeys>> {
        let mut partitions = self.partitions.lock().unwrap_or_else(PoisonError::into_inner);
        if !partitions.contains_key(&id) {
            partitions.retain(|id, _| view.partitions.contains_key(id));
        }
        let cached = partitions.entry(id).or_insert_with(|| {
            let total = self.total.clone();
            let cached = CachedKeys { keys: StrayKeys::default(), counted: 0, total };
            Arc::new(tokio::sync::Mutex::new(cached))
        });
        cached.clone()
    }
}

impl CachedKeys {
    /// Updates the node's total. The partition whose new keys exceed the limit gives up all of its
    /// keys.
    fn recount(&mut self) {
        let added = self.keys.key_count().saturating_sub(self.counted);
        if added > 0 && self.total.load(Ordering::Relaxed) + added > STRAY_KEYS_MAX {
            self.keys.overflow();
        }
        self.total.fetch_add(self.keys.key_count(), Ordering::Relaxed);
        self.total.fetch_sub(self.counted, Ordering::Relaxed);
        self.counted = self.keys.key_count();
    }
}

impl Drop for CachedKeys {
    fn drop(&mut self) {
        self.total.fetch_sub(self.counted, Ordering::Relaxed);
    }
}
