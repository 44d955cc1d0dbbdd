//! Steps that handle many messages at once, and write all of their effects or none.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::context::TaskState;
use super::journal::{KEY_BYTES_MAX, LimitExceeded, ROW_BYTES_MAX};
use super::port::TopicPartition;
use super::table::{Section, row_bytes};
use crate::broker::log::Message;
use crate::small_limits::Limit;
use crate::wire;

/// The size from which an outbox row takes no further messages.
const PACK_BYTES: Limit<usize> = Limit::new(256 << 10, "outbox-row-bytes", &[1, 200]);
/// An upper bound of the size of an outbox key, a writer's row or an input's position.
const RUNTIME_ROW_BYTES: usize = 512;

/// The effects of a step of a task that [reads in bulk](super::Task::reads_in_bulk).
#[derive(Debug, Default)]
pub struct BulkStep {
    /// The rows to write, where `None` deletes one.
    pub rows: Vec<(Bytes, Option<Bytes>)>,
    /// The messages to emit.
    pub messages: Vec<(TopicPartition, Vec<Message>)>,
    /// The number of messages that the step took from the page of each input. An entry of 0
    /// moves the stored position to a re-created partition, or past trimmed messages.
    pub taken: BTreeMap<TopicPartition, usize>,
}

impl BulkStep {
    /// Stages the step, unless it exceeds a limit.
    pub(super) fn write(self, state: &mut TaskState) -> Result<(), LimitExceeded> {
        let packs: Vec<(&TopicPartition, u64, Bytes)> = (self.messages.iter())
            .flat_map(|(to, messages)| packs(messages).map(move |pack| (to, pack)))
            .map(|(to, pack)| (to, pack.len() as u64, wire::encode(&pack).into()))
            .collect();

        // Staged writes cannot be undone, so every limit is checked before the first one. Each pack
        // also updates its writer's row, and each input its position.
        let own_rows = 2 * packs.len() + self.taken.len();
        let mut bytes = own_rows * RUNTIME_ROW_BYTES;
        let rows = self.rows.iter().map(|(key, value)| (&key[..], value.as_deref().unwrap_or(&[])));
        for (key, value) in rows.chain(packs.iter().map(|(_, _, pack)| (&[][..], &pack[..]))) {
            if key.len() > KEY_BYTES_MAX || value.len() > ROW_BYTES_MAX {
                return Err(LimitExceeded::Row);
            }
            bytes += row_bytes(key, value) + 1;
        }
        state.journal.check_room(own_rows + self.rows.len(), bytes)?;

        for (key, value) in self.rows {
            state.journal.write(Section::Task.key(&key), value);
        }
        for (to, count, pack) in packs {
            state.outbox.push_pack(to, count, pack, &mut state.journal);
        }
        for (input, count) in &self.taken {
            state.inputs.skip(input, *count, &mut state.journal);
        }
        Ok(())
    }
}

/// Splits messages into runs that each fill one outbox row.
fn packs(mut messages: &[Message]) -> impl Iterator<Item = &[Message]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let has_room = |message: &&Message| {
            let had_room = !PACK_BYTES.is_reached(bytes);
            bytes += message.bytes();
            had_room
        };
        let (pack, rest) = messages.split_at(messages.iter().take_while(has_room).count());
        messages = rest;
        (!pack.is_empty()).then_some(pack)
    })
}
