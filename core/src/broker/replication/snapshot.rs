//! Snapshot transfer from a leader to a replica that cannot catch up from the log, and the
//! per-shard limits on snapshot and backfill transfers.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::message::{APPEND_BYTES_MAX, Image};
use crate::broker::log::Checkpoint;
use crate::ids::EntryIndex;
use crate::time::Time;

/// Maximum size of a snapshot: any checkpoint that can be stored, with its marker and checksum.
pub const IMAGE_BYTES_MAX: usize = crate::wire::STATE_BYTES_MAX + 12;
/// The largest snapshot that release 0.1.0 accepts. A replica that needs a larger one stays out of
/// sync until every node is upgraded.
pub(super) const BASE_IMAGE_BYTES_MAX: usize = 64 << 20;
/// Maximum snapshots that a shard sends at a time.
const SENT_MAX: usize = 1;
/// Maximum backfill requests that a shard has in flight.
const FILLED_MAX: usize = 4;
/// Maximum snapshots that a shard receives at a time.
const COLLECTED_MAX: usize = 4;
/// Time without progress after which a leader abandons a snapshot transfer.
const PATIENCE: Duration = Duration::from_secs(10);
/// Burst allowance of the backfill rate limit.
const BURST: Duration = Duration::from_millis(250);

/// Limits a shard's concurrent snapshot and backfill transfers. Each transfer holds a slot until it
/// is dropped.
#[derive(Debug, Default)]
pub struct Images {
    sent: Arc<()>,
    collected: Arc<()>,
    filled: Arc<()>,
    /// The time until which the backfill bytes received so far use up the rate limit.
    paid: Time,
}

/// A permit for one transfer, released on drop.
#[derive(Clone, Debug)]
pub(super) struct Place(#[expect(dead_code, reason = "held only for its reference count")] Arc<()>);

impl Images {
    /// Acquires a slot for sending a snapshot, if one is free.
    pub(super) fn to_send(&self) -> Option<Place> {
        Self::place(&self.sent, SENT_MAX)
    }

    /// Acquires a slot for a backfill request, if one is free and the rate limit allows it.
    pub(super) fn to_fill(&self, now: Time) -> Option<Place> {
        Self::place(&self.filled, FILLED_MAX).filter(|_| self.paid <= now + BURST)
    }

    /// Charges received backfill bytes against `rate`, in bytes per second.
    pub(super) fn filled(&mut self, bytes: usize, rate: Option<NonZeroU64>, now: Time) {
        if let Some(rate) = rate {
            let micros = bytes as u64 * 1_000_000 / rate;
            self.paid = self.paid.max(now) + Duration::from_micros(micros);
        }
    }

    fn to_collect(&self) -> Option<Place> {
        Self::place(&self.collected, COLLECTED_MAX)
    }

    fn place(of: &Arc<()>, max: usize) -> Option<Place> {
        (Arc::strong_count(of) <= max).then(|| Place(of.clone()))
    }
}

/// Sends a snapshot to one follower, one chunk at a time, each after the previous is acknowledged.
#[derive(Clone, Debug)]
pub(super) struct Sending {
    bytes: Bytes,
    image: Image,
    /// The first log entry that the follower needs in addition to the snapshot.
    pub(super) from: EntryIndex,
    /// Bytes that the follower has acknowledged.
    have: usize,
    /// The time of the last progress.
    moved: Time,
    _place: Place,
}

impl Sending {
    /// Starts sending a snapshot.
    pub(super) fn begin(state: Checkpoint, _place: Place, now: Time) -> Self {
        let Checkpoint { applied, from, bytes } = state;
        let image = Image { applied, bytes: bytes.len() as u64 };
        Self { bytes, image, from, have: 0, moved: now, _place }
    }

    pub(super) fn image(&self) -> Image {
        self.image
    }

    /// The next chunk and its byte position.
    pub(super) fn piece(&self) -> (u64, Bytes) {
        let end = self.bytes.len().min(self.have + APPEND_BYTES_MAX);
        (self.have as u64, self.bytes.slice(self.have..end))
    }

    /// Records that the follower has `have` bytes. Returns whether the next chunk has changed.
    pub(super) fn has(&mut self, have: u64, now: Time) -> bool {
        let have = usize::try_from(have).unwrap_or(usize::MAX);
        if have == self.have || have >= self.bytes.len() {
            return false;
        }
        if have > self.have {
            self.moved = now;
        }
        self.have = have;
        true
    }

    /// Whether the transfer has made no progress for `STALL_TIMEOUT`.
    pub(super) fn is_stuck(&self, now: Time) -> bool {
        now.since(self.moved) >= PATIENCE
    }
}

/// Reassembles a snapshot on a follower.
#[derive(Clone, Debug)]
pub(super) struct Collecting {
    image: Image,
    bytes: BytesMut,
    _place: Place,
}

impl Collecting {
    /// Starts receiving, if a slot is free and the snapshot is not too large.
    pub(super) fn begin(image: Image, images: &Images) -> Option<Self> {
        let _place = images.to_collect()?;
        let bytes = BytesMut::new();
        (image.bytes <= IMAGE_BYTES_MAX as u64).then_some(Self { image, bytes, _place })
    }

    pub(super) fn have(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Adds a chunk, and returns the snapshot once it is complete. Ignores a chunk that is out of
    /// order or exceeds the announced size.
    pub(super) fn add(&mut self, at: u64, piece: &Bytes) -> Option<Bytes> {
        if at == self.have() && self.have() + piece.len() as u64 <= self.image.bytes {
            self.bytes.extend_from_slice(piece);
        }
        (self.have() == self.image.bytes).then(|| std::mem::take(&mut self.bytes).freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_come_together_whatever_is_lost_or_doubled() {
        let images = Images::default();
        let bytes: Bytes = (0..3 * APPEND_BYTES_MAX).map(|at| at as u8).collect();
        let (applied, from) = (EntryIndex(9), EntryIndex(4));
        let whole = Checkpoint { applied, from, bytes: bytes.clone() };
        let place = images.to_send().expect("a slot is free");
        let mut sending = Sending::begin(whole, place, Time(0));
        assert!(images.to_send().is_none(), "only one snapshot is sent at a time");
        let mut collecting = Collecting::begin(sending.image(), &images).expect("a slot is free");
        let (at, first) = sending.piece();
        assert_eq!(collecting.add(at, &first), None);
        assert_eq!(collecting.add(at, &first), None, "a duplicate chunk is ignored");
        assert!(
            sending.has(collecting.have(), Time(5)) && !sending.has(collecting.have(), Time(6))
        );
        let (at, second) = sending.piece();
        assert_eq!(collecting.add(at + 1, &second), None, "an out-of-order chunk is ignored");
        assert_eq!(collecting.add(at, &second), None);
        assert!(sending.has(collecting.have(), Time(7)));
        assert!(!sending.is_stuck(Time(7)) && sending.is_stuck(Time(7) + PATIENCE));
        let (at, third) = sending.piece();
        assert_eq!(collecting.add(at, &third), Some(bytes));
    }

    #[test]
    fn a_shard_has_few_images_at_a_time_and_none_that_is_too_large() {
        let images = Images::default();
        let small = Image { applied: EntryIndex(1), bytes: 10 };
        let held: Vec<Collecting> =
            (0..COLLECTED_MAX).filter_map(|_| Collecting::begin(small, &images)).collect();
        assert_eq!(held.len(), COLLECTED_MAX);
        assert!(Collecting::begin(small, &images).is_none());
        drop(held);
        assert!(Collecting::begin(small, &images).is_some());
        let large = Image { bytes: IMAGE_BYTES_MAX as u64 + 1, ..small };
        assert!(Collecting::begin(large, &images).is_none());
    }

    #[test]
    fn what_is_older_takes_its_time() {
        let rate = NonZeroU64::new(1_000);
        let mut images = Images::default();
        assert!(images.to_fill(Time(0)).is_some());
        images.filled(250, rate, Time(0));
        assert!(images.to_fill(Time(0)).is_some(), "a burst is allowed");
        images.filled(1_000, rate, Time(0));
        let due = Time(1_000_000);
        assert!(images.to_fill(Time(due.0 - 1)).is_none() && images.to_fill(due).is_some());
        images.filled(usize::MAX / 2_000_000, None, due);
        assert!(images.to_fill(due).is_some(), "no rate limit is set");
    }
}
