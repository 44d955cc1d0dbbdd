//! A persistent session's queue of references to messages (rules H4 and H6). A session with
//! cursors queues only delayed messages.

use serde::{Deserialize, Serialize};

use super::reply::{QUEUE_PACKET_ID_MAX, QueuedDelivery, Updated};
use super::request::PAGE_ITEMS_MAX;
use super::rows::{self, Part, STEP_WRITES_MAX, SessionId};
use super::subscription::{DeliveryOptions, LogPosition};
use crate::tasks::runtime::TaskContext;
use crate::time::WallTime;
use crate::wire;
use crate::zoo::is_planted;

/// The number of packet ids, and so the longest span of positions in flight.
const PACKET_IDS: u64 = QUEUE_PACKET_ID_MAX as u64;

/// A queued delivery. This is a stored form.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct QueueRow {
    pub(super) message: LogPosition,
    pub(super) options: DeliveryOptions,
    pub(super) expires_at: Option<WallTime>,
    /// Whether the client has sent PUBREC.
    pub(super) is_received: bool,
}

/// The extent of a queue. The deliveries themselves are only in the table.
#[derive(Debug)]
pub(super) struct Queue {
    session: SessionId,
    pub(super) len: u32,
    /// The position of the next delivery to be queued.
    end: u64,
    /// The position below which deliveries were given to a connection. The session's row stores it.
    pub(super) sent_below: u64,
}

impl Queue {
    pub(super) fn load(session: SessionId, sent_below: u64, ctx: &TaskContext<'_>) -> Self {
        let mut queue = Self { session, len: 0, end: sent_below, sent_below };
        for (position, _) in queue.rows_from(0, ctx) {
            queue.len += 1;
            queue.end = queue.end.max(position + 1);
        }
        queue
    }

    /// Drops the deliveries that a new leader has found, for the bug `mqtt-queue-not-loaded`.
    pub(super) fn forget_if_planted(&mut self, ctx: &mut TaskContext<'_>) {
        if is_planted("mqtt-queue-not-loaded") {
            while let Some(position) = self.first(ctx) {
                self.remove(position, ctx);
            }
        }
    }

    /// Appends a delivery.
    pub(super) fn push(&mut self, row: &QueueRow, ctx: &mut TaskContext<'_>) {
        rows::write(&self.key(self.end), row, ctx);
        self.end += 1;
        self.len += 1;
    }

    /// Gives a connection the deliveries from a position on, and drops expired ones that were never
    /// sent. Those below `resend_below` were given to an earlier connection.
    pub(super) fn receive(
        &mut self,
        from: u64,
        count_max: u32,
        resend_below: u64,
        ctx: &mut TaskContext<'_>,
    ) -> Updated {
        let mut updated = Updated::default();
        let mut expired = Vec::new();
        if self.len == 0 {
            return updated;
        }
        // A later position would share its packet id with the first one.
        let limit = self.first(ctx).map_or(0, |first| first + PACKET_IDS);
        let count_max = count_max.min(PAGE_ITEMS_MAX) as usize;
        let rows = self.rows_from(from.min(self.sent_below), ctx);
        for (position, row) in rows.take_while(|(position, _)| *position < limit) {
            if updated.deliveries.len() >= count_max || expired.len() >= STEP_WRITES_MAX.normal() {
                updated.has_more = true;
                break;
            } else if position >= self.sent_below && row.has_expired(ctx) {
                expired.push(position);
            } else {
                updated.deliveries.push(row.into_delivery(position, position < resend_below));
            }
            self.sent_below = self.sent_below.max(position + 1);
        }
        updated.has_more |= !expired.is_empty() && self.end > limit;
        rows::count(|all| &mut all.expired, expired.len() as u64, ctx);
        expired.into_iter().for_each(|position| self.remove(position, ctx));
        updated
    }

    /// Records a PUBREC, after which the message is never sent again (rule H6).
    pub(super) fn mark_received(&self, packet_id: u16, ctx: &mut TaskContext<'_>) {
        if let Some(key) = self.in_flight(packet_id, ctx).map(|position| self.key(position))
            && let Some(row) = rows::read::<QueueRow>(&key, ctx)
            && !is_planted("mqtt-pubrec-forgotten")
        {
            rows::write(&key, &QueueRow { is_received: true, ..row }, ctx);
        }
    }

    /// Ends a delivery. Returns whether it was in flight.
    pub(super) fn finish(&mut self, packet_id: u16, ctx: &mut TaskContext<'_>) -> bool {
        let position = self.in_flight(packet_id, ctx);
        position.inspect(|position| self.remove(*position, ctx)).is_some()
    }

    /// The position of the sent delivery with this packet id.
    fn in_flight(&self, packet_id: u16, ctx: &TaskContext<'_>) -> Option<u64> {
        let index = u64::from(packet_id).checked_sub(1).filter(|index| *index < PACKET_IDS)?;
        let first = self.first(ctx)?;
        let position = first + (index + PACKET_IDS - first % PACKET_IDS) % PACKET_IDS;
        (position < self.sent_below && ctx.read(&self.key(position)).is_some()).then_some(position)
    }

    fn remove(&mut self, position: u64, ctx: &mut TaskContext<'_>) {
        rows::delete(&self.key(position), ctx);
        self.len -= 1;
    }

    fn first(&self, ctx: &TaskContext<'_>) -> Option<u64> {
        self.rows_from(0, ctx).next().map(|(position, _)| position)
    }

    fn rows_from<'a>(
        &self,
        from: u64,
        ctx: &'a TaskContext<'_>,
    ) -> impl Iterator<Item = (u64, QueueRow)> + use<'a> {
        let rows = ctx.scan_paged(&Part::Queue.key(self.session, &[]), &self.key(from));
        rows.filter_map(|(key, value)| {
            Some((u64::from_be_bytes(*key.last_chunk()?), wire::decode(&value).ok()?))
        })
    }

    fn key(&self, position: u64) -> Vec<u8> {
        Part::Queue.key(self.session, &position.to_be_bytes())
    }
}

impl QueueRow {
    fn has_expired(&self, ctx: &TaskContext<'_>) -> bool {
        self.expires_at.is_some_and(|at| at <= ctx.now.wall)
    }

    fn into_delivery(self, position: u64, is_duplicate: bool) -> QueuedDelivery {
        let Self { message, options, is_received, expires_at: _ } = self;
        let packet_id = (position % PACKET_IDS) as u16 + 1;
        QueuedDelivery { position, packet_id, message, options, is_duplicate, is_received }
    }
}
