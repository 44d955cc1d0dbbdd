//! Applies a connection's update to its session, wholly and at most once (rules H2 and H5).
//!
//! A connection numbers its updates, and the session stores the latest number with its outcome. A
//! repeat of that update gets the stored outcome, and an older update is refused. All limits are
//! checked before the first operation is applied, so an update never fails halfway.
//!
//! A QoS 2 message enters the outbox in the step that stores its packet id. The id is then
//! *unreleased*: until the client's PUBREL, another PUBLISH with that id is ignored as a repeat.
//!
//! # H2. A call takes effect at most once
//!
//! A connect is never repeated: after an unknown outcome, the node rejects the client.
//!
//! *Without it:* a delayed copy of a QoS 2 publish arrives after its PUBREL, and is stored again.

use std::collections::{BTreeMap, BTreeSet};

use super::index::SubscriptionIndex;
use super::outbox;
use super::reply::{SessionCounters, SessionError, Updated};
use super::request::{DiscardReason, OPERATIONS_MAX, Operation, Update};
use super::rows::{self, GROWTH_TABLE_BYTES_MAX, Part};
use super::session::Session;
use super::shares::Shares;
use super::sources;
use crate::mqtt_topic::TopicFilter;
use crate::tasks::runtime::TaskContext;
use crate::zoo::is_planted;

/// The highest limit on the subscriptions of a session that a node may apply.
pub const SUBSCRIPTIONS_MAX: usize = 50_000;
/// The maximum length of all filters of a session together, which fit in one reply.
const FILTERS_BYTES_MAX: usize = 4 << 20;
/// The maximum number of a client's QoS 2 messages that await PUBREL.
pub const UNRELEASED_MAX: usize = 1_024;

/// The maximum stored size of an update's messages. Each then fits in a row, and all in the step.
const PUBLISHED_BYTES_MAX: usize = 1_792 << 10;

impl Session {
    pub(super) fn update(
        &mut self,
        update: Update,
        shares: &Shares,
        index: &mut SubscriptionIndex,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Updated, SessionError> {
        let Update { epoch, sequence, operations, receive_from, receive_max, client: _ } = update;
        if !self.is_held_by(epoch) {
            if !is_planted("mqtt-takeover-unfenced") {
                return Err(SessionError::Fenced);
            }
            self.apply_all(operations, shares, index, ctx)?;
        } else if sequence < self.row.last_update.0 {
            return Err(SessionError::Superseded);
        } else if sequence > self.row.last_update.0 {
            if operations.is_empty() {
                // The connection has nothing left to store.
                self.takeover_at = self.takeover_at.map(|at| at.min(ctx.now.since_start));
            }
            self.row.last_update = (sequence, self.apply_all(operations, shares, index, ctx).err());
        }
        let result = match self.row.last_update.1 {
            Some(error) => Err(error),
            None => Ok(self.queue.receive(receive_from, receive_max, self.row.resend_below, ctx)),
        };
        self.save(ctx);
        result
    }

    fn apply_all(
        &mut self,
        operations: Vec<Operation>,
        shares: &Shares,
        index: &mut SubscriptionIndex,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), SessionError> {
        self.check_limits(&operations, shares, ctx)?;
        for operation in &operations {
            if let Operation::Subscribe(new) = operation
                && self.is_indexed(&new.filter)
            {
                sources::require(&new.from, ctx)?;
            }
        }
        operations.into_iter().for_each(|operation| self.apply(operation, index, ctx));
        Ok(())
    }

    /// Checks that the session and the table are within their limits after the operations.
    fn check_limits(
        &self,
        operations: &[Operation],
        shares: &Shares,
        ctx: &TaskContext<'_>,
    ) -> Result<(), SessionError> {
        if operations.len() > OPERATIONS_MAX {
            return Err(SessionError::TooLarge);
        }
        // Whether each changed filter is subscribed to in the end.
        let mut changed: BTreeMap<&TopicFilter, bool> = BTreeMap::new();
        let mut taken = BTreeSet::new();
        let mut freed = BTreeSet::new();
        let mut published = 0;
        let mut grows = false;
        let is_stored = |packet_id: u16| ctx.read(&self.unreleased_key(packet_id)).is_some();
        for operation in operations {
            match operation {
                Operation::Subscribe(new) => _ = changed.insert(&new.filter, true),
                Operation::Unsubscribe(filter) => _ = changed.insert(filter, false),
                Operation::Publish { packet_id, topic, message } => {
                    let is_repeat = is_stored(*packet_id) && !freed.contains(packet_id);
                    if !is_repeat && taken.insert(*packet_id) {
                        published += outbox::stored_bytes(topic, message, ctx.view)?;
                        grows = true;
                    }
                }
                Operation::Release(packet_id) => {
                    taken.remove(packet_id);
                    freed.extend(is_stored(*packet_id).then_some(*packet_id));
                }
                Operation::Received(_)
                | Operation::Acknowledge(_)
                | Operation::Discard(..)
                | Operation::Save { .. } => {}
            }
        }
        let adds = changed.iter().any(|(one, is)| *is && !self.subscriptions.contains_key(*one));
        let subscribes = operations.iter().any(|one| matches!(one, Operation::Subscribe(_)));
        let has_room = shares.admits(&self.row.owner, GROWTH_TABLE_BYTES_MAX, published + 1, ctx);
        if published > PUBLISHED_BYTES_MAX {
            Err(SessionError::TooLarge)
        } else if adds && self.exceeds_filter_limits(&changed) {
            Err(SessionError::TooManySubscriptions)
        } else if self.unreleased as usize + taken.len() - freed.len() > UNRELEASED_MAX {
            Err(SessionError::TooManyUnreleased)
        } else if ((grows || adds) && !has_room) || (subscribes && ctx.is_table_full()) {
            Err(SessionError::Full)
        } else {
            Ok(())
        }
    }

    fn exceeds_filter_limits(&self, changed: &BTreeMap<&TopicFilter, bool>) -> bool {
        let kept = self.subscriptions.keys().filter(|filter| !changed.contains_key(filter));
        let all = kept.chain(changed.iter().filter(|(_, is)| **is).map(|(filter, _)| *filter));
        let (count, bytes) = all.fold((0, 0), |sum, it| (sum.0 + 1, sum.1 + it.as_str().len()));
        count > SUBSCRIPTIONS_MAX || bytes > FILTERS_BYTES_MAX
    }

    fn apply(
        &mut self,
        operation: Operation,
        index: &mut SubscriptionIndex,
        ctx: &mut TaskContext<'_>,
    ) {
        match operation {
            Operation::Subscribe(new) => {
                let new = match self.cursors.is_some() && self.is_indexed(&new.filter) {
                    true => self.keep_backlog(new, index, ctx),
                    false => self
                        .subscriptions
                        .get(&new.filter)
                        .map_or(new.clone(), |old| new.after(old)),
                };
                rows::write(&self.subscription_key(&new.filter), &new, ctx);
                self.add_subscription(new, index);
            }
            Operation::Unsubscribe(_) if is_planted("mqtt-unsubscribe-ignored") => {}
            Operation::Unsubscribe(filter) => {
                rows::delete(&self.subscription_key(&filter), ctx);
                self.remove_subscription(&filter, index);
                self.forget_replaced(&filter, index, ctx);
            }
            Operation::Publish { packet_id, topic, message } => {
                let key = self.unreleased_key(packet_id);
                if ctx.read(&key).is_none() {
                    let to =
                        outbox::publish(&topic, &message, ctx).expect("the limits were checked");
                    self.emitted.record(to, ctx);
                    rows::write(&key, &(), ctx);
                    self.unreleased += 1;
                }
            }
            Operation::Release(packet_id) => self.release(packet_id, ctx),
            Operation::Received(packet_id) => self.queue.mark_received(packet_id, ctx),
            Operation::Acknowledge(packet_id) => _ = self.queue.finish(packet_id, ctx),
            Operation::Discard(packet_id, reason) => {
                let counter: fn(&mut SessionCounters) -> &mut u64 = match reason {
                    DiscardReason::Expired => |all| &mut all.expired,
                    DiscardReason::Lost => |all| &mut all.lost,
                    DiscardReason::Undeliverable => |all| &mut all.undeliverable,
                };
                let discarded = self.queue.finish(packet_id, ctx);
                rows::count(counter, discarded.into(), ctx);
            }
            Operation::Save { .. } if self.cursors.is_none() => {}
            Operation::Save { progress, expired, lost, undeliverable } => {
                self.save_progress(&progress, ctx);
                self.forget_passed(index, ctx);
                rows::count(|all| &mut all.expired, expired, ctx);
                rows::count(|all| &mut all.lost, lost, ctx);
                rows::count(|all| &mut all.undeliverable, undeliverable, ctx);
            }
        }
    }

    fn subscription_key(&self, filter: &TopicFilter) -> Vec<u8> {
        Part::Subscription.key(self.row.id, filter.as_str().as_bytes())
    }
}
