//! Tiered storage: the leader uploads committed entries to the object store as segments, and
//! records each segment in the log. Later it verifies that they still exist and lets replicas evict
//! them.
//!
//! An object is live once a log entry references it, and an entry references only objects of its
//! own leader epoch. So once its first entry is committed, a leader may delete the unreferenced
//! objects of earlier epochs: no later entry can reference them.
//!
//! The leader also uploads the partition's state whenever the set of segments changes, and before
//! it deletes any. The partition is restored from that state if everything else is lost.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Partition;
use crate::broker::context::Desk;
use crate::broker::event::{ArchiveDone, ArchiveWork, ShardEffect};
use crate::broker::log::{CompactionTerms, Note, Step, What};
use crate::broker::options::ArchiveOptions;
use crate::broker::replication::is_to_restore;
use crate::broker::status::{ArchiveStatus, Held};
use crate::cluster::origin::{Home, Origin, StoreMark};
use crate::cluster::topic::Tier;
use crate::ids::{ClusterId, DiskId, EntryIndex};
use crate::state_machine::DiskSpace;
use crate::time::{Time, WallTime};
use crate::zoo::{Bug, planted};

/// The interval at which blocked work is checked again, and the first backoff after a failure.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
const FAILED_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The maximum partial segments that a shard uploads per `segment_age`. If more partitions have
/// one, they take turns and each waits longer.
const SMALL_MAX: u32 = 60;
/// Longer than `BACKOFF_MAX`: an object may be lost or corrupt for good, and each attempt reads the
/// other objects again.
const COMPACTION_PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// A missing node marker is not reported up to this backoff: the node may have just started.
const UNSEEN_PAUSE: Duration = Duration::from_secs(8);
/// The maximum state uploads in flight per shard.
const KEEPS_MAX: usize = 8;
/// The local retention of archived entries of a topic that is pinned to memory or disk.
const FOR_EVER: Duration = Duration::from_secs(1_000 * 365 * 86_400);

const CROWDED: &str = "the partition has the maximum number of segments in the object store; reduce its retention or raise --segment-size";

/// An object store operation in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnderWay {
    Put,
    Sweep,
    Keep(Kept),
    Restore(Origin),
    /// Verifies segments before local eviction, in the store with this marker.
    Confirm(Option<StoreMark>),
    /// Compacts by key, or merges small segments.
    Compact {
        by_key: bool,
    },
    /// Deletes the output of a compaction by key that was disabled while it ran.
    Discard,
    /// Deletes the segments that were retired up to this time.
    Remove(WallTime),
}

/// A copy of the partition's state in the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kept {
    /// The version of the segment list in that state.
    version: u64,
    origin: Origin,
    store: Option<StoreMark>,
}

/// The archive's version, the local log start, and whether compaction by key is enabled.
type Looked = (u64, EntryIndex, bool);

/// Exponential backoff for a failed operation, starting at `POLL_INTERVAL`.
#[derive(Debug, Default)]
struct Trial {
    not_before: Time,
    pause: Duration,
    /// The error of the last attempt.
    problem: Option<String>,
}

impl Trial {
    fn ended(&mut self, result: Result<(), String>, now: Time, pause_max: Duration) {
        let longer = (2 * self.pause).max(LOOK_PAUSE).min(pause_max);
        self.pause = if result.is_ok() { Duration::ZERO } else { longer };
        (self.not_before, self.problem) = (now + self.pause, result.err());
    }
}

/// The leader's archiving progress and schedule.
#[derive(Debug, Default)]
pub(super) struct Archiving {
    /// The operation in flight, with its id.
    under_way: Option<(u64, UnderWay)>,
    /// The time of the first committed message that is not archived.
    waiting_since: Option<WallTime>,
    /// The last control record about the archive, committed or not.
    noted: EntryIndex,
    /// Whether the unreferenced objects of earlier leader epochs have been deleted.
    is_swept: bool,
    /// The inputs for which the last check found nothing to compact.
    compacted: Option<Looked>,
    /// The state last uploaded in this leader epoch.
    kept: Option<Kept>,
    /// The reserved upload slots for a partial segment: normal and urgent.
    turns: [Option<Time>; 2],
    /// Held during a state upload, to count towards `STATE_UPLOADS_MAX`.
    keeping: Option<Arc<()>>,
    look_at: Option<Time>,
    /// Separate backoffs for compaction, verification and all other operations, so that failures of
    /// one kind do not hold up the others.
    compactions: Trial,
    releases: Trial,
    others: Trial,
}

impl Archiving {
    pub(super) fn wakeup(&self) -> Option<Time> {
        self.look_at
    }

    pub(super) fn committed(&mut self, step: &Step) {
        if matches!(step.what, What::Message(..)) {
            self.waiting_since.get_or_insert(step.time);
        }
    }
}

fn plus(time: WallTime, span: Duration) -> WallTime {
    WallTime(time.0.saturating_add(span.as_millis() as u64))
}

fn minus(time: WallTime, span: Duration) -> WallTime {
    WallTime(time.0.saturating_sub(span.as_millis() as u64))
}

impl Partition {
    /// Finds the oldest unarchived message, when a leader starts serving or a segment is recorded.
    pub(super) fn count_unarchived(&mut self) {
        let state = &self.replica.state;
        let next = self.replica.next_archived();
        let is_behind = state.archive.end().max(state.start) < state.end;
        self.archiving.waiting_since = state.blocks.time_at(next).filter(|_| is_behind);
    }

    /// Whether the disk of any replica is full. The metadata reports this for followers, which can
    /// free space only when all replicas evict.
    fn needs_room(&self, desk: &Desk<'_>) -> bool {
        let is_full = |disk: &DiskId| desk.bench.view.is_full(*disk);
        desk.bench.disk == DiskSpace::Full
            || !planted(Bug::FullFollowersForgotten) && self.view.replicas.iter().any(is_full)
    }

    /// The age at which a partial segment is uploaded, and whether the upload is urgent. It is
    /// urgent, and much sooner, when a disk needs space.
    fn patience(&self, options: &ArchiveOptions, desk: &Desk<'_>) -> (Duration, bool) {
        match self.needs_room(desk) {
            true => (options.segment_age / SMALL_MAX, true),
            false => (options.segment_age, false),
        }
    }

    /// The time for which archived entries stay on local disks.
    fn keeps(&self, options: ArchiveOptions, desk: &Desk<'_>) -> Duration {
        match self.view.config.pinned {
            _ if self.needs_room(desk) => Duration::ZERO,
            Some(Tier::Cloud) => Duration::ZERO,
            Some(Tier::Memory | Tier::Disk) => FOR_EVER,
            None => options.keep,
        }
    }

    /// The archived state to restore the partition from, if this node leads and has yet to load it.
    fn awaited(&self) -> Option<Origin> {
        let leads = self.view.led_by() == Some(self.replication.me().0);
        self.view.origin.filter(|_| leads && is_to_restore(&self.view, &self.replica))
    }

    /// Whether the uploaded state is missing or lists other segments than the current ones.
    fn owes_state(&self, desk: &Desk<'_>) -> bool {
        let version = self.replica.state.archive.version();
        let is_kept = self.archiving.kept.is_some_and(|kept| {
            let is_newest = kept.version == version || planted(Bug::StateKeptOnce);
            is_newest && kept.store == desk.bench.view.store
        });
        version > 0 && !is_kept
    }

    /// Schedules the next check for archive work. Cheap enough to call after every input.
    pub(in crate::broker) fn plan_archiving(&mut self, desk: &Desk<'_>) {
        self.archiving.look_at = None;
        if self.awaited().is_some() {
            let is_free = self.archiving.under_way.is_none();
            self.archiving.look_at = is_free.then_some(self.archiving.others.not_before);
            return;
        }
        let Some(options) = desk.bench.options.archive else { return };
        let Archiving { under_way, waiting_since, noted, turns, .. } = self.archiving;
        let not_before = self.archiving.others.not_before;
        if under_way.is_some() || !self.replica.serving() || self.replica.commit() < noted {
            return;
        }
        let archive = &self.replica.state.archive;
        let when = |at| desk.bench.clock.when(at);
        let put_at = waiting_since.map(|since| {
            let (age, is_urgent) = self.patience(&options, desk);
            when(plus(since, age)).max(turns[usize::from(is_urgent)].unwrap_or_default())
        });
        let released_at = archive.oldest_kept().map(|to| when(plus(to, self.keeps(options, desk))));
        if released_at.is_none_or(|at| at > desk.now.since_start) {
            self.archiving.releases.problem = None;
        }
        let released_at = released_at.map(|at| at.max(self.archiving.releases.not_before));
        let by_time = [
            put_at,
            released_at,
            archive.oldest_retired().map(|since| when(plus(since, options.linger))),
        ];
        let by_time = by_time.into_iter().flatten().min();
        let is_due = self.fills_a_segment(&options) || self.owes_state(desk);
        let compacts_at = self.owes_compaction().map(|_| self.archiving.compactions.not_before);
        if compacts_at.is_none() {
            self.archiving.compactions.problem = None;
        }
        let by_time = by_time.into_iter().chain(compacts_at).min();
        let look_at = if is_due { Some(not_before) } else { by_time };
        self.archiving.look_at = look_at.map(|at| at.max(not_before));
    }

    /// Whether the unarchived entries fill a segment. Control records alone never do, because each
    /// upload appends one.
    fn fills_a_segment(&self, options: &ArchiveOptions) -> bool {
        let waits = self.replica.state.archive.waiting_bytes() >= options.segment_bytes;
        waits && self.archiving.waiting_since.is_some()
    }

    /// Whether to upload a segment: it is full, or it is old and its upload slot has come.
    fn owes_segment(&mut self, options: &ArchiveOptions, desk: &mut Desk<'_>) -> bool {
        let (age, is_urgent) = self.patience(options, desk);
        let is_old =
            self.archiving.waiting_since.is_some_and(|since| plus(since, age) <= desk.cluster_time);
        if !is_old || self.fills_a_segment(options) {
            return self.fills_a_segment(options);
        }
        let now = desk.now.since_start;
        let turn = &mut self.archiving.turns[usize::from(is_urgent)];
        *turn.get_or_insert_with(|| desk.bench.turn(is_urgent, now, age / SMALL_MAX)) <= now
    }

    /// Starts the next archive operation that is due.
    pub(super) fn archive(&mut self, desk: &mut Desk<'_>) {
        let now = desk.now.since_start;
        let (options, cluster) = (desk.bench.options.archive, desk.bench.view.cluster);
        let Some(cluster) = cluster else { return };
        if self.archiving.look_at.is_none_or(|at| at > now) {
            return;
        }
        if let Some(origin) = self.awaited() {
            let work = ArchiveWork::Restore { origin };
            return self.begin_work(cluster, (UnderWay::Restore(origin), work), desk);
        }
        let Some(options) = options.filter(|_| self.replica.serving()) else { return };
        if let Some(release) = self.release(options, desk) {
            self.begin_work(cluster, release, desk);
        } else if self.owes_state(desk) && Arc::strong_count(&desk.bench.keeps) > KEEPS_MAX {
            self.archiving.others.not_before = now + LOOK_PAUSE;
        } else if let Some(next) = self.next_work(&options, cluster, desk) {
            self.archiving.keeping = self.owes_state(desk).then(|| desk.bench.keeps.clone());
            self.begin_work(cluster, next, desk);
        } else {
            if self.archiving.compactions.not_before <= now {
                self.archiving.compacted = self.owes_compaction().or(self.archiving.compacted);
            }
            self.archiving.others.not_before = now + LOOK_PAUSE;
        }
        self.plan_archiving(desk);
    }

    /// The operation that verifies the segments that are due for local eviction, if there are any.
    fn release(&self, options: ArchiveOptions, desk: &Desk<'_>) -> Option<(UnderWay, ArchiveWork)> {
        let until = minus(desk.cluster_time, self.keeps(options, desk));
        let may = self.archiving.releases.not_before <= desk.now.since_start;
        let segments = self.replica.state.archive.releasable(until);
        segments.first().filter(|_| may)?;
        let run = |disk: &DiskId| {
            let node = desk.bench.view.nodes.get(disk).filter(|node| node.down.is_none())?;
            Some((*disk, node.boot))
        };
        let runs = self.view.replicas.iter().filter_map(run).collect();
        let (epoch, begins) = (self.replica.epoch(), self.replica.begins());
        let work = ArchiveWork::Confirm { epoch, begins, segments, runs };
        Some((UnderWay::Confirm(desk.bench.view.store), work))
    }

    /// The compaction inputs, if they changed since the last check that found nothing to compact.
    fn owes_compaction(&self) -> Option<Looked> {
        let (archive, by_key) = (&self.replica.state.archive, self.view.config.compaction);
        let is = archive.seam().map(|seam| (archive.version(), seam.first, by_key));
        is.filter(|_| is != self.archiving.compacted)
    }

    /// The next compaction, if any. Tombstones are kept for `options.keep`, so that readers that
    /// are behind still see them.
    fn compaction(
        &self,
        options: &ArchiveOptions,
        now: WallTime,
    ) -> Option<(UnderWay, ArchiveWork)> {
        self.owes_compaction()?;
        let (archive, epoch) = (&self.replica.state.archive, self.replica.epoch());
        let by_key = self.view.config.compaction;
        let segments = archive.compactable(by_key, options.segment_bytes);
        let is_oldest = archive.begins_with(segments.first()?);
        let forgets = is_oldest.then(|| minus(now, options.keep));
        let terms = CompactionTerms { by_key, end: segments.last()?.end, now, forgets };
        // Do not produce more segments than the input has, even if they were written with a larger
        // segment size.
        let bytes: u64 = segments.iter().map(|one| one.log_bytes).sum();
        let bytes_max = options.segment_bytes.max(bytes / segments.len() as u64);
        let work = ArchiveWork::Compact { epoch, segments, terms, bytes_max };
        Some((UnderWay::Compact { by_key }, work))
    }

    fn begin_work(
        &mut self,
        cluster: ClusterId,
        (under_way, work): (UnderWay, ArchiveWork),
        desk: &mut Desk<'_>,
    ) {
        let (partition, number) = (self.view.id, desk.number_work());
        self.archiving.under_way = Some((number, under_way));
        self.archiving.look_at = None;
        desk.effects.push(ShardEffect::Archive { partition, number, cluster, work });
    }

    fn note_archive(&mut self, note: Note, desk: &mut Desk<'_>) {
        self.write_notes(vec![note], desk);
        self.archiving.noted = self.replica.last();
    }

    fn next_work(
        &mut self,
        options: &ArchiveOptions,
        cluster: ClusterId,
        desk: &mut Desk<'_>,
    ) -> Option<(UnderWay, ArchiveWork)> {
        let owes_segment = self.owes_segment(options, desk);
        let (archive, epoch) = (&self.replica.state.archive, self.replica.epoch());
        if self.owes_state(desk) {
            let home = Home { cluster, partition: self.view.id };
            let origin = Origin { home, epoch, index: self.replica.commit() };
            let state = self.replica.state.checkpoint(self.view.id).bytes;
            let store = desk.bench.view.store;
            let kept = Kept { version: archive.version(), origin, store };
            let before = self.archiving.kept.filter(|before| before.store == store);
            let before = before.map(|before| before.origin);
            return Some((UnderWay::Keep(kept), ArchiveWork::Keep { origin, state, before }));
        }
        if owes_segment && archive.takes_more() {
            if !self.archiving.is_swept {
                let all = !planted(Bug::SweepsWhatIsNamed);
                let named = if all { archive.named() } else { Vec::new() };
                return Some((UnderWay::Sweep, ArchiveWork::Sweep { epoch, named }));
            }
            let (first, below) = (self.replica.next_archived(), self.replica.commit().next());
            let older = archive.segments().next_back().filter(|_| planted(Bug::OlderEpochNamed));
            let epoch = older.map_or(epoch, |segment| segment.epoch);
            let put = ArchiveWork::Put { epoch, first, below, bytes_max: options.segment_bytes };
            return Some((UnderWay::Put, put));
        }
        if owes_segment {
            self.archiving.others.problem = Some(CROWDED.to_owned());
        }
        let until = minus(desk.cluster_time, options.linger);
        let segments = archive.retired(until);
        if !segments.is_empty() {
            return Some((UnderWay::Remove(until), ArchiveWork::Remove { segments }));
        }
        let may = self.archiving.compactions.not_before <= desk.now.since_start;
        may.then(|| self.compaction(options, desk.cluster_time)).flatten()
    }

    /// Handles the result of an object store operation. A failed one is retried after a backoff.
    pub(crate) fn archived(
        &mut self,
        number: u64,
        result: Result<ArchiveDone, String>,
        desk: &mut Desk<'_>,
    ) {
        let is_it = |(known, _): &mut (u64, UnderWay)| *known == number;
        // Ignore the result of an operation from an earlier leader epoch.
        let Some((_, under_way)) = self.archiving.under_way.take_if(is_it) else { return };
        self.archiving.keeping = None;
        let is_unseen = matches!(result, Ok(ArchiveDone::Unseen(_)));
        let result = result.and_then(|done| self.work_done(under_way, done, desk));
        let (trial, pause_max) = match under_way {
            UnderWay::Compact { .. } => (&mut self.archiving.compactions, COMPACTION_PAUSE_MAX),
            UnderWay::Confirm(_) => (&mut self.archiving.releases, FAILED_PAUSE_MAX),
            UnderWay::Put
            | UnderWay::Sweep
            | UnderWay::Keep(_)
            | UnderWay::Restore(_)
            | UnderWay::Discard
            | UnderWay::Remove(_) => (&mut self.archiving.others, FAILED_PAUSE_MAX),
        };
        trial.ended(result, desk.now.since_start, pause_max);
        if is_unseen && trial.pause <= UNSEEN_PAUSE {
            trial.problem = None;
        }
        self.plan_archiving(desk);
    }

    fn work_done(
        &mut self,
        work: UnderWay,
        done: ArchiveDone,
        desk: &mut Desk<'_>,
    ) -> Result<(), String> {
        match (work, done) {
            (UnderWay::Put, ArchiveDone::Put(segment)) => {
                // Keep a slot that is still in the future: a partition reserves at most one.
                for turn in &mut self.archiving.turns {
                    turn.take_if(|at| *at <= desk.now.since_start);
                }
                if planted(Bug::ReleasedWhenPut) {
                    self.replica.state.archive.begin_behind(&segment);
                }
                self.note_archive(Note::Archived { segment }, desk);
            }
            // An entry that was trimmed while the upload was queued is not corrupt.
            (UnderWay::Put, ArchiveDone::Unread(damage))
                if self.replica.missing(damage.index).is_none() => {}
            (UnderWay::Put | UnderWay::Confirm(_), ArchiveDone::Unread(damage)) => {
                let problem = damage.to_string();
                if self.replica.missing(damage.index).is_some() {
                    self.finds_damage(damage, desk);
                }
                return Err(problem);
            }
            (UnderWay::Compact { by_key }, ArchiveDone::Compacted(segments)) => {
                match desk.bench.view.cluster {
                    Some(cluster) if by_key && !self.view.config.compaction => {
                        let work = ArchiveWork::Remove { segments };
                        self.begin_work(cluster, (UnderWay::Discard, work), desk);
                    }
                    _ => self.note_archive(Note::Compacted { segments }, desk),
                }
            }
            (UnderWay::Discard, ArchiveDone::Done) => {}
            (UnderWay::Restore(origin), ArchiveDone::State(bytes)) => {
                return self.restore(&origin, &bytes, desk);
            }
            (UnderWay::Sweep, ArchiveDone::Done) => self.archiving.is_swept = true,
            (UnderWay::Keep(kept), ArchiveDone::Done) => self.archiving.kept = Some(kept),
            (UnderWay::Confirm(store), _) if store != desk.bench.view.store => {
                return Err("the cluster switched to another object store during verification".to_owned());
            }
            (UnderWay::Confirm(_), ArchiveDone::Unseen(disk)) => {
                let node = desk.bench.view.nodes.get(&disk);
                let name = node.map_or_else(|| disk.to_string(), |node| node.name.clone());
                return Err(format!(
                    "archived entries stay on disk because {name} does not archive here (it has a different object store, none, or no access)"
                ));
            }
            (UnderWay::Confirm(_), ArchiveDone::Compacted(segments))
                if !self.replica.state.archive.has_room_for(segments.len()) =>
            {
                return Err(CROWDED.to_owned());
            }
            // Missing segments were replaced. Verification starts again once that is committed.
            (UnderWay::Confirm(_), ArchiveDone::Compacted(segments)) => {
                self.note_archive(Note::Compacted { segments }, desk);
            }
            (UnderWay::Confirm(_), ArchiveDone::Seen(below)) => {
                self.note_archive(Note::Released { below }, desk);
            }
            (UnderWay::Remove(until), ArchiveDone::Done) => {
                self.note_archive(Note::Forgotten { until }, desk);
            }
            (work, done) => panic!("archive operation {work:?} returned the unexpected result {done:?}"),
        }
        Ok(())
    }

    /// Restores the partition from its archived state, and starts the leader epoch.
    fn restore(
        &mut self,
        origin: &Origin,
        state: &Bytes,
        desk: &mut Desk<'_>,
    ) -> Result<(), String> {
        // Another node may have led meanwhile and sent the state to this one.
        if self.awaited() != Some(*origin) {
            return Ok(());
        }
        let mut taken = Ok(());
        self.replicate(desk, |replication, scene| {
            taken = replication.restore(origin, state, scene);
        });
        taken.map_err(|error| format!("cannot restore from object {}: {error}", origin.name()))?;
        self.follow_view(self.replication.me(), desk);
        self.fix_cursors(desk);
        Ok(())
    }

    /// Implements [`Bug::SweepsBeforeStart`]: deletes unreferenced objects before the last entry of
    /// the previous leader epoch is committed.
    pub(super) fn sweep_early(&mut self, desk: &mut Desk<'_>) {
        let (epoch, named) = (self.replica.epoch(), self.replica.state.archive.named());
        if let Some(cluster) = desk.bench.view.cluster.filter(|_| self.replica.leading())
            && self.archiving.under_way.is_none()
            && desk.bench.options.archive.is_some()
            && !self.replica.serving()
        {
            let work = ArchiveWork::Sweep { epoch, named };
            self.begin_work(cluster, (UnderWay::Sweep, work), desk);
        }
    }

    /// Resets the state on loss of leadership. The next leader resumes from the log.
    pub(super) fn stop_archiving(&mut self) {
        self.archiving = Archiving::default();
    }

    /// Deletes the partition's objects after its topic was deleted.
    pub(super) fn abandon_archive(&mut self, desk: &mut Desk<'_>) {
        let partition = self.view.id;
        let has_some =
            self.replica.state.archive.version() > 0 || self.archiving.under_way.is_some();
        if let Some(cluster) = desk.bench.view.cluster
            && desk.bench.options.archive.is_some()
            && self.replica.serving()
            && has_some
            && !desk.bench.view.spares(partition)
        {
            let (number, work) = (desk.number_work(), ArchiveWork::Abandon);
            desk.effects.push(ShardEffect::Archive { partition, number, cluster, work });
        }
    }

    pub(super) fn archive_status(&self) -> ArchiveStatus {
        let Archiving { others, releases, compactions, .. } = &self.archiving;
        let problem = [others, releases, compactions].iter().find_map(|one| one.problem.clone());
        if !self.replica.serving() {
            return ArchiveStatus { problem, ..ArchiveStatus::default() };
        }
        let state = &self.replica.state;
        let held: Held = state.archive.held(state.start);
        let superseded = state.archive.superseded(state.start);
        ArchiveStatus { held, superseded, waiting_bytes: state.archive.waiting_bytes(), problem }
    }
}
