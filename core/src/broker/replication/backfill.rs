//! Fetches the entries below an installed snapshot, one chunk at a time, and serves such requests
//! from other replicas. Each shard limits concurrent requests and bytes per second, so that
//! backfill does not delay new publishes.
//!
//! A nearer follower (rule P4g) or the leader is asked first, but any replica can serve a request,
//! even while there is no leader: epoch and index identify an entry, and the snapshot records the
//! epochs of committed entries.

use std::time::Duration;

use bytes::Bytes;

use super::message::{APPEND_BYTES_MAX, ReplicaMessage};
use super::snapshot::TransferSlot;
use super::{Action, Replication, ReplicationContext, ReplicationRole};
use crate::backoff::Backoff;
use crate::broker::log::{Record, Replica, WriteBatch};
use crate::cluster::metadata::IsrState;
use crate::error::ReadFailure;
use crate::ids::{DiskId, EntryIndex, IdHash, PartitionId};
use crate::marks::rare_branch;
use crate::time::Time;

/// Initial and maximum interval between attempts to get a transfer slot.
const SLOT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(1_600));
/// Initial and maximum time to wait for a response before trying another replica.
const RESPONSE_TIMEOUT: Backoff = Backoff::new(Duration::from_millis(400), Duration::from_secs(5));

/// The request and retry state of a backfill.
#[derive(Debug)]
pub(crate) struct BackfillFetcher {
    /// The first entry of the request in flight, if any.
    requested: Option<EntryIndex>,
    /// The time of the next request, or the deadline of the one in flight.
    at: Time,
    /// The current response timeout.
    timeout: Duration,
    /// Whether a request has timed out since the last chunk arrived.
    timed_out: bool,
    /// The current interval between attempts to get a transfer slot.
    slot_backoff: Duration,
    /// The number of failed requests, which selects the next source in rotation.
    failures: usize,
    /// The follower that got the latest request, if it was preferred to the leader.
    preferred: Option<DiskId>,
    /// The transfer slot, held from the request until the received entries are durable.
    slot: Option<TransferSlot>,
}

impl Default for BackfillFetcher {
    fn default() -> Self {
        Self {
            requested: None,
            at: Time(0),
            timeout: RESPONSE_TIMEOUT.min,
            timed_out: false,
            slot_backoff: SLOT_BACKOFF.min,
            failures: 0,
            preferred: None,
            slot: None,
        }
    }
}

impl BackfillFetcher {
    /// Handles a received chunk. The next request is sent once the chunk is durable. The response
    /// timeout shrinks only if no request timed out.
    fn on_chunk(&mut self, now: Time) {
        let timeout = if self.timed_out {
            self.timeout
        } else {
            (self.timeout / 2).max(RESPONSE_TIMEOUT.min)
        };
        self.requested = None;
        self.at = now;
        self.timeout = timeout;
        self.timed_out = false;
    }

    /// Handles an unusable response. Tries the next source at once, or backs off if all have
    /// failed.
    fn on_failure(&mut self, source_count: usize, now: Time) {
        self.requested = None;
        self.slot = None;
        self.failures += 1;
        let has_untried_source = !self.failures.is_multiple_of(source_count.max(1));
        self.at = if has_untried_source { now } else { now + self.timeout };
        if !has_untried_source {
            self.timeout = RESPONSE_TIMEOUT.after(self.timeout);
        }
    }

    /// Handles a timeout. Releases the slot so that other partitions can use it before the retry.
    fn on_timeout(&mut self, now: Time) {
        self.requested = None;
        self.slot = None;
        self.timed_out = true;
        self.failures += 1;
        self.timeout = RESPONSE_TIMEOUT.after(self.timeout);
        self.at = now + SLOT_BACKOFF.min;
    }

    /// Backs off because no slot or source is available.
    fn back_off(&mut self, partition: PartitionId, now: Time) {
        // Replicas that were placed together would all try at once, and leave the slots idle until
        // their next try.
        let permille = (IdHash::of(&partition.0.to_le_bytes()).slot() % 500) as u32;
        let jitter = (self.slot_backoff - SLOT_BACKOFF.min) * permille / 1_000;
        self.at = now + (self.slot_backoff - jitter);
        self.slot_backoff = SLOT_BACKOFF.after(self.slot_backoff);
    }
}

/// The next entry to request, if the log is intact and the previous chunk is durable.
fn next_to_fetch(replica: &Replica) -> Option<EntryIndex> {
    let next = replica.lacks()?;
    let is_durable = replica.last_backfilled().map(EntryIndex::next) == Some(next);
    if is_durable && replica.damaged().is_none() { Some(next) } else { None }
}

impl Replication {
    /// The follower to ask before the leader, if any.
    fn preferred_source(&self, ctx: &ReplicationContext<'_>) -> Option<DiskId> {
        ctx.images.sources.preferred(self.me, ctx.view.partitions.get(&self.id)?, ctx.view)
    }

    /// The other live replicas: a preferred follower, then the leader, then the rest.
    fn backfill_sources(&self, ctx: &ReplicationContext<'_>) -> Vec<DiskId> {
        let Some(partition) = ctx.view.partitions.get(&self.id) else { return Vec::new() };
        let is_there = |disk: &DiskId| *disk != self.me && ctx.view.nodes.is_up(*disk);
        let mut sources: Vec<DiskId> =
            partition.replicas.iter().copied().filter(is_there).collect();
        let preferred = self.preferred_source(ctx);
        sources.sort_by_key(|disk| (Some(*disk) != preferred, *disk != partition.leader));
        sources
    }

    /// Requests the next chunk, unless one is in flight or being written.
    pub(super) fn poll_backfill(&mut self, ctx: &mut ReplicationContext<'_>) {
        let replica = &*ctx.replica;
        if !replica.is_filling() || replica.damaged().is_some() || self.leads() {
            // A leader's log is complete, and a corrupt log cannot be extended.
            self.fetcher = BackfillFetcher::default();
            return;
        }

        let Some(from) = next_to_fetch(replica) else { return };
        if ctx.now < self.fetcher.at {
            return;
        }
        if self.fetcher.requested.is_some() {
            ctx.images.sources.fallbacks += u64::from(self.fetcher.preferred.is_some());
            return self.fetcher.on_timeout(ctx.now);
        }

        // The previous chunk is durable. Its slot is released first, so that it is free for this
        // request.
        self.fetcher.slot = None;
        let sources = self.backfill_sources(ctx);
        let partition = ctx.view.partitions.get(&self.id);
        // Requests to a source that does not answer must not hold up other partitions.
        let is_urgent =
            !self.fetcher.timed_out && partition.is_some_and(|it| ctx.view.has_one_copy_left(it));
        let slot = ctx.images.acquire_backfill(is_urgent, ctx.now);
        let attempt = self.fetcher.failures;
        let (Some(&to), Some(slot)) = (sources.get(attempt % sources.len().max(1)), slot) else {
            return self.fetcher.back_off(self.id, ctx.now);
        };

        let at = ctx.now + self.fetcher.timeout;
        self.fetcher.requested = Some(from);
        self.fetcher.at = at;
        self.fetcher.slot_backoff = SLOT_BACKOFF.min;
        self.fetcher.slot = Some(slot);
        self.fetcher.preferred = self.preferred_source(ctx).filter(|disk| *disk == to);
        let bytes_max = self.thresholds.older_bytes;
        let partition = self.id;
        let message = ReplicaMessage::Lacks { from, bytes_max };
        ctx.duties.push(Action::Send { partition, to, message });
    }

    /// The time at which to call `poll_backfill` next.
    pub(super) fn backfill_wakeup(&self, replica: &Replica) -> Option<Time> {
        next_to_fetch(replica).map(|_| self.fetcher.at)
    }

    /// Handles another replica's backfill request. Responds even if the local log is corrupt
    /// elsewhere, because this replica may hold the only copy of the requested entries.
    pub(super) fn on_backfill_request(
        &mut self,
        to: DiskId,
        from: EntryIndex,
        bytes_max: u32,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let partition = self.id;
        let replica = &*ctx.replica;
        let ends_before = replica.damaged().is_none() && from > replica.persisted();
        let known = ctx.view.partitions.get(&partition);
        if !known.is_some_and(|known| known.replicas.contains(&to)) {
            return;
        }
        if ends_before {
            return self.send_backfill(to, from, Vec::new(), ctx);
        }

        self.backfill_reads.insert(to, from);
        let bytes_max = APPEND_BYTES_MAX.normal().min(bytes_max as usize);
        ctx.duties.push(Action::Read { partition, to, from, bytes_max, is_older: true });
    }

    /// Handles a completed disk read. Returns `false` if it was not for a backfill request.
    pub(super) fn on_backfill_read(
        &mut self,
        to: DiskId,
        from: EntryIndex,
        result: &Result<Vec<Record>, ReadFailure>,
        ctx: &mut ReplicationContext<'_>,
    ) -> bool {
        if self.backfill_reads.get(&to) != Some(&from) {
            return false;
        }
        self.backfill_reads.remove(&to);

        let is_there = |one: &Record| one.header().index == from;
        let (records, corruption) = match result {
            Ok(records) if records.first().is_some_and(is_there) => (&records[..], None),
            Ok(_) => (&[][..], ctx.replica.missing(from)),
            // An empty response would say that this replica lacks the entry.
            Err(transient) if transient.index == EntryIndex(0) => return true,
            Err(corruption) if from < ctx.replica.begins() => {
                (&[][..], ctx.replica.missing(corruption.index))
            }
            Err(corruption) => (&[][..], Some(corruption.clone())),
        };

        self.send_backfill(to, from, records.iter().map(|one| one.bytes().clone()).collect(), ctx);
        if let Some(corruption) = corruption {
            self.finds_damage(corruption, ctx);
        } else if let ReplicationRole::Leader(leader) = &mut self.role
            && records.is_empty()
            && leader.is_backfilling_from(to, from)
        {
            leader.on_backfill_removed(to, ctx);
        }
        true
    }

    fn send_backfill(
        &self,
        to: DiskId,
        from: EntryIndex,
        records: Vec<Bytes>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let partition = self.id;
        let message = ReplicaMessage::Older { from, records };
        ctx.duties.push(Action::Send { partition, to, message });
    }

    fn charge_backfill(&self, bytes: usize, ctx: &mut ReplicationContext<'_>) {
        let Some(least) = self.thresholds.older_rate else { return };
        let me = self.me;
        let incomplete = ctx.view.partitions.held_by(me).filter(|partition| {
            partition.member(me).is_none_or(|member| member.state != IsrState::Whole)
        });
        let ids = incomplete.map(|partition| partition.id).chain([self.id]);
        let rate = ctx.images.rate_share.rate(least, ids, ctx.now);
        ctx.images.charge_backfill(bytes, Some(rate), ctx.now);
    }

    /// Handles the response to this replica's backfill request.
    pub(super) fn on_backfill_response(
        &mut self,
        source: DiskId,
        from: EntryIndex,
        records: Vec<Bytes>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        if self.fetcher.requested != Some(from) {
            // A late response; another replica has responded meanwhile.
            return;
        }

        let partition = ctx.view.partitions.get(&self.id);
        let is_leader = partition.is_some_and(|one| one.led_by() == Some(source));
        let bytes = records.iter().map(Bytes::len).sum();
        self.charge_backfill(bytes, ctx);
        let fresh = self.accept_records(records, |record| {
            let is_wanted = ctx.replica.needs_entry(record.header().index);
            if is_wanted {
                ctx.replica.append_backfilled(record, is_leader).map(|()| true)
            } else {
                Ok(false)
            }
        });
        if self.fetcher.preferred == Some(source) {
            let sources = &mut ctx.images.sources;
            sources.backfill_bytes += fresh.iter().map(Record::len).sum::<usize>() as u64;
            sources.fallbacks += u64::from(fresh.is_empty());
        }

        if fresh.is_empty() {
            let source_count = self.backfill_sources(ctx).len();
            rare_branch("backfill-refused", Some(self.id));
            self.fetcher.on_failure(source_count, ctx.now);
            self.poll_backfill(ctx);
        } else {
            rare_branch("backfill-written", Some(self.id));
            self.fetcher.on_chunk(ctx.now);
            self.write(WriteBatch::of(self.id), fresh, ctx);
        }
    }
}
