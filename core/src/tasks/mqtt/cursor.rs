//! A persistent session's place in the log, as its connection moves it (rule H10).
//!
//! Every message below a partition's cursor is either done or in the *window*, with its packet id.
//! The connection stores both in the session before it sends a message.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use super::progress::{Progress, Unacknowledged};
use super::reply::{QUEUE_PACKET_ID_MAX, QueuedDelivery};
use super::request::{DiscardReason, Operation};
use super::subscription::{DeliveryOptions, LogPosition};
use crate::ids::{Offset, PartitionId};
use crate::zoo::is_planted;

/// The packet ids of a window. A session's queue has the lower ones, and the node the higher ones.
pub const CURSOR_PACKET_IDS: RangeInclusive<u16> = QUEUE_PACKET_ID_MAX + 1..=49_152;

/// The state machine of one connection's cursors.
#[derive(Debug)]
#[non_exhaustive]
pub struct SessionCursor {
    cursors: BTreeMap<PartitionId, LogPosition>,
    window: VecDeque<Unacknowledged>,
    last_packet_id: u16,
    /// The number of changes that a packet waits for; how many of them are being stored, and are.
    required: u64,
    saving: u64,
    saved: u64,
    /// Whether there are changes that need not be stored at once, such as acknowledgements.
    is_changed: bool,
    /// The numbers of expired, lost and undeliverable messages that are yet to be reported.
    discarded: [u64; 3],
}

impl SessionCursor {
    /// Continues from a session's stored progress. Also returns the deliveries of its window, which
    /// go first. `exists` tells whether a partition may still be read.
    #[must_use]
    pub fn resume(
        progress: Progress,
        exists: impl Fn(PartitionId) -> bool,
    ) -> (Self, Vec<QueuedDelivery>) {
        let Progress { cursors, window, last_packet_id } = progress;
        let is_needed = |id| exists(id) || window.iter().any(|one| one.partition == id);
        let kept = cursors.into_iter().filter(|cursor| is_needed(cursor.partition));
        let cursors: BTreeMap<_, _> = kept.map(|cursor| (cursor.partition, cursor)).collect();
        let resend = |one: &Unacknowledged| {
            let message =
                LogPosition { offset: one.offset, ..cursors.get(&one.partition)?.clone() };
            let Unacknowledged { packet_id, is_sent: is_duplicate, is_received, .. } = *one;
            Some(QueuedDelivery {
                position: 0,
                packet_id,
                message,
                options: one.options.clone(),
                is_duplicate,
                is_received,
            })
        };
        let deliveries = window.iter().filter_map(resend).collect();
        let required = window.iter().any(|one| !one.is_sent).into();
        let (saving, saved, is_changed, discarded) = Default::default();
        let cursor = Self {
            cursors,
            window,
            last_packet_id,
            required,
            saving,
            saved,
            is_changed,
            discarded,
        };
        (cursor, deliveries)
    }

    /// Returns the offset below which the session has had the messages of a partition.
    #[must_use]
    pub fn position(&self, partition: PartitionId) -> Offset {
        self.cursors.get(&partition).map(|cursor| cursor.offset).unwrap_or_default()
    }

    /// Notes that the session wants no further message before `position`.
    pub fn advance(&mut self, position: &LogPosition) {
        let cursor = self.cursors.entry(position.partition).or_insert_with(|| position.clone());
        cursor.offset = cursor.offset.max(position.offset);
    }

    /// Passes a message of the backlog that is sent with QoS 0, once [`Self::is_saved`] holds.
    pub fn pass(&mut self, message: &LogPosition) {
        self.advance(&LogPosition { offset: message.offset.next(), ..message.clone() });
        self.required += 1;
    }

    /// Puts the next message of a partition into the window, and returns its packet id. The message
    /// must not be sent before [`Self::is_saved`] holds.
    pub fn admit(&mut self, message: &LogPosition, options: DeliveryOptions) -> u16 {
        let partition = message.partition;
        let offset = message.offset;
        self.advance(&LogPosition { offset: offset.next(), ..message.clone() });
        let packet_id = self.next_packet_id();
        let new = Unacknowledged {
            packet_id,
            partition,
            offset,
            options,
            is_sent: false,
            is_received: false,
        };
        self.window.push_back(new);
        self.required += 1;
        packet_id
    }

    /// Whether the stored window has every admitted message.
    #[must_use]
    pub fn is_saved(&self) -> bool {
        self.saved == self.required
    }

    /// Notes that a message has been passed to the connection.
    pub fn on_sent(&mut self, packet_id: u16) {
        self.find(packet_id).into_iter().for_each(|one| one.is_sent = true);
    }

    /// Records a PUBREC. The PUBREL must wait for the next save (rule H6).
    pub fn on_received(&mut self, packet_id: u16) {
        if let Some(one) = self.find(packet_id) {
            one.is_received = !is_planted("mqtt-pubrec-forgotten");
            self.is_changed = true;
        }
    }

    /// Ends a delivery.
    pub fn finish(&mut self, packet_id: u16) {
        let at = self.window.iter().position(|one| one.packet_id == packet_id);
        self.is_changed |= at.and_then(|at| self.window.remove(at)).is_some();
    }

    /// Counts messages that the client does not get.
    pub fn discard(&mut self, reason: DiscardReason, count: u64) {
        self.discarded[reason as usize] += count;
        self.is_changed |= count > 0;
    }

    /// Asks for a save, although only the cursors have moved.
    pub fn touch(&mut self) {
        self.is_changed = true;
    }

    /// Whether an update should store the progress now. While `is_busy`, acknowledgements wait for
    /// the next save, so that a slow client does not rewrite its window for each of them.
    #[must_use]
    pub fn needs_save(&self, is_busy: bool) -> bool {
        self.saving < self.required || self.is_changed && !is_busy
    }

    /// Returns the operation that stores the progress, unless nothing has changed. With `is_last`,
    /// the connection sends nothing more, so the next one learns which messages are new.
    pub fn save(&mut self, is_last: bool) -> Option<Operation> {
        if !self.needs_save(false) {
            return None;
        }
        self.saving = self.required;
        self.is_changed = false;
        let mut window = self.window.clone();
        if is_planted("mqtt-window-not-saved") {
            window.clear();
        }
        window.iter_mut().for_each(|one| one.is_sent |= !is_last);
        let cursors = self.cursors.values().cloned().collect();
        let progress = Box::new(Progress { cursors, window, last_packet_id: self.last_packet_id });
        let [expired, lost, undeliverable] = std::mem::take(&mut self.discarded);
        Some(Operation::Save { progress, expired, lost, undeliverable })
    }

    /// Notes that the latest save has committed.
    pub fn on_saved(&mut self) {
        self.saved = self.saving;
    }

    /// Prepares the last save of a connection.
    pub fn close(&mut self) {
        self.is_changed |= self.window.iter().any(|one| !one.is_sent);
    }

    fn find(&mut self, packet_id: u16) -> Option<&mut Unacknowledged> {
        self.window.iter_mut().find(|one| one.packet_id == packet_id)
    }

    fn next_packet_id(&mut self) -> u16 {
        loop {
            let next = Some(self.last_packet_id + 1).filter(|id| CURSOR_PACKET_IDS.contains(id));
            self.last_packet_id = next.unwrap_or(*CURSOR_PACKET_IDS.start());
            if self.find(self.last_packet_id).is_none() {
                return self.last_packet_id;
            }
        }
    }
}
