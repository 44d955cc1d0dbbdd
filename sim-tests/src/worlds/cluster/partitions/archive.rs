//! A model of the archive: the segments in the object store, and the work of the archive client.

use std::collections::BTreeMap;

use sprawl_core::broker::event::{ArchiveDone, ArchiveWork, RemoteRead, ShardInput};
use sprawl_core::broker::log::{Compaction, CompactionId, CompactionScans, Record, Segment};
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId, ReadId};
use sprawl_core::time::WallTime;

use super::World;
use super::metadata::CLUSTER;
use super::node::{NodeInput, scan};
use crate::env::disk::SimStorage;
use crate::invariants::{Findings, ObjectState, TierChecker};

const UNAVAILABLE: &str = "status 503";

pub(super) enum ArchiveRequest {
    Work { partition: PartitionId, number: u64, work: ArchiveWork },
    Read { read: ReadId, partition: PartitionId, segment: Segment, wanted: RemoteRead },
}

pub(super) struct ArchiveModel {
    /// The entries of each segment, by the name of its object.
    objects: BTreeMap<String, Vec<Record>>,
    findings: Findings,
}

impl World {
    /// Sends a request to the object store. It takes effect halfway to its response.
    pub(super) fn use_archive(&mut self, machine: usize, request: ArchiveRequest) {
        let plan = self.plan.archive.expect("only a node with an object store uses one");
        let delay = self.latency(plan.latency_us_max);
        self.post(machine, delay, NodeInput::Archive(request));
    }

    pub(super) fn serve_archive_request(&mut self, machine: usize, request: ArchiveRequest) {
        let plan = self.plan.archive.expect("only a node with an object store uses one");
        let is_lost = !self.is_healed && self.rng.chance(plan.failure_percent);
        let response = match request {
            ArchiveRequest::Work { partition, number, work } => {
                let storage = self.process(machine).storage.clone();
                let result = self.archive.execute(&storage, partition, number, work);
                let result = if is_lost { Err(UNAVAILABLE.to_owned()) } else { result };
                ShardInput::Archived { partition, number, result }
            }
            ArchiveRequest::Read { read, partition, segment, wanted } => {
                let records = self.archive.get(partition, &segment);
                let records = if is_lost { Err(UNAVAILABLE.to_owned()) } else { records };
                let failure = |reason| ReadFailure { partition, index: EntryIndex(0), reason };
                let records = records.map_err(failure);
                match wanted {
                    RemoteRead::Messages { from, count_max, .. } => {
                        let result = records.map(|records| page(records, from, count_max));
                        ShardInput::ReadDone { read, result }
                    }
                    RemoteRead::Since(at) => {
                        let result = records.map(|records| seek(&segment, records, at));
                        ShardInput::Sought { read, result }
                    }
                }
            }
        };
        let delay = self.latency(plan.latency_us_max);
        self.post(machine, delay, NodeInput::Shard(response));
    }
}

impl ArchiveModel {
    pub(super) fn new(is_used: bool, findings: Findings) -> Self {
        findings.lock().tiers = is_used.then(TierChecker::default);
        Self { objects: BTreeMap::new(), findings }
    }

    /// Returns the sizes of the objects whose names start with `prefix`.
    pub(super) fn sizes(&self, prefix: &str) -> Vec<u64> {
        let from_first = self.objects.range(prefix.to_owned()..);
        let objects = from_first.take_while(|(name, _)| name.starts_with(prefix));
        objects.map(|(_, records)| records.iter().map(|one| one.len() as u64).sum()).collect()
    }

    fn execute(
        &mut self,
        storage: &SimStorage,
        partition: PartitionId,
        number: u64,
        work: ArchiveWork,
    ) -> Result<ArchiveDone, String> {
        match work {
            ArchiveWork::Put { epoch, first, below, bytes_max } => {
                let mut records = match scan(storage, partition, first, bytes_max as usize) {
                    Ok(records) => records,
                    Err(failure) => return Ok(ArchiveDone::Unread(failure)),
                };
                let indexes = (first.0..below.0).zip(&records);
                let consecutive = indexes.take_while(|(at, record)| record.header().index.0 == *at);
                records.truncate(consecutive.count());
                let Some(segment) = segment_of(epoch, &records) else {
                    let reason = "the entry is missing".to_owned();
                    return Ok(ArchiveDone::Unread(ReadFailure {
                        partition,
                        index: first,
                        reason,
                    }));
                };
                self.put(partition, &segment, records);
                Ok(ArchiveDone::Put(Box::new(segment)))
            }
            ArchiveWork::Compact { epoch, segments, options, aborted, moves_horizon, .. }
                if options.by_key || !aborted.is_empty() =>
            {
                let rules = Compaction::new(options).without(&aborted);
                let id = CompactionId { number, moves_horizon };
                self.compact(partition, epoch, id, &segments, rules)
            }
            ArchiveWork::Compact { epoch, segments, .. } => {
                let mut records = Vec::new();
                for segment in &segments {
                    records.extend_from_slice(self.get(partition, segment)?);
                }
                let merged = segment_of(epoch, &records).ok_or("there is nothing to merge")?;
                let merged = Segment { compaction: CompactionId::new(number), ..merged };
                self.put(partition, &merged, records);
                Ok(ArchiveDone::Compacted(vec![merged]))
            }
            ArchiveWork::Confirm { segments, .. } => {
                let stored = segments.iter().take_while(|one| self.get(partition, one).is_ok());
                let last = stored.last().ok_or("the first segment does not exist")?;
                Ok(ArchiveDone::Seen(last.last.next()))
            }
            ArchiveWork::Sweep { epoch, referenced } => {
                let referenced: Vec<_> =
                    referenced.iter().map(|one| one.name(CLUSTER, partition)).collect();
                let prefix = Segment::prefix(CLUSTER, partition);
                self.remove(|name| {
                    name.starts_with(&prefix)
                        && Segment::epoch_of(name).is_some_and(|uploaded| uploaded < epoch)
                        && !referenced.contains(name)
                });
                Ok(ArchiveDone::Done)
            }
            ArchiveWork::Remove { segments } => {
                let names: Vec<_> = segments.iter().map(|it| it.name(CLUSTER, partition)).collect();
                self.remove(|name| names.contains(name));
                Ok(ArchiveDone::Done)
            }
            ArchiveWork::Abandon => {
                let prefix = Segment::prefix(CLUSTER, partition);
                self.remove(|name| name.starts_with(&prefix));
                Ok(ArchiveDone::Done)
            }
            // Only a restore reads these checkpoints, so the model keeps just their names.
            ArchiveWork::Keep { origin, .. } => {
                self.findings.tiers(|tiers| tiers.on_object(&origin.name(), ObjectState::Stored));
                Ok(ArchiveDone::Done)
            }
            ArchiveWork::Restore { .. }
            | ArchiveWork::Copy { .. }
            | ArchiveWork::PutSurvivors { .. } => {
                panic!("no client of this world causes the operation {work:?}")
            }
        }
    }

    /// Stores the entries that a compaction keeps, as one segment.
    fn compact(
        &mut self,
        partition: PartitionId,
        epoch: Epoch,
        compaction: CompactionId,
        segments: &[Segment],
        rules: Compaction,
    ) -> Result<ArchiveDone, String> {
        let mut records = Vec::new();
        for segment in segments {
            records.extend_from_slice(self.get(partition, segment)?);
        }
        let mut scans = CompactionScans::new(rules, partition);
        while scans.start_scan() {
            for record in &records {
                scans.scan(record).map_err(|error| error.to_string())?;
            }
        }
        let mut kept = Vec::new();
        for record in &records {
            kept.extend(scans.survivors(record).map_err(|error| error.to_string())?);
        }
        let Segment { last, end, to, .. } =
            *segments.last().ok_or("there is nothing to compact")?;
        let log_bytes = kept.iter().map(|record| record.len() as u64).sum();
        let messages = kept.iter().map(|record| record.end().0 - record.header().offset.0).sum();
        let bounds =
            Segment { last, end, to, log_bytes, object_bytes: log_bytes, messages, ..segments[0] };
        let compacted = Segment { epoch, compaction, ..bounds };
        self.put(partition, &compacted, kept);
        Ok(ArchiveDone::Compacted(vec![compacted]))
    }

    fn get(&self, partition: PartitionId, segment: &Segment) -> Result<&[Record], String> {
        let name = segment.name(CLUSTER, partition);
        let records = self.objects.get(&name).map(Vec::as_slice);
        records.ok_or_else(|| format!("the object {name} does not exist"))
    }

    fn put(&mut self, partition: PartitionId, segment: &Segment, records: Vec<Record>) {
        let name = segment.name(CLUSTER, partition);
        self.findings.tiers(|tiers| tiers.on_object(&name, ObjectState::Stored));
        self.objects.insert(name, records);
    }

    fn remove(&mut self, is_selected: impl Fn(&String) -> bool) {
        for (name, _) in self.objects.extract_if(.., |name, _| is_selected(name)) {
            self.findings.tiers(|tiers| tiers.on_object(&name, ObjectState::Removed));
        }
    }
}

fn page(records: &[Record], from: Offset, count_max: usize) -> Vec<Record> {
    records.iter().filter(|record| record.count_from(from) > 0).take(count_max).cloned().collect()
}

/// Returns the offset of a segment's first entry at or after `at`.
fn seek(segment: &Segment, records: &[Record], at: WallTime) -> Option<Offset> {
    match records.iter().map(Record::header).find(|header| header.time >= at) {
        Some(header) => Some(header.offset),
        // Compaction may have removed the last entries.
        None => (segment.to >= at).then_some(segment.end),
    }
}

/// Describes consecutive entries as a segment. Returns `None` if there are none.
fn segment_of(epoch: Epoch, records: &[Record]) -> Option<Segment> {
    let first = records.first()?.header();
    let last = records.last()?;
    let log_bytes = records.iter().map(|record| record.len() as u64).sum();
    Some(Segment {
        epoch,
        first: first.index,
        last: last.header().index,
        start: first.offset,
        end: last.end(),
        from: first.time,
        to: last.header().time,
        log_bytes,
        object_bytes: log_bytes,
        messages: last.end().0 - first.offset.0,
        compaction: Default::default(),
    })
}
