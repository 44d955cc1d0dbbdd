//! Finds the transactions of which an archive has only a part, and their messages (rule O15).
//!
//! # O15. A restore aborts a transaction everywhere unless every partition has all of it
//!
//! Partitions are archived independently, so their restored logs end at different points. The
//! coordinator's table is not archived. Instead, the partitions of a transaction form a ring, and
//! each records the next one, its *peer*, with the commit. If any of them has the commit and
//! another lacks it, then some partition with the commit has a peer without it.
//!
//! Before it creates a topic, a restore scans the end of every archived partition (O14). A
//! transaction is *partial* if the end of a partition cuts it short, or if it is missing in a peer.
//! An [`AbortScan`] then finds its messages in the topic, and the change that creates the topic
//! lists them. Each topic reaches the same decision, whichever others are restored.
//!
//! Peers are recorded for runs of transactions. A whole transaction is therefore aborted too if it
//! lies between two partial ones of its producer in the same run.
//!
//! *Without it:* a busy topic has archived a debit, a quiet one has not archived the credit, and
//! committed readers of the restored topics see only the debit.

use std::collections::BTreeMap;

use super::entry::{BadEntry, Record};
use super::producer_entries::{ProducerEntries, ProducerEntry};
use super::range_set::RangeSet;
use super::segment::Segment;
use super::state::State;
use super::transaction_peers::{TransactionPeers, TransactionRun};
use super::transaction_scan::{CLOCK_ERROR_MILLIS, LOOKBACK_MILLIS, SegmentScan};
use super::transactions::MarkerKind;
use crate::cluster::remote::RemotePartition;
use crate::ids::{Offset, PartitionId, ProducerId};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The parts of each producer's transactions in the restored log of one partition. The default is
/// that of a partition that has archived nothing.
#[derive(Debug, Default)]
pub struct RestoredTransactions {
    /// The time at which the restored log ends.
    pub(super) until: WallTime,
    pub(super) checkpoint_time: WallTime,
    /// Whether the archive goes on for so long after `until` that `cut_short` is complete.
    pub(super) is_archived_beyond: bool,
    /// For each producer in the checkpoint, the lowest number that the restored log may lack.
    /// `None` if the scan has found no marker.
    pub(super) first_missing: BTreeMap<ProducerId, Option<u64>>,
    /// The transactions that the partition knows of, but whose end is not restored.
    pub(super) cut_short: Vec<(ProducerId, TransactionRun)>,
    pub(super) peers: TransactionPeers,
}

impl RestoredTransactions {
    /// Returns the part of a run that may be missing here, although it has committed elsewhere with
    /// this partition as the peer.
    fn missing_part(&self, id: &ProducerId, run: TransactionRun) -> Option<TransactionRun> {
        if self.is_archived_beyond {
            return None;
        }
        let ends_after = |time: WallTime| run.to.0 + CLOCK_ERROR_MILLIS >= time.0;
        match self.first_missing.get(id) {
            Some(&Some(first)) => {
                (first <= run.last).then_some(TransactionRun { first: first.max(run.first), ..run })
            }
            Some(None) => ends_after(self.until).then_some(run),
            // A later checkpoint has evicted the producer, and an earlier one has yet to see it.
            None => ends_after(self.checkpoint_time).then_some(run),
        }
    }
}

/// The transactions that a restore aborts in all partitions, by producer.
#[derive(Debug, Default)]
pub struct PartialTransactions(BTreeMap<ProducerId, Vec<TransactionRun>>);

impl PartialTransactions {
    /// Compares all partitions of an archived cluster. A peer that is not among them has archived
    /// nothing, unless `is_deleted` says that it is gone with all of its messages.
    #[must_use]
    pub fn find(
        partitions: &BTreeMap<PartitionId, RestoredTransactions>,
        is_deleted: impl Fn(PartitionId) -> bool,
    ) -> Self {
        let mut partial = Self::default();
        if is_planted("partitions-are-restored-alone") {
            return partial;
        }
        let unarchived = RestoredTransactions::default();
        for partition in partitions.values() {
            for (id, run) in &partition.cut_short {
                partial.add(id, *run);
            }
            for (peer, id, run) in partition.peers.runs().filter(|(peer, ..)| !is_deleted(*peer)) {
                if let Some(run) =
                    partitions.get(&peer).unwrap_or(&unarchived).missing_part(id, run)
                {
                    partial.add(id, run);
                }
            }
        }
        partial
    }

    fn add(&mut self, id: &ProducerId, run: TransactionRun) {
        self.0.entry(id.clone()).or_default().push(run);
    }
}

/// The search for the messages of partial transactions in one partition, from its end back.
#[derive(Debug)]
pub struct AbortScan {
    start: Offset,
    /// The time of the last entry to restore.
    until: WallTime,
    /// The unread segments and their locations, oldest first.
    unread: Vec<(RemotePartition, Segment)>,
    producers: BTreeMap<ProducerId, ProducerScan>,
    /// Their entries in the current segment.
    entries: ProducerEntries,
    aborted: RangeSet,
}

/// The progress of an [`AbortScan`] through the entries of one producer.
#[derive(Debug)]
struct ProducerScan {
    partial: Vec<TransactionRun>,
    /// The unread entries belong to transactions with lower numbers.
    below: u64,
    /// Whether the scan has passed the outcome of a partial transaction, but not its `Begin`.
    is_in_partial: bool,
    /// The offsets between the scan's position and the producer's next marker.
    written: RangeSet,
}

impl ProducerScan {
    /// Whether a segment may have messages of a partial transaction.
    fn needs(&self, segment: &Segment) -> bool {
        let margin = LOOKBACK_MILLIS + CLOCK_ERROR_MILLIS;
        let overlaps = |run: &TransactionRun| {
            run.from.0 <= segment.to.0 + margin && segment.from.0 <= run.to.0 + margin
        };
        self.is_in_partial || self.partial.iter().any(|run| run.first < self.below && overlaps(run))
    }

    /// Passes a marker. Returns the offsets of the transaction that it begins, if that is partial.
    fn on_marker(&mut self, kind: MarkerKind, number: u64) -> RangeSet {
        let is_partial = self.partial.iter().any(|run| (run.first..=run.last).contains(&number));
        let is_begin = kind == MarkerKind::Begin;
        self.below = number + u64::from(!is_begin);
        self.is_in_partial = is_partial && !is_begin;
        let written = std::mem::take(&mut self.written);
        if is_partial && is_begin { written } else { RangeSet::default() }
    }
}

impl AbortScan {
    /// Starts the scan of the partition with this checkpoint, for a restore to `until`, or to the
    /// archive's end.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not a valid checkpoint.
    pub fn start(
        home: RemotePartition,
        bytes: &[u8],
        until: Option<WallTime>,
        partial: &PartialTransactions,
    ) -> Result<Self, String> {
        let (state, _) = State::open(home.partition, bytes).map_err(|error| error.to_string())?;
        let until = until.unwrap_or(state.time);
        let mut producers = BTreeMap::new();
        for (id, latest, _) in state.transactions.all() {
            let Some(runs) = partial.0.get(id) else { continue };
            let scan = ProducerScan {
                partial: runs.clone(),
                below: latest.number + 1,
                is_in_partial: false,
                written: RangeSet::default(),
            };
            producers.insert(id.clone(), scan);
        }
        let restored = state.archive.segments().filter(|one| one.from <= until);
        let unread = restored.map(|one| (state.archive.home(one).unwrap_or(home), *one)).collect();
        let entries = ProducerEntries::default();
        let aborted = RangeSet::default();
        Ok(Self { start: state.start, until, unread, producers, entries, aborted })
    }

    /// Returns the half-open ranges of offsets to abort. An incomplete segment is ignored.
    #[must_use]
    pub fn finish(mut self) -> Vec<(Offset, Offset)> {
        // The `Begin` of these transactions is no longer readable.
        for producer in self.producers.values().filter(|one| one.is_in_partial) {
            producer.written.iter().for_each(|(first, end)| self.aborted.insert(first, end));
        }
        self.aborted.remove_below(self.start);
        self.aborted.iter().collect()
    }
}

impl SegmentScan for AbortScan {
    fn next_segment(&mut self) -> Option<(RemotePartition, Segment)> {
        while let Some((id, entry)) = self.entries.pop() {
            let Some(producer) = self.producers.get_mut(&id) else { continue };
            match entry {
                ProducerEntry::Batch { first, end } => producer.written.insert(first, end),
                ProducerEntry::Marker { kind, number } => {
                    let partial = producer.on_marker(kind, number);
                    partial.iter().for_each(|(first, end)| self.aborted.insert(first, end));
                }
            }
        }

        if self.entries.is_last() {
            return None;
        }
        while let Some((home, segment)) = self.unread.pop() {
            if self.producers.values().any(|producer| producer.needs(&segment)) {
                self.entries = ProducerEntries::of(&segment);
                return Some((home, segment));
            }
            // The skipped segment may have the `Begin` of these offsets.
            self.producers.values_mut().for_each(|one| one.written = RangeSet::default());
        }
        None
    }

    fn see(&mut self, segment: &Segment, record: &Record) -> Result<(), BadEntry> {
        if record.header().time <= self.until
            && let Some((id, entry)) = ProducerEntry::read(segment, record)?
            && self.producers.contains_key(&id)
        {
            self.entries.push(id, entry);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::MarkerKind::{Begin, Commit};
    use super::*;
    use crate::broker::log::transaction_scan::tests::{HOME, Log};
    use crate::broker::log::{Body, ControlRecord, TransactionScan};
    use crate::ids::KafkaProducer;

    const DAY: u64 = 86_400_000;

    /// Partitions whose ids are their positions.
    #[derive(Default)]
    struct Cluster {
        logs: [Log; 3],
        /// The uploaded checkpoint of each partition.
        checkpoints: [Option<bytes::Bytes>; 3],
        has_no_peers: bool,
    }

    impl Cluster {
        /// Commits a transaction of producer 1, with one message in each of these partitions.
        fn commit(&mut self, number: u64, partitions: &[usize]) {
            for (position, at) in partitions.iter().enumerate() {
                let log = &mut self.logs[*at];
                log.mark(1, number, Begin);
                log.write(1);
                if partitions.len() > 1 && !self.has_no_peers {
                    let producer = KafkaProducer { id: 1, epoch: 0 };
                    let peer = PartitionId(partitions[(position + 1) % partitions.len()] as u64);
                    let record = ControlRecord::TransactionPeer { producer, number, peer };
                    log.append(&Body::Note(record));
                }
                log.mark(1, number, Commit);
            }
        }

        fn archive(&mut self, partitions: &[usize]) {
            for at in partitions {
                self.logs[*at].archive();
                self.upload_checkpoint(*at);
            }
        }

        fn upload_checkpoint(&mut self, at: usize) {
            self.checkpoints[at] = Some(self.logs[at].checkpoint());
        }

        fn pause(&mut self, millis: u64) {
            self.logs.iter_mut().for_each(|log| log.paused += millis);
        }

        /// Returns the offsets that a restore aborts in each partition.
        fn aborted(&self, until: Option<WallTime>, deleted: &[u64]) -> [Vec<u64>; 3] {
            let mut partitions = BTreeMap::new();
            for (at, checkpoint) in self.checkpoints.iter().enumerate() {
                let Some(checkpoint) = checkpoint else { continue };
                let mut scan = TransactionScan::start(HOME, checkpoint, until).expect("valid");
                self.logs[at].run(&mut scan);
                partitions.insert(PartitionId(at as u64), scan.into_transactions());
            }
            let partial = PartialTransactions::find(&partitions, |id| deleted.contains(&id.0));
            [0, 1, 2].map(|at| {
                let Some(checkpoint) = &self.checkpoints[at] else { return Vec::new() };
                let mut scan = AbortScan::start(HOME, checkpoint, until, &partial).expect("valid");
                self.logs[at].run(&mut scan);
                scan.finish().iter().flat_map(|(first, end)| first.0..end.0).collect()
            })
        }
    }

    #[test]
    fn transactions_that_every_partition_has_archived_stay() {
        let mut cluster = Cluster::default();
        cluster.commit(1, &[0, 1, 2]);
        cluster.archive(&[2]);
        cluster.pause(DAY);
        cluster.commit(2, &[0, 1]);
        cluster.archive(&[0, 1]);
        assert!(cluster.aborted(None, &[]).iter().all(Vec::is_empty));
    }

    #[test]
    fn transaction_is_aborted_everywhere_if_one_partition_has_archived_nothing() {
        let mut cluster = Cluster::default();
        cluster.commit(1, &[0, 1]);
        cluster.commit(2, &[0, 1, 2]);
        cluster.commit(3, &[0]);
        cluster.archive(&[0, 1]);
        assert_eq!(cluster.aborted(None, &[]), [vec![1], vec![1], vec![]]);
        assert!(cluster.aborted(None, &[2]).iter().all(Vec::is_empty), "its topic was deleted");
    }

    #[test]
    fn quiet_partition_costs_only_the_transactions_that_it_lacks() {
        let mut cluster = Cluster::default();
        cluster.commit(1, &[0, 1]);
        cluster.archive(&[0, 1]);
        cluster.pause(DAY);
        cluster.commit(2, &[0]);
        cluster.commit(3, &[0, 1]);
        cluster.archive(&[0]);
        assert_eq!(cluster.aborted(None, &[]), [vec![2], vec![], vec![]]);
        // A checkpoint that knows the commit does not bring the message back.
        cluster.upload_checkpoint(1);
        assert_eq!(cluster.aborted(None, &[]), [vec![2], vec![], vec![]]);
        cluster.archive(&[1]);
        assert!(cluster.aborted(None, &[]).iter().all(Vec::is_empty));
    }

    #[test]
    fn transaction_that_one_archive_cuts_short_is_aborted_without_peers() {
        let mut cluster = Cluster { has_no_peers: true, ..Cluster::default() };
        cluster.commit(1, &[0, 1]);
        cluster.commit(2, &[0]);
        cluster.logs[1].mark(1, 2, Begin);
        cluster.logs[1].write(1);
        cluster.archive(&[0, 1]);
        assert_eq!(cluster.aborted(None, &[]), [vec![1], vec![1], vec![]]);
        // Only the marker was missing.
        cluster.logs[1].mark(1, 2, Commit);
        cluster.upload_checkpoint(1);
        assert!(cluster.aborted(None, &[]).iter().all(Vec::is_empty));
    }

    #[test]
    fn transaction_that_reaches_one_partition_after_the_chosen_time_is_aborted() {
        let mut cluster = Cluster::default();
        cluster.commit(1, &[0, 1]);
        cluster.logs[1].paused += 100;
        cluster.commit(2, &[0, 1]);
        let until = cluster.logs[0].state.time;
        cluster.pause(DAY);
        cluster.commit(3, &[0, 1]);
        cluster.archive(&[0, 1]);
        assert_eq!(cluster.aborted(Some(until), &[]), [vec![1], vec![], vec![]]);
        assert!(cluster.aborted(Some(WallTime(1_000)), &[]).iter().all(Vec::is_empty));
    }
}
