//! Decides which messages of a leader become a pack, and appends them.

use std::time::Duration;

use bytes::BytesMut;

use super::{PACK_BYTES_MAX, Pack};
use crate::broker::log::addressed::recipient_in;
use crate::broker::log::{
    BatchPosition, Body, DeltaKind, Draft, ExtendedMessage, PublishOptions, Record, Replica,
    StateDelta, Timing, WriterBatch,
};
use crate::cluster::metadata::{Partition, View};
use crate::ids::{IdHash, Offset, Priority};
use crate::records::Compression;
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The number of messages from which an uncompressed pack saves more than its expansion costs.
const MESSAGES_MIN: Limit<usize> = Limit::new(8, "pack-messages", &[1, 2]);
/// The size from which fewer messages are packed, to compress them.
const COMPRESSED_BYTES_MIN: Limit<usize> = Limit::new(512, "compressed-pack-bytes", &[1, 100]);
/// The size at which a run ends. A reader of one message reads its whole pack.
const RUN_BYTES_MAX: Limit<usize> = Limit::new(64 << 10, "pack-run-bytes", &[500, 2_000]);
/// The maximum size of a buffer shared by entries that are encoded together. The whole buffer stays
/// allocated while a reader or the cache holds one of them.
const SHARED_BUFFER_BYTES_MAX: usize = 16 << 10;

/// The compression of a topic's packs; `None` if its messages are not packed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Packing(Option<Compression>);

/// Adjacent published messages with equal timing, which have their offsets but no entry yet.
/// Nothing else may be appended before them.
#[derive(Debug, Default)]
pub(crate) struct Run {
    messages: Vec<(Body, Option<IdHash>)>,
    timing: Timing,
    bytes: usize,
}

impl Packing {
    pub(crate) fn of(view: &View, partition: &Partition) -> Self {
        // Compaction soon expands the rows of internal topics again.
        if partition.topic.is_internal() {
            return Self(None);
        }
        // Without a copy to repair it from, one bad bit costs the whole pack.
        let by_default = (partition.replicas.len() > 1).then_some(Compression::None);
        Self(view.settings.compression(&partition.topic).or(by_default))
    }

    /// The packing of a mirror's copies. Their source may have been compressed by its producer.
    pub(crate) fn of_copies(view: &View, partition: &Partition) -> Self {
        Self(Some(view.settings.compression(&partition.topic).unwrap_or(Compression::Zstd)))
    }

    pub(crate) fn is_on(self) -> bool {
        self.0.is_some()
    }

    /// The compression of a pack of these messages, if they are worth one.
    fn choose(self, count: usize, bytes: usize) -> Option<Compression> {
        self.0.filter(|compression| {
            let shrinks = *compression != Compression::None && bytes >= COMPRESSED_BYTES_MIN.get();
            (shrinks || MESSAGES_MIN.is_reached(count)) && bytes <= PACK_BYTES_MAX * 3 / 4
        })
    }

    /// Moves the messages of an atomic batch into a pack, if they are worth one.
    pub(crate) fn take(
        self,
        messages: &mut Vec<(ExtendedMessage, Option<IdHash>)>,
    ) -> Option<Pack> {
        let bytes = messages.iter().map(|(message, _)| message.bytes()).sum();
        let compression = self.choose(messages.len(), bytes)?;
        let body = |(message, id)| (Body::Extended(message, BatchPosition::Last(None)), id);
        Some(Pack::of_messages(&messages.drain(..).map(body).collect::<Vec<_>>(), compression))
    }
}

impl Run {
    /// Whether the run must be appended before a message of this timing and size is staged.
    pub(crate) fn ends_before(&self, timing: Timing, bytes: usize) -> bool {
        self.timing != timing || self.bytes + bytes > RUN_BYTES_MAX.get()
    }
}

impl Replica {
    /// Gives a message the next offset, so that duplicate checks find it, and adds it to a run.
    pub(crate) fn stage(&mut self, run: &mut Run, draft: Draft, id: IdHash, timing: Timing) {
        if is_planted("offsets-by-commit") && run.messages.is_empty() {
            self.next.offset = self.state.end;
        }
        let offset = self.log_end();
        if let Some(sequence) = &draft.envelope.sequence {
            self.uncommitted_sequences.insert(sequence, offset);
        }
        self.uncommitted_ids.push(id, offset);
        self.next.offset = offset.next();
        run.timing = timing;
        run.bytes += draft.estimated_size();
        run.messages.push((Body::Message(draft), Some(id)));
    }

    /// Appends a run in memory, as a pack or as an entry per message, and empties it.
    pub(crate) fn append_run(
        &mut self,
        run: &mut Run,
        packing: Packing,
        now: WallTime,
        records: &mut Vec<Record>,
    ) {
        let timing = run.timing;
        let count = run.messages.len();
        let mut bytes = std::mem::take(&mut run.bytes);
        let mut buffer = BytesMut::new();

        // `stage` has already taken these offsets, and appending the entries takes them again.
        self.next.offset = Offset(self.next.offset.0 - count as u64);
        if let Some(compression) = packing.choose(count, bytes)
            && is_plain(&run.messages, timing)
        {
            let pack = Pack::of_messages(&run.messages, compression);
            run.messages.clear();
            return records.push(self.push_pack(pack, timing, now));
        }
        for (body, id) in run.messages.drain(..) {
            let size = body.estimated_size();
            if buffer.capacity() < size {
                buffer = BytesMut::with_capacity(bytes.min(SHARED_BUFFER_BYTES_MAX));
            }
            bytes -= size;
            let Body::Message(draft) = &body else { unreachable!("only drafts are staged") };
            let kind = DeltaKind::Message(id, timing, draft.envelope.sequence.clone());
            records.push(self.append(&body, kind, now, &mut buffer));
        }
    }

    /// Appends an atomic batch in memory, as one entry.
    pub(crate) fn append_pack(
        &mut self,
        mut pack: Pack,
        writer: Option<WriterBatch>,
        topic_ttl: Option<Duration>,
        now: WallTime,
    ) -> Record {
        let offset = |first: Offset, position: u32| Offset(first.0 + u64::from(position));
        for member in &pack.frame.members {
            self.uncommitted_ids.push(member.id, offset(self.log_end(), member.position));
        }
        if let Some(batch) = &writer {
            self.track_writer(batch, offset(self.log_end(), pack.count - 1));
        }
        pack.frame.writer = writer.map(Box::new);
        self.push_pack(pack, self.timing(&PublishOptions::default(), topic_ttl, now), now)
    }

    /// Appends a mirror's copies of the messages of one entry as a pack, if they are worth one.
    pub(in crate::broker::log) fn append_packed_copies(
        &mut self,
        messages: &[(Body, Option<IdHash>)],
        packing: Packing,
        timing: Timing,
        time: WallTime,
    ) -> Option<Record> {
        let bytes = messages.iter().map(|(body, _)| body.estimated_size()).sum();
        let compression = packing.choose(messages.len(), bytes)?;
        if !is_plain(messages, timing) {
            return None;
        }
        Some(self.append_copied_pack(Pack::of_messages(messages, compression), timing, time))
    }

    /// Appends a mirror's pack, with the time and the expiry that it has at its source.
    pub(in crate::broker::log) fn append_copied_pack(
        &mut self,
        pack: Pack,
        timing: Timing,
        time: WallTime,
    ) -> Record {
        let record = pack.seal(self.id, self.next_header(Some(timing), time));
        let delta = StateDelta::of_pack(&record, pack.frame);
        self.track_uncommitted(&delta);
        self.push_entry(&record, delta);
        record
    }

    fn push_pack(&mut self, pack: Pack, timing: Timing, now: WallTime) -> Record {
        let record = pack.seal(self.id, self.next_header(Some(timing), now));
        self.push_entry(&record, StateDelta::of_pack(&record, pack.frame));
        record
    }
}

/// Whether messages can share an entry: the state tracks delays, priorities and the recipients of
/// redriven copies by entry, and a pack cannot mark the copy of a tombstone.
fn is_plain(messages: &[(Body, Option<IdHash>)], timing: Timing) -> bool {
    let is_marked =
        |body: &Body| matches!(body, Body::Extended(it, _) if it.tombstone_copy.is_some());
    timing.due == WallTime(0)
        && timing.priority == Priority::NORMAL
        && messages.iter().all(|(body, _)| recipient_in(body).is_none() && !is_marked(body))
}
