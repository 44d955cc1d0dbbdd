//! Copies messages into the partitions that this node leads.
//!
//! The copier stores no position: it continues at the end of the local log (rule F11). Each copy
//! names its first offset. If the log ends elsewhere, the partition refuses the copy and tells its
//! real end, so a repeat is harmless. A source partition that was replaced, or that ends before the
//! copy does, stops the topic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join_all};
use sprawl_core::backoff::Backoff;
use sprawl_core::broker::command::{
    Command, CommandResponse, MirrorCommand, MirrorEnd, PartitionCommand,
};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::access::{Action, Traffic};
use sprawl_core::error::Refused;
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::key_order::Prerequisite;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::zoo::is_planted;
use sprawl_server_service::memory::MIRRORS;
use sprawl_server_service::owners::RECHECK_INTERVAL;
use sprawl_server_service::{ServiceError, response};
use tokio::time::sleep;

use crate::Mirrors;
use crate::definition::TopicFailure;
use crate::link::LinkError;
use crate::protocol::{FETCH_BYTES_MAX, Position, ReplyBody, SourcePage, SourceRequest};
use crate::supervisor::Worker;
use crate::topics::RECREATED;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// The longest run of removed offsets that is filled, so that the older messages stay.
const FILLED_GAP_MAX: u64 = 1_000_000;
/// The size that a message is assumed to have, to turn a quota on messages into a size of fetch.
const ASSUMED_MESSAGE_BYTES: u64 = 256;

/// A local partition and its source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MirroredPartition {
    pub(crate) topic: TopicName,
    pub(crate) number: u32,
    pub(crate) local: PartitionId,
    pub(crate) source: PartitionId,
}

/// A page, with the index of its partition and the offset from which it was fetched.
type FetchedPage = (usize, Offset, SourcePage);
/// The partitions that wait at a barrier, by index, each with the barrier's offset.
type BlockedPartitions = BTreeMap<usize, (Offset, Vec<Prerequisite>)>;

/// Copies some partitions with one request at a time, until it is dropped. The next request is on
/// its way while the previous reply is stored. Partitions check every offset (rule F11), so a wrong
/// position costs only a round trip.
pub(crate) async fn copy(worker: Arc<Worker>, partitions: Vec<MirroredPartition>) {
    let mut positions: Vec<Option<Offset>> = vec![None; partitions.len()];
    let mut unstored = Vec::new();
    let mut backoff = BACKOFF.min;
    let mut blocked = BlockedPartitions::new();
    let mut charge = MIRRORS.charge(0);
    for round in 0..=usize::MAX {
        let unknown = partitions.iter().zip(&positions).filter(|(_, position)| position.is_none());
        let ends = worker.mirrors.local_ends(unknown.map(|(one, _)| one.local).collect()).await;
        for (partition, position) in partitions.iter().zip(&mut positions) {
            *position = position.or(ends.get(&partition.local).copied());
        }
        blocked.retain(|index, (at, _)| positions[*index] == Some(*at));
        let stores = std::mem::take(&mut unstored)
            .into_iter()
            .map(|(index, from, page)| store(&worker, &partitions, index, from, page));
        let (fetched, corrections) =
            join(fetch(&worker, &partitions, &positions, &mut blocked, round), join_all(stores))
                .await;
        let is_smooth = fetched.is_ok() && corrections.iter().all(Option::is_none);
        unstored = fetched.unwrap_or_default();
        charge.set(entry_bytes(&unstored));
        // The fetch assumed that the previous pages would be stored in full. Where one was not, the
        // new page starts at the wrong offset, and is dropped.
        for (index, position) in corrections.into_iter().flatten() {
            positions[index] = position;
            unstored.retain(|(other, ..)| *other != index);
        }
        // A page that starts at a barrier may be stored only after that barrier (rule F13a).
        for (index, (at, needs)) in std::mem::take(&mut blocked) {
            if !worker.copy_barriers(&partitions[index].topic, &needs).await {
                positions[index] = None;
                if !is_planted("page-overtakes-barrier") {
                    unstored.retain(|(other, ..)| *other != index);
                }
                blocked.insert(index, (at, needs));
            }
        }
        for (index, _, page) in &unstored {
            positions[*index] = Some(page.next);
        }
        backoff = if is_smooth { BACKOFF.min } else { BACKOFF.after(backoff) };
        if !is_smooth {
            sleep(backoff).await;
        }
    }
}

fn entry_bytes(pages: &[FetchedPage]) -> usize {
    pages.iter().flat_map(|(_, _, page)| &page.entries).map(|entry| entry.len()).sum()
}

/// Fetches from each known position that is not blocked. Returns the pages that need handling, and
/// blocks the partitions whose pages start at a barrier.
async fn fetch(
    worker: &Worker,
    partitions: &[MirroredPartition],
    positions: &[Option<Offset>],
    blocked: &mut BlockedPartitions,
    round: usize,
) -> Result<Vec<FetchedPage>, LinkError> {
    // The source fills its reply in order, so each partition has its turn at the front.
    let order = (0..partitions.len()).map(|step| (round + step) % partitions.len());
    let mut asked: Vec<(usize, Offset)> =
        order.filter_map(|at| Some((at, positions[at]?))).collect();
    asked.retain(|(at, _)| !blocked.contains_key(at));
    if asked.is_empty() {
        return Err(LinkError::Unreachable("no local partition is ready".to_owned()));
    }
    let mut bytes_max = 0_u64;
    asked.retain(|(index, _)| {
        let allowed = allowed_bytes(worker, &partitions[*index].topic);
        bytes_max = bytes_max.saturating_add(allowed.unwrap_or_default());
        allowed.is_some()
    });
    if asked.is_empty() {
        sleep(RECHECK_INTERVAL).await;
        return Ok(Vec::new());
    }
    let position = |&(index, from): &(usize, Offset)| {
        let MirroredPartition { topic, number, .. } = &partitions[index];
        Position { topic: topic.to_string(), partition: *number, offset: from.0 }
    };
    let level = worker.mirrors.service.view().level;
    let request = SourceRequest {
        positions: asked.iter().map(position).collect(),
        packs: true,
        barriers: true,
        growths: level >= SAFE_DEFAULTS_LEVEL,
        tombstone_copies: level >= SAFE_DEFAULTS_LEVEL,
        ..Default::default()
    };
    // The source sends at least one message, however small the grant is.
    let grant = MIRRORS.grant(bytes_max.min(FETCH_BYTES_MAX) as usize);
    let reply = worker.link.fetch(request, grant.bytes() as u64).await;
    worker.note_copy_error(reply.as_ref().err().map(ToString::to_string));
    let (body, bytes) = reply?;
    let ReplyBody::OrderedPages(pages) = body else { return Err(LinkError::malformed()) };
    worker.counters.received_bytes.fetch_add(bytes, Ordering::Relaxed);
    let mut fetched = Vec::new();
    for ((at, from), page) in asked.into_iter().zip(pages) {
        let Some((page, needs)) = page else { continue };
        let is_expected = page.partition == partitions[at].source;
        if is_expected && !needs.is_empty() {
            blocked.insert(at, (from, needs));
        }
        if page.next != from || !is_expected {
            fetched.push((at, from, page));
        }
    }
    Ok(fetched)
}

/// Returns the bytes of a topic that the mirror's owner may copy now; `None` if it must wait.
fn allowed_bytes(worker: &Worker, topic: &TopicName) -> Option<u64> {
    let actor = worker.mirror.actor(vec![topic.clone()]);
    let Traffic { messages, bytes, .. } = worker.mirrors.service.actors().admit(&actor).ok()?.write;
    Some(bytes.min(messages.saturating_mul(ASSUMED_MESSAGE_BYTES)).max(ASSUMED_MESSAGE_BYTES))
}

/// Stores a page. If that fails, returns the index of its partition and the end of its log, if that
/// is known.
async fn store(
    worker: &Worker,
    partitions: &[MirroredPartition],
    index: usize,
    from: Offset,
    page: SourcePage,
) -> Option<(usize, Option<Offset>)> {
    let mirrors = &worker.mirrors;
    let partition = &partitions[index];
    // The fetch may have waited at the source since before a revocation.
    let actor = worker.mirror.actor(vec![partition.topic.clone()]);
    if mirrors.service.actors().status(actor.clone(), false).suspension.is_some() {
        return Some((index, Some(from)));
    }
    let records = page.entries.iter().map(|entry| Record::open(page.partition, entry.clone()));
    let Ok(records) = records.collect::<Result<Vec<_>, _>>() else { return Some((index, None)) };
    let commands = match plan(worker, partition, from, &page, &records) {
        Ok(commands) => commands,
        Err(failure) => {
            if let Some(reason) = failure {
                drop(mirrors.fail_topic(&worker.mirror, &partition.topic, reason).await);
            }
            return Some((index, None));
        }
    };
    let mut end = from;
    let mut counts = records.iter().map(Record::count);
    for command in commands {
        let entries = if let MirrorCommand::Copy(copy) = &command { copy.entries.len() } else { 0 };
        let count = counts.by_ref().take(entries).sum();
        end = command.end().unwrap_or(end);
        match mirrors.mirror_command(&partition.topic, partition.number, command).await {
            Ok(_) => worker.counters.copied_messages.fetch_add(count, Ordering::Relaxed),
            Err(ServiceError::Refused(Refused::OffsetMoved { end, .. })) => {
                return Some((index, Some(end)));
            }
            Err(error) => {
                worker
                    .note_copy_error(Some(format!("cannot store in {}: {error}", partition.topic)));
                return Some((index, None));
            }
        };
    }
    let mut used = Traffic::of(records.iter().map(Record::len));
    used.messages = records.iter().map(Record::count).sum();
    mirrors.service.quotas().charge_actor(&actor, Action::Publish, &partition.topic, used);
    (end != page.next).then_some((index, Some(end)))
}

/// Returns the commands that store a page. An error with a reason stops the topic; one without is
/// retried.
fn plan(
    worker: &Worker,
    partition: &MirroredPartition,
    from: Offset,
    page: &SourcePage,
    records: &[Record],
) -> Result<Vec<MirrorCommand>, Option<TopicFailure>> {
    let number = partition.number;
    if page.partition != partition.source {
        // Partition ids rise, so a lower one comes from a node whose metadata is behind.
        let is_recreated = page.partition > partition.source;
        return Err(is_recreated.then(|| TopicFailure::Resumable(RECREATED.to_owned())));
    }
    if page.next < from {
        return Err(Some(TopicFailure::LostMessages(format!(
            "partition {number} ends at offset {}, but its copy at {from}",
            page.next
        ))));
    }
    let gap = page.start.0.saturating_sub(from.0);
    if gap > 0 && from > Offset(0) {
        let link = worker.mirror.link(&worker.mirrors.service.view(), &partition.topic);
        if link.is_none_or(|link| link.skips_until < worker.mirrors.service.now()) {
            return Err(Some(TopicFailure::Resumable(format!(
                "the source removed offsets {from} to {} of partition {number} before they were \
                 copied; resume the mirror to continue without them. If they are more than \
                 {FILLED_GAP_MAX}, that also removes the copy's older messages",
                page.start.0 - 1
            ))));
        }
    }
    // The log has no gaps (rule F13). Removed offsets are filled with expired messages, unless the
    // copy is empty or they are too many. Then the log is emptied, and jumps ahead.
    let start = if from == Offset(0) || gap > FILLED_GAP_MAX { page.start } else { from };
    Ok(MirrorCommand::for_page(
        (worker.mirror.token, page.partition),
        (from, start, page.next),
        records,
    ))
}

impl Mirrors {
    /// Returns the committed ends of those partitions whose leaders respond.
    pub(crate) async fn local_ends(
        &self,
        partitions: Vec<PartitionId>,
    ) -> BTreeMap<PartitionId, Offset> {
        if partitions.is_empty() {
            return Default::default();
        }
        let stats = self.service.partition_stats(partitions).await.unwrap_or_default();
        stats.into_iter().filter(|(_, one)| one.serving).map(|(id, one)| (id, one.end)).collect()
    }

    /// Returns the end of a partition, as confirmed by its leader.
    pub(crate) async fn mirror_end(
        &self,
        topic: &TopicName,
        partition: u32,
    ) -> Result<MirrorEnd, ServiceError> {
        let response = self.mirror_command(topic, partition, MirrorCommand::End).await?;
        let CommandResponse::MirrorEnd(end) = response else {
            return Err(ServiceError::timed_out());
        };
        Ok(end)
    }

    async fn mirror_command(
        &self,
        topic: &TopicName,
        partition: u32,
        command: MirrorCommand,
    ) -> Result<CommandResponse, ServiceError> {
        self.command_partition(topic, partition, Command::Mirror(command)).await
    }

    pub(crate) async fn command_partition(
        &self,
        topic: &TopicName,
        partition: u32,
        command: Command,
    ) -> Result<CommandResponse, ServiceError> {
        let command = PartitionCommand { topic: topic.clone(), partition, of: None, command };
        response::command(
            self.service.request(Request::Command(Box::new(command)), Duration::ZERO).await,
        )
    }
}
