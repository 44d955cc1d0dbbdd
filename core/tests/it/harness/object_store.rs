//! The harness's in-memory object store, which performs `ArchiveWork`.

use sprawl_core::broker::event::{ArchiveDone, ArchiveWork, RemoteRead, ShardInput};
use sprawl_core::broker::log::{
    Compaction, CompactionId, CompactionScans, Record, Segment, read_survivors,
};
use sprawl_core::cluster::remote::{Origin, RemotePartition};
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::*;

use super::Disk;

impl Disk {
    /// Uploads entries as one segment.
    fn put(
        &mut self,
        (cluster, partition): (ClusterId, PartitionId),
        epoch: Epoch,
        (first, below): (EntryIndex, EntryIndex),
        bytes_max: u64,
    ) -> Segment {
        let mut log_bytes = 0;
        let mut is_continued = false;
        let entries = self.entries(partition, below);
        let records = entries.skip_while(|record| record.header().index < first);
        let records: Vec<Record> = records
            .take_while(|record| {
                let is_wanted = log_bytes < bytes_max || is_continued;
                is_continued = record.is_continued();
                log_bytes += record.len() as u64;
                is_wanted
            })
            .collect();
        let begin = records[0].header();
        let last = records[records.len() - 1].header();
        assert_eq!(begin.index, first, "the entries to upload are on disk");
        let end = records[records.len() - 1].end();
        let segment = Segment {
            epoch,
            first,
            last: last.index,
            start: begin.offset,
            end,
            from: begin.time,
            to: last.time,
            log_bytes: records.iter().map(|record| record.len() as u64).sum(),
            object_bytes: 1,
            messages: records.iter().map(Record::count).sum(),
            compaction: Default::default(),
        };
        self.objects.insert(segment.name(cluster, partition), records);
        segment
    }

    /// Compacts several segments into one.
    fn compact(
        &mut self,
        (cluster, partition): (ClusterId, PartitionId),
        (epoch, compaction): (Epoch, CompactionId),
        segments: &[Segment],
        sources: &[RemotePartition],
        rules: Compaction,
    ) -> ArchiveDone {
        let mut records: Vec<Record> = Vec::new();
        for (at, segment) in segments.iter().enumerate() {
            let home = sources.get(at).copied().unwrap_or(RemotePartition { cluster, partition });
            records.extend_from_slice(&self.objects[&segment.name(home.cluster, home.partition)]);
        }
        let mut scans = CompactionScans::new(rules, partition);
        while scans.start_scan() {
            records.iter().for_each(|record| scans.scan(record).expect("record decodes"));
        }
        let survivors = |record| scans.survivors(record).expect("record decodes");
        let remaining: Vec<Record> = records.iter().flat_map(survivors).collect();
        let Segment { last, end, to, .. } = segments[segments.len() - 1];
        let log_bytes = remaining.iter().map(|record| record.len() as u64).sum();
        let segment = Segment {
            epoch,
            last,
            end,
            to,
            log_bytes,
            messages: remaining.iter().map(Record::count).sum(),
            compaction,
            ..segments[0]
        };
        self.objects.insert(segment.name(cluster, partition), remaining);
        ArchiveDone::Compacted(vec![segment])
    }

    /// Uploads blocks of survivors as one segment.
    fn put_survivors(
        &mut self,
        (cluster, partition): (ClusterId, PartitionId),
        blocks: &[EntryIndex],
        bounds: Segment,
    ) -> ArchiveDone {
        let mut records: Vec<Record> = Vec::new();
        for &index in blocks {
            let block = self.entry_from(partition, index).expect("the block is on disk");
            let from = records.last().map_or(bounds.start, |last| last.header().offset.next());
            let all = (usize::MAX, usize::MAX);
            records.extend(read_survivors(partition, &block, from, all).expect("a valid block"));
        }
        let log_bytes = records.iter().map(|record| record.len() as u64).sum();
        let segment = Segment { log_bytes, messages: records.len() as u64, ..bounds };
        self.objects.insert(segment.name(cluster, partition), records);
        ArchiveDone::Put(Box::new(segment))
    }

    /// Copies inherited segments into the partition's own folder.
    fn copy(
        &mut self,
        (cluster, partition): (ClusterId, PartitionId),
        (epoch, number): (Epoch, u64),
        segments: &[(RemotePartition, Segment)],
    ) -> Result<ArchiveDone, String> {
        let mut copies = Vec::new();
        for (source, segment) in segments {
            let name = segment.name(source.cluster, source.partition);
            let Some(records) = self.objects.get(&name).cloned() else { break };
            let copy = segment.copy(epoch, number);
            self.objects.insert(copy.name(cluster, partition), records);
            copies.push(copy);
        }
        if copies.is_empty() {
            return Err("there is no such object".to_owned());
        }
        Ok(ArchiveDone::Copied(copies))
    }

    /// Reads from a segment, and returns the input that reports the result.
    pub(super) fn recall(
        &self,
        read: ReadId,
        (home, segment): (RemotePartition, Segment),
        wanted: RemoteRead,
    ) -> ShardInput {
        let name = segment.name(home.cluster, home.partition);
        let records = self.objects.get(&name).expect("segment exists");
        match wanted {
            RemoteRead::Messages { from, count_max, .. } => {
                let is_wanted = |record: &&Record| record.count_from(from) > 0;
                let found = records.iter().filter(is_wanted).take(count_max);
                ShardInput::ReadDone { read, result: Ok(found.cloned().collect()) }
            }
            RemoteRead::Since(time) => {
                let found = records.iter().find(|one| one.header().time >= time);
                let result = Ok(found.map(|one| one.header().offset));
                ShardInput::Sought { read, result }
            }
        }
    }

    /// Deletes the segments of earlier epochs that are not named.
    fn sweep(
        &mut self,
        (cluster, partition): (ClusterId, PartitionId),
        epoch: Epoch,
        referenced: &[Segment],
    ) -> ArchiveDone {
        let referenced: Vec<String> =
            referenced.iter().map(|one| one.name(cluster, partition)).collect();
        let prefix = Segment::prefix(cluster, partition);
        let is_orphan = |name: &String| {
            let is_older = Segment::epoch_of(name).is_some_and(|of| of < epoch);
            is_older && name.starts_with(&prefix)
        };
        self.objects.retain(|name, _| !is_orphan(name) || referenced.contains(name));
        ArchiveDone::Done
    }

    /// Deletes every object of a partition.
    fn abandon(&mut self, cluster: ClusterId, partition: PartitionId) -> ArchiveDone {
        let home = RemotePartition { cluster, partition };
        let log = Segment::prefix(cluster, partition);
        let states = Origin::prefix(home);
        self.objects.retain(|name, _| !name.starts_with(&log));
        self.remote_checkpoints.retain(|name, _| !name.starts_with(&states));
        ArchiveDone::Done
    }

    /// Performs one object store operation.
    pub(super) fn archive(
        &mut self,
        (cluster, partition): (ClusterId, PartitionId),
        (number, work): (u64, ArchiveWork),
    ) -> Result<ArchiveDone, String> {
        if self.store_is_down {
            return Err("it is away".to_owned());
        }
        match work {
            ArchiveWork::Put { first, .. }
                if self.log_starts.get(&partition).is_some_and(|cut| first < *cut) =>
            {
                let reason = "it is missing".to_owned();
                Ok(ArchiveDone::Unread(ReadFailure { partition, index: first, reason }))
            }
            ArchiveWork::Put { epoch, first, below, bytes_max } => {
                let segment = self.put((cluster, partition), epoch, (first, below), bytes_max);
                Ok(ArchiveDone::Put(Box::new(segment)))
            }
            ArchiveWork::Compact { segments, sources, .. }
                if sources.is_empty()
                    && !segments
                        .iter()
                        .all(|one| self.objects.contains_key(&one.name(cluster, partition))) =>
            {
                self.failed_compactions += 1;
                Err("there is no such object".to_owned())
            }
            ArchiveWork::Compact {
                epoch,
                segments,
                sources,
                options,
                aborted,
                moves_horizon,
                ..
            } => {
                let id = CompactionId { number, moves_horizon };
                let rules = Compaction::new(options).without(&aborted);
                Ok(self.compact((cluster, partition), (epoch, id), &segments, &sources, rules))
            }
            ArchiveWork::Sweep { epoch, referenced } => {
                Ok(self.sweep((cluster, partition), epoch, &referenced))
            }
            ArchiveWork::Copy { epoch, segments } => {
                self.copy((cluster, partition), (epoch, number), &segments)
            }
            ArchiveWork::Abandon => Ok(self.abandon(cluster, partition)),
            ArchiveWork::Confirm { segments, .. } => {
                let exists =
                    |one: &Segment| self.objects.contains_key(&one.name(cluster, partition));
                let existing = segments.iter().take_while(|one| exists(one));
                let seen = existing.last().map(|last| ArchiveDone::Seen(last.last.next()));
                seen.ok_or_else(|| format!("{:?} is gone", segments[0]))
            }
            ArchiveWork::PutSurvivors { blocks, bounds, .. } => {
                let bounds = Segment { compaction: CompactionId::new(number), ..bounds };
                Ok(self.put_survivors((cluster, partition), &blocks, bounds))
            }
            ArchiveWork::Remove { segments } => {
                for segment in segments {
                    self.objects.remove(&segment.name(cluster, partition));
                }
                Ok(ArchiveDone::Done)
            }
            ArchiveWork::Keep { origin, state, .. } => {
                let prefix = Origin::prefix(origin.home);
                self.remote_checkpoints
                    .retain(|name, _| !name.starts_with(&prefix) || *name > origin.name());
                self.remote_checkpoints.insert(origin.name(), state);
                Ok(ArchiveDone::Done)
            }
            ArchiveWork::Restore { origin } => {
                let state = self.remote_checkpoints.get(&origin.name()).cloned();
                state.map(ArchiveDone::State).ok_or_else(|| "there is no such object".to_owned())
            }
        }
    }
}
