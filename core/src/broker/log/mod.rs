//! A partition's log on this node, and the state derived from its committed entries.
//!
//! An entry is appended (it has an index and an offset, in memory), persisted (synced to this
//! node's disk), committed (every ISR member has it), and then applied. Only committed entries
//! change the state. The ids and offsets of uncommitted entries are tracked separately, and rebuilt
//! from the log. The `replication` module decides what is committed.

mod backfill;
mod cache;
mod carried;
mod checkpoint;
mod compaction;
mod cursor;
mod dedup;
mod delta;
mod entry;
mod epoch_cache;
mod id_queue;
mod leases;
mod log;
mod manifest;
mod producers;
mod range_set;
mod recovery;
mod remote;
mod segment;
mod state;
mod time_index;
mod write_batch;

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::time::Duration;

use backfill::Filling;
pub(crate) use cache::{Evicted, Found, Memory};
pub use carried::{CARRIED_BYTES_MAX, CarriedMessage};
pub use checkpoint::Checkpoint;
pub use compaction::{Compaction, CompactionTerms};
pub use cursor::CURSOR_RUNS_MAX;
pub(crate) use cursor::Cursor;
pub(crate) use dedup::Window;
pub use dedup::{WINDOW_IDS_MAX, WINDOW_MILLIS_MAX};
pub(crate) use delta::{Step, What};
pub use entry::{
    Attempt, BadEntry, Body, Draft, Envelope, HEADER_BYTES, Header, Note, PAYLOAD_BYTES_MAX,
    RECORD_BYTES_MAX, Record, Submission, Terms, Timing, peek_offset,
};
pub use epoch_cache::EPOCHS_MAX;
pub(crate) use epoch_cache::{Common, common};
use id_queue::IdQueue;
pub use leases::{LeaseChange, LeaseState};
pub use manifest::Manifest;
pub use producers::PRODUCERS_MAX;
use producers::{Newest, Producers};
pub(crate) use range_set::Runs;
pub use recovery::Recovery;
pub use remote::{SEGMENTS_MAX, Seam};
pub use segment::Segment;
pub(crate) use state::State;
pub use state::{DELAYED_MAX, DUE_KEPT, RANKED_MAX};
pub use time_index::BLOCKS_MAX;
pub(crate) use time_index::Blocks;
pub use write_batch::Store;

use bytes::BytesMut;

use crate::cluster::metadata::Partition;
use crate::digest::Digest;
use crate::error::Unreadable;
use crate::ids::{EntryIndex, Epoch, IdHash, Offset, PartitionId, Sequence};
use crate::time::WallTime;
use crate::zoo::{Bug, planted};

/// This node's role for a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Not the leader: no view has named it, or another node's epoch has begun.
    Idle,
    /// The leader in `epoch`. It serves once the entry `start` is committed.
    Leading { epoch: Epoch, start: EntryIndex },
}

/// The result of a duplicate check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// Committed at this offset.
    Committed(Offset),
    /// Appended at this offset, but not committed yet.
    UnderWay(Offset),
    /// Never seen, or no longer in the dedup window.
    New,
}

/// One partition's log and state.
///
/// Invariants, checked by [`Replica::check`]: (1) `commit` ≤ `persisted` ≤ the last entry; (2) the
/// state is applied up to `commit`; (3) `uncommitted` holds exactly the entries above `commit`; (4)
/// `uncommitted_ids` holds exactly their ids; (5) a backfill ends at the installed snapshot.
#[derive(Debug)]
pub struct Replica {
    pub(crate) id: PartitionId,
    pub(crate) role: Role,
    pub(crate) state: State,
    pub(crate) memory: Memory,
    pub(crate) damaged: Option<Unreadable>,
    /// Corruption found while leading. The leader continues, since there may be no successor, and
    /// the replica is marked corrupt when it steps down.
    found_damaged: Option<Unreadable>,
    /// The last entry that is durable on this node.
    persisted: EntryIndex,
    /// The next entry's index, offset and minimum time.
    next: (EntryIndex, Offset, WallTime),
    last_epoch: Epoch,
    steps: VecDeque<Step>,
    overlay: IdQueue<Offset, OVERLAY_ROOM_KEPT>,
    /// Producer sequence numbers of the uncommitted messages.
    numbered: Producers,
    checkpointed: Checkpointed,
    /// Entries below this index were deleted from disk.
    pub(crate) cut: EntryIndex,
    /// The first entry that a catching-up follower needs. The log is kept from here on.
    wanted: Option<EntryIndex>,
    /// Set while the entries below an installed snapshot are being backfilled.
    filling: Option<Filling>,
}

/// Tracks when the next checkpoint is due.
#[derive(Clone, Copy, Debug, Default)]
struct Checkpointed {
    at: EntryIndex,
    bytes_since: usize,
    /// The size of the last checkpoint that this process wrote.
    state_bytes: usize,
    /// Whether the next write must include a checkpoint.
    due: bool,
}

/// Capacity that `uncommitted_ids` keeps when it shrinks.
const OVERLAY_ROOM_KEPT: usize = 2_048;
/// Bytes of entries after which a checkpoint is due.
const CHECKPOINT_BYTES: usize = 16 << 20;
/// A state above this size is checkpointed only after about its own size in entries.
const SMALL_STATE_BYTES: usize = 64 << 10;
/// State size above which a partition rejects publishes. It leaves room for acknowledging the
/// existing backlog within the limit for storing and sending a state.
const STATE_BYTES_FULL: usize = crate::wire::STATE_BYTES_MAX / 4;

impl Replica {
    /// Creates a replica with an empty log.
    pub(crate) fn empty(id: PartitionId) -> Self {
        Self::recovered(id, State::default(), Vec::new(), None, None)
    }

    /// Creates a replica from a state and the uncommitted entries that follow it.
    fn recovered(
        id: PartitionId,
        state: State,
        steps: Vec<Step>,
        damaged: Option<Unreadable>,
        filling: Option<Filling>,
    ) -> Self {
        let mut next = (state.applied.next(), state.end, state.time);
        let mut last_epoch = state.epoch;
        let (mut overlay, mut numbered) = (IdQueue::default(), Producers::default());
        for step in &steps {
            next = (step.index.next(), step.offset, step.time);
            last_epoch = step.epoch;
            if let What::Message(id, _, sequence) = &step.what {
                if let Some(known) = overlay.push(*id, step.offset) {
                    *known = step.offset;
                }
                sequence.iter().for_each(|sequence| numbered.insert(sequence, step.offset));
                next.1 = step.offset.next();
            }
        }
        let last = EntryIndex(next.0.0 - 1);
        let checkpointed = Checkpointed { at: state.applied, ..Checkpointed::default() };
        let (role, memory, steps) = (Role::Idle, Memory::default(), steps.into());
        Self {
            id,
            role,
            state,
            memory,
            damaged,
            found_damaged: None,
            persisted: last,
            next,
            last_epoch,
            steps,
            overlay,
            numbered,
            checkpointed,
            cut: EntryIndex(0),
            wanted: None,
            filling,
        }
    }

    /// The partition's id.
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// The corruption in the log, if any. A corrupt replica neither leads nor serves.
    #[must_use]
    pub fn damaged(&self) -> Option<&Unreadable> {
        self.damaged.as_ref()
    }

    /// A known unreadable entry, including one found while this replica still leads.
    #[must_use]
    pub(crate) fn damage(&self) -> Option<&Unreadable> {
        self.damaged.as_ref().or(self.found_damaged.as_ref())
    }

    /// Records corruption found while leading.
    pub(crate) fn finds_damage(&mut self, damage: Unreadable) {
        self.found_damaged.get_or_insert(damage);
    }

    /// The last entry of the log, committed or not.
    #[must_use]
    pub fn last(&self) -> EntryIndex {
        EntryIndex(self.next.0.0 - 1)
    }

    /// The time of the last entry.
    #[must_use]
    pub fn time(&self) -> WallTime {
        self.next.2
    }

    /// The last entry that this replica knows to be committed.
    #[must_use]
    pub fn commit(&self) -> EntryIndex {
        self.state.applied
    }

    /// The offset of the next message to be appended.
    pub(crate) fn log_end(&self) -> Offset {
        self.next.1
    }

    /// Whether this replica leads and its `Start` entry is committed, so it may serve requests.
    pub(crate) fn serving(&self) -> bool {
        matches!(self.role, Role::Leading { start, .. } if start <= self.commit())
    }

    /// Whether this replica leads, so it may append entries.
    pub(crate) fn leading(&self) -> bool {
        matches!(self.role, Role::Leading { .. })
    }

    /// The leader's epoch, or that of the last applied entry if this replica does not lead.
    pub(crate) fn epoch(&self) -> Epoch {
        match self.role {
            Role::Idle => self.state.epoch,
            Role::Leading { epoch, .. } => epoch,
        }
    }

    /// Becomes the leader and appends the `Start` entry.
    pub(crate) fn lead(&mut self, partition: &Partition, note: Note, now: WallTime) -> Record {
        assert!(self.damaged.is_none(), "a corrupt replica cannot lead: {:?}", self.damaged);
        assert!(
            partition.epoch > self.last_epoch || planted(Bug::EpochResumed),
            "epoch {} of partition {} is not above its last entry's epoch {}",
            partition.epoch,
            self.id,
            self.last_epoch,
        );
        self.role = Role::Leading { epoch: partition.epoch, start: self.next.0 };
        self.append_note(note, now)
    }

    /// Looks up a message id in the dedup window and the uncommitted entries.
    pub(crate) fn find(&self, id: IdHash) -> Known {
        if let Some(offset) = self.state.window.find(id) {
            return Known::Committed(offset);
        }
        self.overlay.find(id).map_or(Known::New, |&offset| Known::UnderWay(offset))
    }

    /// Whether a message with this id would be a duplicate.
    #[must_use]
    pub fn remembers(&self, id: IdHash) -> bool {
        self.find(id) != Known::New
    }

    /// Looks up a sequence number: the producer's latest is a duplicate, and a higher one is new.
    ///
    /// # Errors
    ///
    /// Returns the producer's latest number if this one is lower. It is then unknown whether the
    /// message was stored or skipped.
    pub(crate) fn find_numbered(&self, sequence: &Sequence) -> Result<Known, u64> {
        let Sequence { producer, number } = sequence;
        let known = |newest: Newest, known: fn(Offset) -> Known| match newest.number.cmp(number) {
            Ordering::Less => Ok(Known::New),
            Ordering::Equal => Ok(known(newest.offset)),
            Ordering::Greater => Err(newest.number),
        };
        if let Some(newest) = self.numbered.find(producer) {
            return known(newest, Known::UnderWay);
        }
        let newest = self.state.producers.find(producer);
        newest.map_or(Ok(Known::New), |newest| known(newest, Known::Committed))
    }

    /// Appends a message in memory; it is not durable yet. `id` is the hash of its id, and `buffer`
    /// is shared by the entries that are appended together.
    ///
    /// # Panics
    ///
    /// Panics if this replica is not the leader.
    pub fn append_message(
        &mut self,
        draft: Draft,
        id: IdHash,
        terms: &Terms,
        topic_ttl: Option<Duration>,
        now: WallTime,
        room: &mut BytesMut,
    ) -> Record {
        if planted(Bug::OffsetsByCommit) {
            self.next.1 = self.state.end;
        }
        let offset = self.log_end();
        // Delays and TTLs do not wait for a time that a wrong clock left in the log (rule T6).
        let is_ahead = crate::cluster::time::is_far_ahead(self.next.2, now);
        let timing =
            Timing::of(terms, topic_ttl, if is_ahead { now } else { self.next.2.max(now) });
        let sequence = draft.envelope.sequence.clone();
        sequence.iter().for_each(|sequence| self.numbered.insert(sequence, offset));
        let what = What::Message(id, timing, sequence);
        let record = self.append(&Body::Message(draft), what, now, room);
        self.next.1 = offset.next();
        self.overlay.push(id, offset);
        record
    }

    /// Appends a control record in memory; it is not durable yet.
    ///
    /// # Panics
    ///
    /// Panics if this replica is not the leader.
    pub fn append_note(&mut self, note: Note, now: WallTime) -> Record {
        let what = What::Note(note.clone());
        self.append(&Body::Note(note), what, now, &mut BytesMut::new())
    }

    fn append(&mut self, body: &Body, what: What, now: WallTime, room: &mut BytesMut) -> Record {
        let Role::Leading { epoch, .. } = self.role else {
            panic!("only the leader may append to partition {}", self.id);
        };
        let (index, offset, least) = self.next;
        let time = least.max(now);
        let (is_message, timing) = match what {
            What::Message(_, timing, _) => (true, timing),
            What::Note(_) => (false, Timing::default()),
        };
        let header = Header { epoch, index, offset, time, is_message, timing };
        let record = Record::seal_in(room, self.id, header, body);
        self.next = (index.next(), offset, time);
        self.last_epoch = epoch;
        self.checkpointed.bytes_since += record.len();
        self.steps.push_back(Step::of(&record, what));
        self.memory.push(record.clone());
        record
    }

    /// Records that the log is durable on this node up to `index`.
    pub(crate) fn persist(&mut self, index: EntryIndex) {
        assert!(index <= self.last(), "persisted index {index} is beyond the last entry {}", self.last());
        assert!(index >= self.persisted, "persisted index {index} is below the previous one, {}", self.persisted);
        self.persisted = index;
    }

    /// Applies and returns the next entry, if it is at or below `commit`.
    pub(crate) fn advance_to(&mut self, commit: EntryIndex) -> Option<Step> {
        let step = self.steps.pop_front_if(|step| step.index <= commit)?;
        self.state.apply(&step);
        match &step.what {
            What::Message(id, _, sequence) => {
                let known = self.overlay.pop_if(*id);
                sequence.iter().for_each(|one| self.numbered.remove(one, step.offset));
                if known.is_some_and(|last| last != step.offset) {
                    // The id was reused after it left the dedup window, and is still uncommitted.
                    self.note_ways();
                }
            }
            What::Note(note) if *note == Note::NO_OP => {}
            // Checkpoint soon, so that the removed entries can be deleted from disk.
            What::Note(Note::Trim { .. } | Note::TrimCarrying { .. } | Note::Released { .. }) => {
                self.checkpointed.due = true;
            }
            What::Note(_) => {}
        }
        self.outlive();
        if self.owes_cut() && !self.is_held() && self.wanted.is_none() {
            // The dedup window no longer needs the removed entries.
            self.checkpointed.due = true;
        }
        Some(step)
    }

    /// Returns a checkpoint to write with the next entries, if one is due.
    fn checkpoint(&mut self, entries_max: u64) -> Option<Checkpoint> {
        let Checkpointed { at, bytes_since, state_bytes, due } = self.checkpointed;
        let entries = self.commit().0 - at.0;
        let enough = entries >= entries_max || bytes_since >= CHECKPOINT_BYTES;
        let enough = enough && bytes_since + SMALL_STATE_BYTES >= state_bytes;
        if self.is_partial() || !due && (entries == 0 || !enough) {
            return None;
        }
        let checkpoint = self.state.checkpoint(self.id);
        let (at, state_bytes) = (self.commit(), checkpoint.bytes.len());
        self.checkpointed = Checkpointed { at, state_bytes, ..Checkpointed::default() };
        Some(checkpoint)
    }

    /// The size of the last checkpoint.
    pub(crate) fn state_bytes(&self) -> usize {
        self.checkpointed.state_bytes
    }

    /// Whether the state is too large to accept more messages.
    pub(crate) fn is_state_full(&self) -> bool {
        self.state_bytes() > STATE_BYTES_FULL && self.state.bytes_estimate() > STATE_BYTES_FULL
    }

    /// Builds a write batch of these entries, with a checkpoint if one is due.
    pub(crate) fn write(&mut self, records: Vec<Record>, checkpoint_entries: u64) -> Store {
        let checkpoint = self.checkpoint(checkpoint_entries);
        let cut = checkpoint.as_ref().and_then(|checkpoint| self.cut_at(checkpoint));
        Store { records, checkpoint, cut, ..Store::of(self.id) }
    }

    /// Advances the index below which `checkpoint` lets entries be deleted; `None` if unchanged.
    fn cut_at(&mut self, checkpoint: &Checkpoint) -> Option<EntryIndex> {
        let cut = self.first().min(checkpoint.from);
        let cut = self.wanted.map_or(cut, |wanted| cut.min(wanted));
        if cut <= self.cut.max(EntryIndex(1)) {
            return None;
        }
        self.cut = cut;
        Some(cut)
    }

    /// Keeps the log from this entry on for a catching-up follower; `None` releases it.
    pub(crate) fn want(&mut self, wanted: Option<EntryIndex>) {
        self.wanted = wanted;
    }

    /// Whether trimmed or evicted entries still take up disk space.
    pub(crate) fn owes_cut(&self) -> bool {
        self.first() > self.cut.max(EntryIndex(1))
    }

    /// Whether recovery still needs trimmed or evicted entries to rebuild the dedup window.
    pub(crate) fn is_held(&self) -> bool {
        self.state.window.first().is_some_and(|first| first < self.first())
    }

    /// Requests a checkpoint with the next write. Returns whether one was already requested.
    pub(crate) fn store_soon(&mut self) -> bool {
        std::mem::replace(&mut self.checkpointed.due, true)
    }

    /// Whether a checkpoint is requested and can be written.
    pub(crate) fn store_due(&self) -> bool {
        self.checkpointed.due && !self.is_partial()
    }

    /// Classifies an entry that is not on disk: it is corruption unless the entry was removed.
    pub(crate) fn missing(&self, index: EntryIndex) -> Option<Unreadable> {
        let is_kept = (self.begins()..=self.persisted).contains(&index);
        (is_kept && !self.takes_itself_for_whole()).then(|| Unreadable {
            partition: self.id,
            index,
            reason: "the entry is missing".to_owned(),
        })
    }

    /// Whether a backfilling replica treats its missing entries as removed (a planted bug).
    pub(crate) fn takes_itself_for_whole(&self) -> bool {
        self.is_filling() && planted(Bug::TailMayLead)
    }

    /// The first entry that is retained on disk.
    pub(crate) fn first(&self) -> EntryIndex {
        self.state.first_kept().unwrap_or(EntryIndex(1))
    }

    /// The next entry to upload to the object store.
    pub(crate) fn next_archived(&self) -> EntryIndex {
        self.state.archive.next(self.state.blocks.first().unwrap_or(EntryIndex(1)))
    }

    /// Approximate bytes of entries retained on disk.
    pub(crate) fn kept_bytes(&self) -> u64 {
        self.state.blocks.bytes_from(self.first())
    }

    /// Whether no retained entry is older than `at`.
    pub(crate) fn begins_at_or_after(&self, at: WallTime) -> bool {
        self.state.blocks.begins().is_none_or(|begins| at <= begins)
    }

    /// Reads committed messages from `from` on, if they are in memory.
    pub(crate) fn read(&self, from: Offset, count_max: usize, bytes_max: usize) -> Found {
        if from >= self.state.end {
            return Found::Here(Vec::new());
        }
        if self.state.carried.contains(from) {
            return Found::Here(self.state.carried.read(self.id, from, count_max, bytes_max));
        }
        self.memory.read(from, self.commit(), count_max, bytes_max)
    }

    /// A hash of the state, equal on all replicas with the same commit index.
    #[must_use]
    pub fn state_digest(&self) -> u64 {
        use std::hash::Hasher;
        let mut hash = Digest::default();
        self.state.digest(&mut hash);
        hash.finish()
    }

    pub(crate) fn digest(&self, hash: &mut Digest) {
        use std::hash::Hash;
        (self.id, self.persisted, self.next, self.last_epoch, self.steps.len()).hash(hash);
        self.state.digest(hash);
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if let Some(filling) = &self.filling {
            filling.check().map_err(|what| format!("(5) {what}"))?;
        }
        if self.commit() > self.persisted {
            return Err(format!("commit {} above persisted {}", self.commit(), self.persisted));
        }
        let above = self.last().0 - self.commit().0;
        if self.steps.len() as u64 != above {
            return Err(format!("{} deltas for {above} uncommitted entries", self.steps.len()));
        }
        if self.steps.front().is_some_and(|step| step.index != self.commit().next()) {
            return Err(format!("uncommitted entries do not follow commit {}", self.commit()));
        }
        self.overlay.check()?;
        self.state.window.check()?;
        self.state.producers.check()?;
        self.state.blocks.check()?;
        self.state.check_carried()?;
        self.state.cursors.values().try_for_each(Cursor::check)
    }
}
