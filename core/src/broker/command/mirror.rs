//! The commands that copy another cluster's partition at the same offsets
//! (`docs/internals/design/mirrors.md`).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::append::{APPEND_BATCH_BYTES_MAX, APPEND_BATCH_MESSAGES_MAX};
use super::cursor::CursorCommand;
use crate::broker::log::{BadEntry, PACK_MESSAGES_MAX, Record};
use crate::ids::{Offset, PartitionId};
use crate::small_limits::Limit;

/// A command to a partition of a mirrored or read-only topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MirrorCommand {
    /// Stores a range of the source's offsets. The response is `Appended`, after the commit.
    Copy(MirrorCopy),
    /// Removes all messages, and continues at a later offset, because the source no longer has the
    /// offsets before it. The response is `MirrorEnd`.
    Skip {
        /// The mirror's token.
        token: u64,
        /// The end of the log that the sender expects.
        from: Offset,
        /// The source's first offset.
        to: Offset,
    },
    /// Returns `MirrorEnd`. It is refused as not ready while the leader has uncommitted messages.
    End,
    /// Runs a cursor command, unless the topic no longer follows the mirror (rule F14a). The stamp
    /// of a `RecordOffset` is ignored.
    Cursor {
        /// The mirror's token.
        token: u64,
        /// The command, which determines the response.
        command: CursorCommand,
    },
}

/// The messages that a source partition has in a range of offsets.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MirrorCopy {
    /// The mirror's token.
    pub token: u64,
    /// The source partition, whose id the entries' checksums cover.
    pub source: PartitionId,
    /// The first offset. Unless the log ends here, the copy is refused with `OffsetMoved`.
    pub from: Offset,
    /// The offset after the range. Offsets without an entry were compacted, aborted or expired.
    pub until: Offset,
    /// The source's encoded entries, in order.
    pub entries: Vec<Bytes>,
}

/// The committed end of a partition, from a confirmed leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MirrorEnd {
    /// The partition.
    pub partition: PartitionId,
    /// The first offset that can still be delivered.
    pub start: Offset,
    /// The offset after the last message.
    pub end: Offset,
    /// Whether `end` is final: the leader knows the topic to be read-only, and no transaction is
    /// open.
    pub is_sealed: bool,
}

impl MirrorCommand {
    /// Returns the commands that store a fetched page, in order. The fetch started at `from`, the
    /// end of the mirror, and returned the source's first offset `start`, its `records`, and
    /// `next`. A very long gap takes several calls, so continue at the last command's end.
    #[must_use]
    pub fn for_page(
        (token, source): (u64, PartitionId),
        (mut from, start, next): (Offset, Offset, Offset),
        records: &[Record],
    ) -> Vec<Self> {
        let mut commands = Vec::new();
        let first = records.first().map_or(next, |record| record.header().offset).min(start);
        if from < first {
            commands.push(Self::Skip { token, from, to: first });
            from = first;
        }
        let mut records = records.iter().peekable();
        while from < next && !COMMANDS_MAX.is_reached(commands.len()) {
            let mut limit = next.min(Offset(from.0 + APPEND_BATCH_MESSAGES_MAX as u64));
            let mut entries = Vec::new();
            let mut bytes = 0;
            while let Some(record) = records.next_if(|one| {
                one.header().offset < limit
                    && (bytes == 0 || bytes + one.len() <= APPEND_BATCH_BYTES_MAX)
            }) {
                // A pack is never divided.
                bytes += record.len();
                limit = limit.max(record.end());
                entries.push(record.bytes().clone());
            }
            let until = records.peek().map_or(limit, |unsent| limit.min(unsent.header().offset));
            commands.push(Self::Copy(MirrorCopy { token, source, from, until, entries }));
            from = until;
        }
        commands
    }

    /// The end of the log after the command has succeeded; `None` if it leaves the end alone.
    #[must_use]
    pub fn end(&self) -> Option<Offset> {
        match self {
            Self::Copy(copy) => Some(copy.until),
            Self::Skip { to, .. } => Some(*to),
            Self::End | Self::Cursor { .. } => None,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Copy(copy) => copy.entries.iter().map(Bytes::len).sum(),
            Self::Skip { .. } | Self::End => 0,
            Self::Cursor { command, .. } => command.bytes(),
        }
    }
}

/// The maximum number of commands for one page.
const COMMANDS_MAX: Limit<usize> = Limit::new(1_000, "mirror-commands", &[1, 2]);

impl MirrorCopy {
    /// Verifies the entries, and that they are messages in ascending order within the range.
    pub(in crate::broker) fn open(&self) -> Result<Vec<Record>, BadEntry> {
        let count = self.until.0.saturating_sub(self.from.0);
        if !(1..=APPEND_BATCH_MESSAGES_MAX as u64 + PACK_MESSAGES_MAX).contains(&count) {
            return Err(BadEntry::Malformed(format!("a copy of {count} offsets")));
        }
        let mut next = self.from;
        let open = |bytes: &Bytes| {
            let record = Record::open(self.source, bytes.clone())?;
            let header = record.header();
            if !header.is_message || header.offset < next || record.end() > self.until {
                return Err(BadEntry::Malformed(format!(
                    "offset {} is out of place",
                    header.offset
                )));
            }
            next = record.end();
            Ok(record)
        };
        self.entries.iter().map(open).collect()
    }
}
