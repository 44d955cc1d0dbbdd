//! Barriers: a subscription receives the messages after `Acquired` only when it has consumed the
//! donor's messages before `Ceded` (rules V7 and V8).
//!
//! Passing a barrier is not stored. A new leader asks the donors again, unless the cursor is
//! already beyond both the barrier and the log's start.
//!
//! The receiver polls the donor, which confirms a subscription on two conditions. The subscription
//! must have acknowledged every due message before `Ceded`. It must also have passed the donor's
//! own earlier barriers, because a range may move twice with no message in between.
//!
//! Each `Ceded` has a Lamport stamp above that of every barrier in its log. When a donor answers
//! for a stamp, it ignores everything from its first barrier with an equal or higher one. Two
//! partitions therefore never wait for each other, even if one was restored to an earlier state.
//!
//! # V8. A barrier waits only for lower stamps
//!
//! *Without it:* a donor is restored to before its `Ceded`, and then takes the range back. Its new
//! barrier lies below the offset that the receiver waits for, and each waits for the other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use super::partition_log::PartitionLog;
use crate::backoff::Backoff;
use crate::broker::command::{RangeCommand, RangeResponse};
use crate::broker::context::Context;
use crate::broker::delivery::Deliveries;
use crate::broker::log::{Barrier, Cession, UNPASSED_BARRIERS_MAX};
use crate::ids::{ChangeIndex, Offset, RequestId, SubscriptionId};
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The wait after the first poll of a donor. It doubles with each poll.
const POLL_BACKOFF_MIN: Duration = Duration::from_millis(10);
/// The longest wait between polls of a donor.
const POLL_BACKOFF_MAX: Duration = Duration::from_millis(200);
/// The maximum number of subscriptions in one poll.
const POLL_SUBSCRIPTIONS_MAX: Limit<usize> = Limit::new(1_024, "barrier-poll", &[1, 2]);
/// The wait after a reset of a cursor, in which the same reset reaches the donors.
const RESET_WAIT: Duration = Duration::from_millis(500);
/// The maximum number of delayed messages that the donor skips while it answers one poll.
const SKIPPED_MAX: Limit<usize> = Limit::new(100_000, "barrier-skips", &[2, 8]);

/// The progress of subscriptions through the barriers of a partition, while this node leads it.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    /// The served subscriptions, once the partition has a barrier.
    subscriptions: BTreeMap<SubscriptionId, BarrierProgress>,
    /// A poll for each barrier at which subscriptions wait, by the barrier's number.
    polls: BTreeMap<u64, Poll>,
    /// As the donor: the offset below which a subscription had only delayed messages left.
    skipped: BTreeMap<SubscriptionId, Offset>,
}

#[derive(Debug)]
struct BarrierProgress {
    /// The metadata change that created the subscription.
    created: ChangeIndex,
    /// The number of the barrier at which the subscription waits.
    waits_at: Option<u64>,
    /// The time before which no donor is asked about the subscription.
    not_before: Time,
}

/// The repeated question to the donor of one barrier.
#[derive(Debug, Default)]
struct Poll {
    waiting: BTreeSet<SubscriptionId>,
    /// The command in flight, and the subscriptions to which its response still applies.
    call: Option<(RequestId, BTreeSet<SubscriptionId>)>,
    /// The subscription after which the next command continues, if the last one was full.
    resume_after: Option<SubscriptionId>,
    at: Time,
    backoff: Duration,
}

impl Barriers {
    pub(super) fn wakeup(&self) -> Option<Time> {
        self.polls.values().filter(|poll| poll.call.is_none()).map(|poll| poll.at).min()
    }

    /// Forgets a subscription, and returns its state.
    fn take(&mut self, id: &SubscriptionId) -> Option<BarrierProgress> {
        let progress = self.subscriptions.remove(id)?;
        if let Some(number) = progress.waits_at
            && let Some(poll) = self.polls.get_mut(&number)
        {
            poll.waiting.remove(id);
            if let Some((_, asked)) = &mut poll.call {
                asked.remove(id);
            }
            if poll.waiting.is_empty() {
                self.polls.remove(&number);
            }
        }
        Some(progress)
    }

    /// Postpones the polls for a subscription whose cursor was reset.
    pub(super) fn on_cursor_reset(&mut self, id: &SubscriptionId, now: Time) {
        if let Some(progress) = self.subscriptions.get_mut(id) {
            progress.not_before = now + RESET_WAIT;
        }
    }

    /// Forgets a deleted subscription.
    pub(super) fn remove(&mut self, id: &SubscriptionId) {
        self.skipped.remove(id);
        self.take(id);
    }

    fn waits_at(&self, id: &SubscriptionId) -> Option<u64> {
        self.subscriptions.get(id)?.waits_at
    }

    /// Stops a subscription at the first barrier that its new or reset cursor has not passed.
    pub(super) fn reset(
        &mut self,
        id: &SubscriptionId,
        log: &PartitionLog,
        deliveries: &mut Deliveries,
        ctx: &Context<'_>,
    ) {
        if log.replica.state.ranges.is_empty() {
            return;
        }
        self.skipped.remove(id);
        self.stop_at_barrier(id, 0, ctx.now.since_start, log, deliveries);
    }

    /// Stops the subscriptions that have passed all earlier barriers at a new one.
    pub(super) fn on_barrier_committed(
        &mut self,
        cession: &Cession,
        log: &PartitionLog,
        deliveries: &mut Deliveries,
        ctx: &Context<'_>,
    ) {
        let state = &log.replica.state;
        let barrier = state.ranges.barriers_from(0).find(|barrier| barrier.cession == *cession);
        let Some(number) = barrier.map(|barrier| barrier.number) else { return };
        let is_free = |id: &&SubscriptionId| self.waits_at(id).is_none();
        for id in state.cursors.keys().filter(is_free).cloned().collect::<Vec<_>>() {
            self.stop_at_barrier(&id, number, ctx.now.since_start, log, deliveries);
        }
    }

    /// Whether every subscription is far enough for the partition to receive another range.
    pub(super) fn has_room_for_barrier(&self, log: &PartitionLog) -> bool {
        let oldest = self.polls.keys().next();
        let unpassed = |number: &u64| log.replica.state.ranges.barriers_from(*number).len();
        oldest.map_or(0, unpassed) < UNPASSED_BARRIERS_MAX
    }

    /// Sends the polls that are due.
    pub(super) fn poll_donors(
        &mut self,
        log: &PartitionLog,
        deliveries: &mut Deliveries,
        ctx: &mut Context<'_>,
    ) {
        let now = ctx.now.since_start;
        let polls = self.polls.iter();
        let due = polls.filter(|(_, poll)| poll.call.is_none() && poll.at <= now);
        for number in due.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.poll_donor(number, log, deliveries, ctx);
        }
    }

    /// Handles the response to a poll; `None` if the poll failed.
    pub(super) fn on_barrier_response(
        &mut self,
        call: RequestId,
        response: Option<&RangeResponse>,
        log: &PartitionLog,
        deliveries: &mut Deliveries,
        ctx: &mut Context<'_>,
    ) {
        let now = ctx.now.since_start;
        let answered = self.polls.iter_mut().find_map(|(number, poll)| {
            let (_, asked) = poll.call.take_if(|(id, _)| *id == call)?;
            Some((*number, poll, asked))
        });
        let Some((number, poll, asked)) = answered else { return };
        poll.backoff = Backoff::new(POLL_BACKOFF_MIN, POLL_BACKOFF_MAX).after(poll.backoff);
        poll.at = now + if poll.resume_after.is_some() { POLL_BACKOFF_MIN } else { poll.backoff };
        if let Some(RangeResponse::Passed(passed)) = response {
            for id in passed.iter().filter(|id| asked.contains(id)) {
                self.stop_at_barrier(id, number.saturating_add(1), now, log, deliveries);
            }
        }
    }

    /// As the donor, returns the subscriptions that have consumed everything before a cession.
    pub(super) fn subscriptions_past(
        &mut self,
        cession: Cession,
        subscriptions: Vec<(SubscriptionId, ChangeIndex)>,
        log: &PartitionLog,
        deliveries: &Deliveries,
    ) -> Vec<SubscriptionId> {
        // In a restored log the cession may be missing, and later barriers may precede its offset.
        // Waiting only for lower stamps excludes cycles even then (rule V8).
        let is_earlier =
            |one: &&Barrier| one.cession.stamp < cession.stamp && one.offset <= cession.offset;
        let state = &log.replica.state;
        let later = state.ranges.barriers_from(0).find(|one| !is_earlier(one)).copied();
        let target = cession.offset.min(later.map_or(state.end, |later| later.offset));
        let mut budget = SKIPPED_MAX.get();
        let passed = subscriptions.into_iter().filter(|(id, created)| {
            let is_later = |number| later.is_some_and(|later| number >= later.number);
            deliveries.served(id).is_some_and(|served| served.created == *created)
                && self.waits_at(id).is_none_or(is_later)
                && self.has_consumed(id, target, &mut budget, log, deliveries)
        });
        passed.map(|(id, _)| id).collect()
    }

    /// Whether the committed cursor covers every message below `target` that is due.
    fn has_consumed(
        &mut self,
        id: &SubscriptionId,
        target: Offset,
        budget: &mut usize,
        log: &PartitionLog,
        deliveries: &Deliveries,
    ) -> bool {
        let Some(cursor) = log.replica.state.cursors.get(id) else { return false };
        let from = self.skipped.get(id).copied().unwrap_or_default();
        let mut next = cursor.first_unacked(from);
        let before = *budget;
        while next < target && *budget > 0 && deliveries.delayed_from(next).next() == Some(next) {
            next = cursor.first_unacked(next.next());
            *budget -= 1;
        }
        if *budget < before {
            self.skipped.insert(id.clone(), next);
        }
        next >= target
    }

    /// Limits a subscription to the first barrier from number `first` on that its cursor is not
    /// beyond, and schedules a poll of that barrier's donor.
    fn stop_at_barrier(
        &mut self,
        id: &SubscriptionId,
        first: u64,
        now: Time,
        log: &PartitionLog,
        deliveries: &mut Deliveries,
    ) {
        let not_before = self.take(id).map_or(now, |known| known.not_before.max(now));
        let state = &log.replica.state;
        let Some(cursor) = state.cursors.get(id) else { return };
        if deliveries.served(id).is_none() {
            return;
        }
        let mut barriers = state.ranges.barriers_from(first);
        let barrier = barriers.find(|barrier| is_held(barrier, cursor.floor(), state.start));
        let barrier = if is_planted("barrier-ignored") { None } else { barrier };
        deliveries.set_limit(id, barrier.map(|barrier| barrier.offset));
        let waits_at = barrier.map(|barrier| barrier.number);
        let progress = BarrierProgress { created: cursor.created(), waits_at, not_before };
        self.subscriptions.insert(id.clone(), progress);
        if let Some(number) = waits_at {
            let new = || Poll { at: not_before, ..Poll::default() };
            let poll = self.polls.entry(number).or_insert_with(new);
            poll.waiting.insert(id.clone());
            poll.at = poll.at.min(not_before);
            poll.backoff = Duration::ZERO;
        }
    }

    /// Asks the donor of one barrier about the next of the subscriptions that wait there.
    fn poll_donor(
        &mut self,
        number: u64,
        log: &PartitionLog,
        deliveries: &mut Deliveries,
        ctx: &mut Context<'_>,
    ) {
        let now = ctx.now.since_start;
        let state = &log.replica.state;
        let Some(poll) = self.polls.get_mut(&number) else { return };
        // The barrier may have been replaced, and restored metadata may predate its donor.
        let barrier = state.ranges.barriers_from(number).next().copied().filter(|barrier| {
            let donor = ctx.resources.view.partition_number(&log.view.topic, barrier.cession.donor);
            barrier.number == number && donor.is_some()
        });
        let after = poll.resume_after.take().map_or(Bound::Unbounded, Bound::Excluded);
        let count_max = POLL_SUBSCRIPTIONS_MAX.applied_to(poll.waiting.len());
        let page = poll.waiting.range((after, Bound::Unbounded)).take(count_max);
        let page: Vec<SubscriptionId> = page.cloned().collect();
        poll.resume_after = page.get(count_max - 1).cloned();
        poll.at = now + POLL_BACKOFF_MIN;
        let mut asked = Vec::new();
        let mut beyond = Vec::new();
        for id in page {
            let floor = state.cursors.get(&id).map(|cursor| cursor.floor());
            let waits = barrier.zip(floor).is_some_and(|(one, at)| is_held(&one, at, state.start));
            let progress = if waits { self.subscriptions.get(&id) } else { None };
            match progress {
                Some(progress) if progress.not_before > now => {}
                Some(progress) => asked.push((id, progress.created)),
                None => beyond.push(id),
            }
        }
        if let Some(Barrier { cession, .. }) = barrier
            && !asked.is_empty()
        {
            let ids = asked.iter().map(|(id, _)| id.clone()).collect();
            let command = RangeCommand::Passed(cession, asked);
            let call = ctx.resources.range_calls.push(&log.view, cession.donor, command, now);
            poll.call = Some((call, ids));
        }
        beyond.iter().for_each(|id| {
            self.stop_at_barrier(id, number.saturating_add(1), now, log, deliveries)
        });
    }
}

/// Whether a barrier has a donor with this number or a higher one. A barrier that restored
/// metadata predates does not count, because no view will show its move.
pub(super) fn has_donor_from(first: u32, log: &PartitionLog, ctx: &Context<'_>) -> bool {
    let view = &ctx.resources.view;
    let topic = &log.view.topic;
    let mut donors = log.replica.state.ranges.barriers_from(0).map(|one| one.cession.donor);
    donors.any(|donor| donor >= first && view.partition_number(topic, donor).is_some())
        && view.settings.has_moved_ranges(topic)
}

/// Whether a cursor may have yet to pass a barrier. A trim moves every cursor to the log's `start`,
/// so only a `floor` above that shows that the subscription has consumed a later message.
fn is_held(barrier: &Barrier, floor: Offset, start: Offset) -> bool {
    floor <= barrier.offset.max(start)
}
