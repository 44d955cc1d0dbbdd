//! Encodes messages as a native pack.

use bytes::BufMut;

use super::{Encoding, LaneRun, Member, PACK_BYTES_MAX, PackFrame, TimingRun};
use crate::broker::log::delta::slot_prefix_of;
use crate::broker::log::frame::Frame;
use crate::broker::log::{BatchPosition, Header, LaneBatch, Message, Record, Timing, WriterBatch};
use crate::ids::{IdHash, PartitionId};
use crate::records::{Compression, compress, put_unsigned_varint};
use crate::time::WallTime;

/// The usual size of a message's kind, frame and lengths.
const HEAD_BYTES: usize = 64;

/// A message that a leader has accepted.
#[derive(Debug)]
pub(crate) struct Staged {
    pub(crate) message: Message,
    /// The hash of the message's id.
    pub(crate) id: Option<IdHash>,
    pub(crate) timing: Timing,
    /// The batch that remembers the id, if a writer has generated it.
    pub(crate) lane: Option<LaneBatch>,
}

/// The payload of a pack before compression. The messages' own payloads are not copied into it.
struct Plain<'a> {
    messages: &'a [Staged],
    /// For each message, the bytes that precede its payload.
    heads: Vec<u8>,
    head_ends: Vec<usize>,
    bytes: usize,
}

/// Whether release 0.3.0 could not read a pack of these messages, which have about `bytes` bytes.
pub(super) fn needs_level_11(messages: &[Staged], bytes: usize) -> bool {
    let is_special = |one: &Staged| {
        one.lane.is_some()
            || one.timing.is_scheduled()
            || one.timing != messages[0].timing
            || one.message.tombstone_copy.is_some()
    };
    bytes > PACK_BYTES_MAX || messages.iter().any(is_special)
}

/// Encodes the entry of a pack, and returns it with its frame. Without compression, this is the
/// only copy of each payload. The header has the timing of the first message.
pub(super) fn seal_messages(
    partition: PartitionId,
    mut header: Header,
    messages: &[Staged],
    writer: Option<Box<WriterBatch>>,
    compression: Compression,
    is_level_11: bool,
) -> (Record, PackFrame) {
    let encoding = if is_level_11 {
        let timings = timing_runs(messages);
        if !timings.is_empty() {
            header.timing = Timing { expires: latest_expiry(messages), ..Timing::default() };
        }
        Encoding::Annotated { lanes: lane_runs(messages), timings }
    } else {
        Encoding::Native
    };
    let plain = Plain::of(messages);
    let created = messages.iter().map(|one| one.message.created);
    let mut frame = PackFrame {
        plain_bytes: plain.bytes as u32,
        writer,
        created_max: created.clone().max().flatten().unwrap_or_default(),
        lacks_time: created.min().flatten().is_none(),
        members: members(messages),
        ..PackFrame::new(encoding)
    };

    let compressed = plain.compress(compression);
    if compressed.is_some() {
        frame.compression = compression;
    }
    let payload_bytes = compressed.as_ref().map_or(plain.bytes, Vec::len);
    let mut entry = frame.begin_entry(header, messages.len() as u32, payload_bytes);
    match compressed {
        Some(payload) => entry.bytes.extend_from_slice(&payload),
        None => plain.put(&mut entry.bytes),
    }
    (entry.finish(partition), frame)
}

impl<'a> Plain<'a> {
    fn of(messages: &'a [Staged]) -> Self {
        let mut heads = Vec::with_capacity(messages.len() * HEAD_BYTES);
        let mut head_ends = Vec::with_capacity(messages.len());
        let mut encoded = Vec::with_capacity(HEAD_BYTES);
        let mut payload_bytes = 0;
        let position = BatchPosition::ALONE;
        for Staged { message, .. } in messages {
            let frame = Frame::of(message, &position);
            encoded.clear();
            frame.put(&mut encoded);
            heads.push(frame.kind());
            put_unsigned_varint(&mut heads, encoded.len() as u64);
            heads.extend_from_slice(&encoded);
            put_unsigned_varint(&mut heads, message.payload_bytes().len() as u64);
            head_ends.push(heads.len());
            payload_bytes += message.payload_bytes().len();
        }
        let bytes = heads.len() + payload_bytes;
        Self { messages, heads, head_ends, bytes }
    }

    fn put(&self, to: &mut impl BufMut) {
        let mut start = 0;
        for (staged, &end) in self.messages.iter().zip(&self.head_ends) {
            to.put_slice(&self.heads[start..end]);
            to.put_slice(staged.message.payload_bytes());
            start = end;
        }
    }

    /// Returns the compressed bytes, if they are fewer.
    fn compress(&self, compression: Compression) -> Option<Vec<u8>> {
        if compression == Compression::None {
            return None;
        }
        let mut plain = Vec::with_capacity(self.bytes);
        self.put(&mut plain);
        compress(compression, &plain)
    }
}

fn members(messages: &[Staged]) -> Vec<Member> {
    let mut members = Vec::with_capacity(messages.iter().filter(|one| one.id.is_some()).count());
    for (position, staged) in (0..).zip(messages) {
        let Some(id) = staged.id else { continue };
        // Lanes move whole, so their ids need no slot.
        let slot_prefix =
            if staged.lane.is_none() { slot_prefix_of(&staged.message, id) } else { 0 };
        let sequence = staged.message.sequence.clone();
        members.push(Member { position, id, slot_prefix, sequence });
    }
    members
}

fn lane_runs(messages: &[Staged]) -> Vec<LaneRun> {
    let mut runs: Vec<LaneRun> = Vec::new();
    let identified = messages.iter().filter(|one| one.id.is_some());
    for (member, staged) in (0..).zip(identified) {
        let Some(batch) = staged.lane else { continue };
        match runs.last_mut() {
            Some(last) if last.batch == batch && last.end == member => last.end += 1,
            _ => runs.push(LaneRun { first: member, end: member + 1, batch }),
        }
    }
    runs
}

/// The timings of the messages, or none if the entry's header can hold that of all.
fn timing_runs(messages: &[Staged]) -> Vec<TimingRun> {
    let mut runs: Vec<TimingRun> = Vec::new();
    for staged in messages {
        match runs.last_mut() {
            Some(last) if last.timing() == staged.timing => last.count += 1,
            _ => runs.push(TimingRun::of_one(staged.timing)),
        }
    }
    if matches!(&runs[..], [only] if only.timing().due == WallTime(0)) {
        runs.clear();
    }
    runs
}

fn latest_expiry(messages: &[Staged]) -> Option<WallTime> {
    let mut expiries = messages.iter().map(|one| one.timing.expires);
    expiries.try_fold(WallTime(0), |latest, expires| Some(latest.max(expires?)))
}
