//! Snapshot transfer from a leader to a replica that cannot catch up from the log, and the
//! per-shard limits on snapshot and backfill transfers.
//!
//! A snapshot is a checkpoint of the leader's state. The leader sends one chunk at a time, and the
//! follower answers with the number of bytes that it has, which is where the next chunk starts.
//! The follower collects the chunks in memory, so an unfinished transfer leaves its log untouched.
//!
//! A follower without a free slot answers that it has no bytes. The leader then probes it at short
//! intervals with a chunk of one byte, so that a slot is used again soon after it is released.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::message::{APPEND_BYTES_MAX, SnapshotMeta};
use super::sources::SourcePolicy;
use crate::broker::log::Checkpoint;
use crate::ids::EntryIndex;
use crate::small_limits::Limit;
use crate::time::Time;

/// Maximum size of a snapshot: any checkpoint that can be stored, with its marker and checksum.
pub const SNAPSHOT_BYTES_MAX: usize = crate::wire::STATE_BYTES_MAX + 12;
/// Maximum bytes of a snapshot in one message.
const CHUNK_BYTES_MAX: Limit<usize> =
    Limit::new(APPEND_BYTES_MAX.normal(), "snapshot-chunk-bytes", &[200, 1_000]);
/// The number of slots for the snapshots that a shard sends. After a mass failure, hundreds of its
/// partitions may reject writes until a new replica has their snapshot.
const SENDS_MAX: Limit<usize> = Limit::new(256, "snapshot-sends", &[1]);
/// The bytes of a snapshot that take one of those slots.
const SEND_SLOT_BYTES: usize = 64 << 10;
/// Maximum backfill requests that a shard has in flight.
const BACKFILLS_MAX: Limit<usize> = Limit::new(4, "backfills", &[1, 2]);
/// Maximum snapshots of several chunks that a shard receives at a time.
const RECEIVES_MAX: Limit<usize> = Limit::new(4, "snapshot-receives", &[1]);
/// Time without progress after which a leader abandons a snapshot transfer.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Burst allowance of the backfill rate limit.
const BURST: Duration = Duration::from_millis(250);
/// The time for which other backfills yield after an urgent one had to wait. It outlasts the
/// longest interval between that one's attempts.
const YIELD_TIME: Duration = Duration::from_secs(2);

/// Limits a shard's concurrent snapshot and backfill transfers. Each transfer holds a slot until it
/// is dropped.
#[derive(Debug, Default)]
pub struct TransferSlots {
    sends: Arc<()>,
    receives: Arc<()>,
    backfills: Arc<()>,
    /// The time by which the backfill bytes received so far would have arrived at the rate limit.
    /// Used to throttle further requests.
    throttled_until: Time,
    /// The time until which only urgent backfills get slots.
    reserved_until: Time,
    /// The choice of the replica to copy from.
    pub sources: SourcePolicy,
    pub(crate) rate_share: super::rate_share::RateShare,
    pub(crate) repairs: crate::broker::integrity::RepairCounters,
    pub(crate) stall_limit: super::stall_limit::StallLimit,
}

/// A permit for one transfer, released on drop.
#[derive(Clone, Debug)]
pub(super) struct TransferSlot(
    #[expect(dead_code, reason = "held only for its reference count")] Arc<()>,
);

impl TransferSlots {
    /// Acquires a slot for sending a snapshot, if one is free.
    pub(super) fn acquire_send(&self) -> Option<TransferSlot> {
        Self::acquire(&self.sends, SENDS_MAX.get())
    }

    /// Acquires a slot for a backfill request, if one is free and the rate limit allows it.
    ///
    /// An urgent request that has to wait makes the others yield (rule C14). One that gets its slot
    /// does not, so a backfill whose source is stuck holds up no other.
    pub(super) fn acquire_backfill(&mut self, is_urgent: bool, now: Time) -> Option<TransferSlot> {
        let may_start =
            self.throttled_until <= now + BURST && (is_urgent || self.reserved_until <= now);
        let slot = may_start.then(|| Self::acquire(&self.backfills, BACKFILLS_MAX.get())).flatten();
        if is_urgent && slot.is_none() {
            self.reserved_until = now + YIELD_TIME;
        }
        slot
    }

    /// Charges received backfill bytes against `rate`, in bytes per second.
    pub(super) fn charge_backfill(&mut self, bytes: usize, rate: Option<NonZeroU64>, now: Time) {
        if let Some(rate) = rate {
            let micros = bytes as u64 * 1_000_000 / rate;
            self.throttled_until = self.throttled_until.max(now) + Duration::from_micros(micros);
        }
    }

    fn acquire_receive(&self) -> Option<TransferSlot> {
        Self::acquire(&self.receives, RECEIVES_MAX.get())
    }

    fn acquire(counter: &Arc<()>, max: usize) -> Option<TransferSlot> {
        // The count includes the shard's own reference, so it is one more than the slots in use.
        (Arc::strong_count(counter) <= max).then(|| TransferSlot(counter.clone()))
    }
}

/// The meaning of a follower's response to a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChunkAck {
    /// The next chunk has changed.
    Moved,
    /// The follower has no free slot.
    Busy,
    /// The response is repeated or invalid.
    Ignored,
}

/// Sends a snapshot to one follower, one chunk at a time, each after the previous is acknowledged.
#[derive(Clone, Debug)]
pub(super) struct SnapshotSender {
    bytes: Bytes,
    meta: SnapshotMeta,
    /// The first log entry that the follower needs in addition to the snapshot.
    pub(super) from: EntryIndex,
    /// Bytes that the follower has acknowledged.
    acked_bytes: usize,
    /// Whether the follower has reported that it has no free slot, and has taken nothing since.
    is_probing: bool,
    /// The time of the last progress.
    progressed_at: Time,
    _slots: Vec<TransferSlot>,
}

impl SnapshotSender {
    /// Starts sending a snapshot. It takes as many slots as its size needs, free or not.
    pub(super) fn begin(state: Checkpoint, slot: TransferSlot, now: Time) -> Self {
        let Checkpoint { applied, from, bytes } = state;
        let meta = SnapshotMeta { applied, bytes: bytes.len() as u64 };
        let _slots = vec![slot; bytes.len().div_ceil(SEND_SLOT_BYTES).clamp(1, SENDS_MAX.normal())];
        Self { bytes, meta, from, acked_bytes: 0, is_probing: false, progressed_at: now, _slots }
    }

    pub(super) fn meta(&self) -> SnapshotMeta {
        self.meta
    }

    /// The next chunk and its byte position.
    pub(super) fn next_chunk(&self) -> (u64, Bytes) {
        if self.is_probing {
            // The response to an empty chunk would not show whether the follower has taken it.
            return (0, self.bytes.slice(..1));
        }
        let bytes_max = CHUNK_BYTES_MAX.applied_to(self.bytes.len());
        let end = self.bytes.len().min(self.acked_bytes + bytes_max);
        (self.acked_bytes as u64, self.bytes.slice(self.acked_bytes..end))
    }

    /// Records that the follower has `have` bytes.
    pub(super) fn on_ack(&mut self, have: u64, now: Time) -> ChunkAck {
        let have = usize::try_from(have).unwrap_or(usize::MAX);
        if have >= self.bytes.len() {
            return ChunkAck::Ignored;
        }
        self.is_probing = have == 0 && self.acked_bytes == 0;
        if self.is_probing {
            return ChunkAck::Busy;
        }
        if have == self.acked_bytes {
            return ChunkAck::Ignored;
        }
        if have > self.acked_bytes {
            self.progressed_at = now;
        }
        self.acked_bytes = have;
        ChunkAck::Moved
    }

    /// Whether the transfer has made no progress for `STALL_TIMEOUT`.
    pub(super) fn is_stalled(&self, now: Time) -> bool {
        now.since(self.progressed_at) >= STALL_TIMEOUT
    }
}

/// Reassembles a snapshot on a follower.
#[derive(Clone, Debug)]
pub(super) struct SnapshotReceiver {
    meta: SnapshotMeta,
    bytes: BytesMut,
    _slot: Option<TransferSlot>,
}

/// The reason why a follower does not start receiving a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SnapshotRefusal {
    TooLarge,
    NoSlot,
}

impl SnapshotReceiver {
    /// Starts receiving a snapshot whose first chunk has `chunk_bytes`.
    pub(super) fn begin(
        meta: SnapshotMeta,
        chunk_bytes: usize,
        slots: &TransferSlots,
    ) -> Result<Self, SnapshotRefusal> {
        if meta.bytes > SNAPSHOT_BYTES_MAX as u64 {
            return Err(SnapshotRefusal::TooLarge);
        }
        // The slots limit the memory of unfinished snapshots. A single chunk is installed at once.
        let slot = if chunk_bytes as u64 == meta.bytes {
            None
        } else {
            Some(slots.acquire_receive().ok_or(SnapshotRefusal::NoSlot)?)
        };
        Ok(Self { meta, bytes: BytesMut::new(), _slot: slot })
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Adds a chunk, and returns the snapshot once it is complete. Ignores a chunk that is out of
    /// order or exceeds the announced size.
    pub(super) fn add(&mut self, at: u64, chunk: &Bytes) -> Option<Bytes> {
        if at == self.received_bytes()
            && self.received_bytes() + chunk.len() as u64 <= self.meta.bytes
        {
            self.bytes.extend_from_slice(chunk);
        }
        (self.received_bytes() == self.meta.bytes).then(|| std::mem::take(&mut self.bytes).freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_is_reassembled_despite_lost_and_duplicate_chunks() {
        let slots = TransferSlots::default();
        let bytes: Bytes = (0..3 * APPEND_BYTES_MAX.normal()).map(|at| at as u8).collect();
        let whole =
            Checkpoint { applied: EntryIndex(9), from: EntryIndex(4), bytes: bytes.clone() };
        let slot = slots.acquire_send().expect("a slot is free");
        let mut sender = SnapshotSender::begin(whole, slot, Time(0));
        let mut receiver =
            SnapshotReceiver::begin(sender.meta(), APPEND_BYTES_MAX.normal(), &slots)
                .expect("a slot is free");
        let (at, first) = sender.next_chunk();
        assert_eq!(receiver.add(at, &first), None);
        assert_eq!(receiver.add(at, &first), None, "a duplicate chunk is ignored");
        assert_eq!(sender.on_ack(receiver.received_bytes(), Time(5)), ChunkAck::Moved);
        assert_eq!(sender.on_ack(receiver.received_bytes(), Time(6)), ChunkAck::Ignored);
        let (at, second) = sender.next_chunk();
        assert_eq!(receiver.add(at + 1, &second), None, "an out-of-order chunk is ignored");
        assert_eq!(receiver.add(at, &second), None);
        assert_eq!(sender.on_ack(receiver.received_bytes(), Time(7)), ChunkAck::Moved);
        assert!(!sender.is_stalled(Time(7)) && sender.is_stalled(Time(7) + STALL_TIMEOUT));
        let (at, third) = sender.next_chunk();
        assert_eq!(receiver.add(at, &third), Some(bytes));
    }

    #[test]
    fn busy_follower_is_probed_with_one_byte() {
        let slots = TransferSlots::default();
        let bytes: Bytes = (0..=APPEND_BYTES_MAX.normal()).map(|at| at as u8).collect();
        let whole =
            Checkpoint { applied: EntryIndex(9), from: EntryIndex(4), bytes: bytes.clone() };
        let slot = slots.acquire_send().expect("a slot is free");
        let mut sender = SnapshotSender::begin(whole, slot, Time(0));
        assert_eq!(sender.on_ack(0, Time(5)), ChunkAck::Busy);
        assert!(sender.is_stalled(Time(0) + STALL_TIMEOUT), "waiting is not progress");
        let (at, probe) = sender.next_chunk();
        assert_eq!(probe.len(), 1);

        let mut receiver =
            SnapshotReceiver::begin(sender.meta(), probe.len(), &slots).expect("a slot is free");
        assert_eq!(receiver.add(at, &probe), None);
        assert_eq!(sender.on_ack(receiver.received_bytes(), Time(6)), ChunkAck::Moved);
        let (at, rest) = sender.next_chunk();
        assert_eq!(receiver.add(at, &rest), Some(bytes));
    }

    #[test]
    fn snapshots_in_flight_are_limited_by_their_bytes() {
        let slots = TransferSlots::default();
        for (size, expected) in [(100, SENDS_MAX.normal()), (1 << 20, 16), (20 << 20, 1)] {
            let bytes = Bytes::from(vec![0; size]);
            let begin = || {
                let index = EntryIndex(1);
                let state = Checkpoint { applied: index, from: index, bytes: bytes.clone() };
                Some(SnapshotSender::begin(state, slots.acquire_send()?, Time(0)))
            };
            let senders: Vec<SnapshotSender> = std::iter::from_fn(begin).collect();
            assert_eq!(senders.len(), expected, "{size} bytes");
        }
    }

    #[test]
    fn snapshot_count_and_size_are_limited() {
        let slots = TransferSlots::default();
        let small = SnapshotMeta { applied: EntryIndex(1), bytes: 10 };
        let held: Vec<SnapshotReceiver> = (0..RECEIVES_MAX.normal())
            .filter_map(|_| SnapshotReceiver::begin(small, 5, &slots).ok())
            .collect();
        assert_eq!(held.len(), RECEIVES_MAX.normal());
        assert_eq!(SnapshotReceiver::begin(small, 5, &slots).err(), Some(SnapshotRefusal::NoSlot));
        assert!(SnapshotReceiver::begin(small, 10, &slots).is_ok(), "one chunk needs no slot");
        drop(held);
        assert!(SnapshotReceiver::begin(small, 5, &slots).is_ok());
        let large = SnapshotMeta { bytes: SNAPSHOT_BYTES_MAX as u64 + 1, ..small };
        assert_eq!(
            SnapshotReceiver::begin(large, 5, &slots).err(),
            Some(SnapshotRefusal::TooLarge)
        );
    }

    #[test]
    fn backfill_is_rate_limited() {
        let rate = NonZeroU64::new(1_000);
        let mut slots = TransferSlots::default();
        assert!(slots.acquire_backfill(false, Time(0)).is_some());
        slots.charge_backfill(250, rate, Time(0));
        assert!(slots.acquire_backfill(false, Time(0)).is_some(), "a burst is allowed");
        slots.charge_backfill(1_000, rate, Time(0));
        let due = Time(1_000_000);
        assert!(
            slots.acquire_backfill(false, Time(due.0 - 1)).is_none()
                && slots.acquire_backfill(false, due).is_some()
        );
        slots.charge_backfill(usize::MAX / 2_000_000, None, due);
        assert!(slots.acquire_backfill(false, due).is_some(), "no rate limit is set");
    }

    #[test]
    fn backfills_yield_only_to_an_urgent_one_that_had_to_wait() {
        let mut slots = TransferSlots::default();
        let now = Time(0);
        assert!(slots.acquire_backfill(true, now).is_some());
        let held = Vec::from_iter(std::iter::from_fn(|| slots.acquire_backfill(false, now)));
        assert_eq!(held.len(), BACKFILLS_MAX.get());

        assert!(slots.acquire_backfill(true, now).is_none());
        drop(held);
        assert!(slots.acquire_backfill(false, now).is_none());
        assert!(slots.acquire_backfill(true, now).is_some());
        assert!(slots.acquire_backfill(false, now + YIELD_TIME).is_some());
    }
}
