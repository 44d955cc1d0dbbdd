//! The scrubber: reads all entries and checkpoints of a node at a limited rate (rule P8d).
//!
//! It only reports what it cannot read. The shard checks that again, and repairs it.

use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::broker::log::{Record, is_intact_checkpoint};
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{EntryIndex, PartitionId};
use sprawl_core::small_limits::Limit;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::call::ExitReason;
use crate::driver::scan;
use crate::inspect::Inspectors;
use crate::storage::{ReadError, Storage};
use crate::sync::watch::WatchReceiver;

/// The default rate, in bytes per second.
pub const SCRUB_RATE: NonZeroU64 = NonZeroU64::new(8 << 20).expect("the rate is not zero");
/// The pause before each pass.
const PAUSE: Duration = Duration::from_secs(30);
/// The size of one read, and the least that a read counts for.
const READ_BYTES: Limit<usize> = Limit::new(256 << 10, "scrub-bytes", &[2_000, 8_000]);
const CHARGE_MIN: u64 = 16 << 10;

/// The controls of a node's scrubber.
#[derive(Debug, Default)]
pub struct Scrubber {
    status: Mutex<ScrubStatus>,
    changed: Notify,
}

/// The progress of the scrubber since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStatus {
    /// The rate in bytes per second; `None` if passes run only on request.
    pub rate: Option<NonZeroU64>,
    /// The partition and the entry with which the current pass continues, if there is one.
    pub position: Option<(PartitionId, EntryIndex)>,
    /// The number of completed passes.
    pub passes: u64,
    /// The number of the latest request for a pass.
    pub requested: u64,
    /// The number of the latest request whose pass has completed.
    pub completed: u64,
    /// The size of the entries and checkpoints that were verified.
    pub bytes: u64,
    /// Whether the first search for missing and truncated files has yet to end.
    pub is_checking_files: bool,
}

impl Scrubber {
    /// Starts the regular passes, unless `rate` is `None`. The first one begins at `position`.
    pub fn configure(&self, rate: Option<NonZeroU64>, position: Option<(PartitionId, EntryIndex)>) {
        let mut status = self.lock();
        status.rate = rate;
        status.position = rate.and(position);
        status.is_checking_files = true;
        self.changed.notify_one();
    }

    /// Starts a pass from the beginning at once, and returns the number of this request.
    pub fn request_pass(&self) -> u64 {
        let mut status = self.lock();
        status.requested += 1;
        self.changed.notify_one();
        status.requested
    }

    /// Returns the progress.
    pub fn status(&self) -> ScrubStatus {
        *self.lock()
    }

    fn lock(&self) -> MutexGuard<'_, ScrubStatus> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Spawns the task, which runs until the node stops.
    pub(crate) fn spawn(
        storage: impl Storage,
        inspectors: Arc<Inspectors>,
        mut stopped: WatchReceiver<Option<ExitReason>>,
    ) -> Arc<Self> {
        let scrubber = Arc::<Self>::default();
        let task = Task { storage, inspectors, scrubber: scrubber.clone() };
        tokio::spawn(async move {
            let mut is_started = false;
            loop {
                tokio::select! {
                    biased;
                    _ = stopped.wait_for(Option::is_some) => return,
                    () = task.scrubber.changed.notified() => is_started = true,
                    () = task.run(), if is_started => is_started = false,
                }
            }
        });
        scrubber
    }
}

struct Task<S> {
    storage: S,
    inspectors: Arc<Inspectors>,
    scrubber: Arc<Scrubber>,
}

impl<S: Storage> Task<S> {
    /// Runs the requested pass, and the regular ones if there is a rate.
    async fn run(&self) {
        loop {
            self.check_files().await;
            let ScrubStatus { rate, mut position, requested, completed, .. } =
                self.scrubber.status();
            if requested > completed {
                position = None;
            } else if rate.is_some() {
                sleep(PAUSE).await;
            } else {
                return;
            }
            let (first, from) = position.unwrap_or_default();
            let partitions = self.storage.partitions().await.unwrap_or_default();
            for partition in partitions.into_iter().filter(|id| *id >= first) {
                self.check_partition(
                    partition,
                    if partition == first { from } else { EntryIndex(0) },
                )
                .await;
            }
            self.storage.verify_index().await;
            let mut status = self.scrubber.lock();
            status.position = None;
            status.passes += 1;
            status.completed = requested;
        }
    }

    /// Reports the entries of missing and truncated files, which a pass might reach only in hours.
    async fn check_files(&self) {
        for (partition, Range { start: mut from, end }) in self.storage.cut_off_entries().await {
            while let Some(stored) = self.stored(partition, from).await.filter(|it| it.start < end)
            {
                match self.read(partition, stored.start).await {
                    Ok((next, _)) => from = next,
                    Err(failure) => {
                        self.report(failure).await;
                        break;
                    }
                }
            }
        }
        self.scrubber.lock().is_checking_files = false;
    }

    async fn check_partition(&self, partition: PartitionId, mut from: EntryIndex) {
        let started = Instant::now();
        let (is_intact, bytes) = match self.storage.checkpoint(partition).await {
            Ok(Some(bytes)) => (is_intact_checkpoint(partition, &bytes), bytes.len()),
            Ok(None) | Err(ReadError::Failed(_)) => (true, 0),
            Err(ReadError::Unreadable(..)) => (false, 0),
        };
        if !is_intact {
            tracing::warn!(%partition, "the checkpoint is corrupt; writing it again");
            let shard = self.inspectors.shard_of(partition);
            shard.run(move |it, _| it.partitions_mut().rewrite_checkpoint(partition)).await;
        }
        self.pace(partition, from, bytes, started).await;
        // Later entries wait for the next pass, or a busy partition would never end.
        let Some(Range { end, .. }) = self.stored(partition, from).await else { return };
        while let Some(stored) = self.stored(partition, from).await.filter(|it| it.start < end) {
            let started = Instant::now();
            let bytes;
            (from, bytes) = match self.read(partition, stored.start).await {
                Ok(read) => read,
                Err(failure) => {
                    self.report(failure).await;
                    (stored.start.next(), 0)
                }
            };
            self.pace(partition, from, bytes, started).await;
        }
    }

    async fn stored(&self, of: PartitionId, from: EntryIndex) -> Option<Range<EntryIndex>> {
        self.inspectors
            .shard_of(of)
            .run(move |it, _| it.partitions().stored_entries(of, from))
            .await?
    }

    /// Verifies some entries. Returns the index after them, and their size.
    async fn read(
        &self,
        partition: PartitionId,
        from: EntryIndex,
    ) -> Result<(EntryIndex, usize), ReadFailure> {
        let failure = |reason| ReadFailure { partition, index: from, reason };
        let bytes_max = READ_BYTES.get();
        let records = match scan::read(&self.storage, partition, from, bytes_max).await {
            Ok(records) => records,
            Err(
                ReadError::Unreadable(ReadFailure { reason, .. }, _) | ReadError::Failed(reason),
            ) => {
                return Err(failure(reason));
            }
        };
        let count =
            (from.0..).zip(&records).take_while(|(at, it)| it.header().index.0 == *at).count();
        if count == 0 {
            return Err(failure("the entry is missing".to_owned()));
        }
        Ok((EntryIndex(from.0 + count as u64), records[..count].iter().map(Record::len).sum()))
    }

    async fn report(&self, failure: ReadFailure) {
        let shard = self.inspectors.shard_of(failure.partition);
        let reported = failure.clone();
        if shard.run(move |it, _| it.partitions_mut().report_damage(reported)).await == Some(true) {
            tracing::warn!(%failure, "the scrubber found an unreadable entry");
        }
    }

    /// Records a read that began at `started`, and waits for as long as the rate demands.
    async fn pace(&self, partition: PartitionId, from: EntryIndex, bytes: usize, started: Instant) {
        let rate = {
            let mut status = self.scrubber.lock();
            status.position = Some((partition, from));
            status.bytes += bytes as u64;
            status.rate.unwrap_or(SCRUB_RATE)
        };
        let micros = CHARGE_MIN.max(bytes as u64) * 1_000_000 / rate;
        sleep_until(started + Duration::from_micros(micros)).await;
    }
}
