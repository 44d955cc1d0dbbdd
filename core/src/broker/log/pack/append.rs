//! Collects the messages that a leader accepts, and appends them as one entry.
//!
//! Messages are stored in packs. A lone message takes the short form, an entry with only its own
//! frame, unless it is compressed or its id belongs to a lane.

use super::build::{Staged, needs_level_11, seal_messages};
use super::{PACK_BYTES_MAX, Pack};
use crate::broker::log::addressed::recipient_in;
use crate::broker::log::{
    BatchPosition, Message, Record, Replica, StateDelta, Timing, WriterBatch, WriterSequence,
};
use crate::cluster::metadata::{Partition, View};
use crate::ids::{MessageId, Offset};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::records::Compression;
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The size from which messages are worth compressing.
const COMPRESSED_BYTES_MIN: Limit<usize> = Limit::new(512, "compressed-pack-bytes", &[1, 100]);
/// The size at which a run of independent messages ends. A reader of one message reads its whole
/// pack, and damage that no replica can repair costs all of it.
const RUN_BYTES_MAX: Limit<usize> = Limit::new(64 << 10, "pack-run-bytes", &[500, 2_000]);

/// The form in which a leader stores a topic's messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Packing {
    compression: Compression,
    /// Whether every node reads the packs of feature level 11.
    pub(crate) has_level_11: bool,
}

/// Adjacent messages that have their offsets but no entry yet. Nothing else may be appended before
/// them.
#[derive(Debug, Default)]
pub(crate) struct Run {
    messages: Vec<Staged>,
    bytes: usize,
    /// Whether the run has the copy of a dead letter for one consumer. The state tracks such copies
    /// by entry, so no other message may join it.
    is_addressed: bool,
}

impl Packing {
    pub(crate) fn of(view: &View, partition: &Partition) -> Self {
        Self::with_default(view, partition, Compression::None)
    }

    /// The packing of a mirror's copies. Their source may have been compressed by its producer.
    pub(crate) fn of_copies(view: &View, partition: &Partition) -> Self {
        Self::with_default(view, partition, Compression::Zstd)
    }

    fn with_default(view: &View, partition: &Partition, default: Compression) -> Self {
        // Compaction soon expands the rows of internal topics again.
        let compression = match partition.topic.is_internal() {
            true => Compression::None,
            false => view.settings.compression(&partition.topic).unwrap_or(default),
        };
        Self { compression, has_level_11: view.level >= SAFE_DEFAULTS_LEVEL }
    }

    fn compression_of(self, run: &Run) -> Compression {
        let sizes = COMPRESSED_BYTES_MIN.get()..=PACK_BYTES_MAX * 3 / 4;
        let is_worthwhile = sizes.contains(&run.bytes) && !run.is_addressed;
        if is_worthwhile { self.compression } else { Compression::None }
    }
}

impl Run {
    /// Whether the run must be appended before this independent message is staged. Messages with
    /// another delay or priority are read at other times, so they are better apart.
    pub(crate) fn ends_before(&self, next: &Staged) -> bool {
        self.messages.last().is_some_and(|last| {
            last.timing != next.timing
                || self.bytes + next.message.estimated_size() > RUN_BYTES_MAX.get()
                || self.is_addressed
                || recipient_in(&next.message).is_some()
        })
    }
}

impl Replica {
    /// Gives a message the next offset, so that duplicate checks find it, and adds it to a run.
    pub(crate) fn stage(&mut self, run: &mut Run, staged: Staged) {
        if is_planted("offsets-by-commit") && run.messages.is_empty() {
            self.next.offset = self.state.end;
        }
        let offset = self.log_end();
        if let Some(id) = staged.id {
            self.track_id(id, staged.message.sequence.as_ref(), offset);
        }
        self.next.offset = offset.next();
        run.is_addressed = run.messages.is_empty() && recipient_in(&staged.message).is_some();
        run.bytes += staged.message.estimated_size();
        run.messages.push(staged);
    }

    /// Appends a run in memory, adds its entries to `records`, and empties it. The caller must
    /// write them together (rule A1).
    pub(crate) fn append_run(
        &mut self,
        run: &mut Run,
        writer: Option<WriterSequence>,
        packing: Packing,
        now: WallTime,
        records: &mut Vec<Record>,
    ) {
        let Some(first) = run.messages.first() else { return };
        let compression = packing.compression_of(run);
        let is_short =
            run.messages.len() == 1 && first.lane.is_none() && compression == Compression::None;
        let is_level_11 = needs_level_11(&run.messages, run.bytes);
        let batch = self.unstage(run, writer);
        if is_short || is_level_11 && !packing.has_level_11 {
            self.append_entries(&run.messages, batch, now, records);
        } else {
            let header = self.next_header(Some(first.timing), now);
            let (record, frame) =
                seal_messages(self.id, header, &run.messages, batch, compression, is_level_11);
            self.push_entry(&record, StateDelta::of_pack(&record, frame));
            records.push(record);
        }
        run.messages.clear();
        run.bytes = 0;
    }

    /// Appends an atomic batch in memory, with an entry for each message, as a leader does at
    /// feature level 10 if no pack can hold it. The caller must write them together (rule A1).
    ///
    /// # Panics
    ///
    /// Panics if this replica is not the leader.
    pub fn append_unpacked(
        &mut self,
        messages: Vec<Message>,
        writer: Option<WriterSequence>,
        now: WallTime,
    ) -> Vec<Record> {
        let mut run = Run::default();
        for message in messages {
            let id = message.id.as_ref().map(MessageId::hash);
            self.stage(&mut run, Staged { message, id, timing: Timing::default(), lane: None });
        }
        let batch = self.unstage(&run, writer);
        let mut records = Vec::new();
        self.append_entries(&run.messages, batch, now, &mut records);
        records
    }

    /// Appends a pack that is already encoded, in memory.
    pub(crate) fn append_pack(
        &mut self,
        mut pack: Pack,
        writer: Option<WriterSequence>,
        timing: Timing,
        now: WallTime,
    ) -> Record {
        let count = pack.count;
        pack.frame.writer = writer.map(|writer| Box::new(WriterBatch { writer, count }));
        let record = pack.seal(self.id, self.next_header(Some(timing), now));
        let delta = StateDelta::of_pack(&record, pack.frame);
        self.track_uncommitted(&delta);
        self.push_entry(&record, delta);
        record
    }

    /// Returns the offsets that `stage` has taken, because appending the entries takes them again.
    /// Records and returns the writer's batch.
    fn unstage(&mut self, run: &Run, writer: Option<WriterSequence>) -> Option<Box<WriterBatch>> {
        let end = self.next.offset;
        let count = run.messages.len() as u32;
        self.next.offset = Offset(end.0 - u64::from(count));
        let batch = Box::new(WriterBatch { writer: writer?, count });
        self.track_writer(&batch, Offset(end.0 - 1));
        Some(batch)
    }

    /// Appends an entry for each message.
    fn append_entries(
        &mut self,
        messages: &[Staged],
        mut batch: Option<Box<WriterBatch>>,
        now: WallTime,
        records: &mut Vec<Record>,
    ) {
        for (at, Staged { message, id, timing, lane }) in messages.iter().enumerate() {
            assert!(lane.is_none(), "only a pack can name the lane of an id");
            let is_last = at + 1 == messages.len();
            let ended = batch.take_if(|_| is_last);
            // Published messages do not depend on each other.
            let position = match is_last || message.is_published {
                true => BatchPosition::Last(ended.clone()),
                false => BatchPosition::Continued,
            };
            let header = self.next_header(Some(*timing), now);
            let record = Record::seal_message(self.id, header, message, &position);
            self.push_entry(&record, StateDelta::of_message(&record, message, *id, ended));
            records.push(record);
        }
    }
}
