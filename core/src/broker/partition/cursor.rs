//! Cursor commands: reading, committing, resetting and assigning a cursor (rules N7 to N10).
//!
//! A cursor has at most one uncommitted change, and further commands wait for it. Except for a
//! report, a response to a client waits for the commit of an entry that was appended after the
//! command arrived, which also confirms that this node still leads (rule R9).
//!
//! # N10. Offsets are answered after a commit
//!
//! A commit or reset first writes the pending acks, and is answered once the leader is confirmed
//! (R9). A plain read is not confirmed, so an isolated leader may report an old offset.
//!
//! *Without it:* an isolated leader confirms an unchanged offset, which its successor has already
//! passed.

use std::collections::VecDeque;
use std::time::Duration;

use super::Partition;
use super::committed_offset::{differs_for_kafka, record_offset, respond_with_offset};
use super::partition_log::PartitionLog;
use super::position::{OldestTimes, respond_with_acks};
use crate::broker::command::{CursorAction, CursorCommand, CursorTarget, Handoff};
use crate::broker::context::Context;
use crate::broker::delivery::Deliveries;
use crate::broker::log::{Assignment, ControlRecord, CursorChange, CursorChangeKind, RangeSet};
use crate::broker::request::{ReplyTo, Response};
use crate::cluster::metadata::WriteMode;
use crate::error::{AppendError, GroupError, Refused};
use crate::ids::{EntryIndex, Generation, MemberId, Offset, RequestId, SubscriptionId};
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The longest wait of a cursor command, for an earlier change and then for its own commit.
const CURSOR_WAIT: Duration = Duration::from_secs(3);
/// The maximum cursor commands in progress per partition.
const CURSOR_COMMANDS_MAX: Limit<usize> = Limit::new(4_096, "cursor-commands", &[1, 2]);

/// The leader's cursor commands in progress, and the settle requests that await their commit.
#[derive(Debug, Default)]
pub(super) struct CursorRequests {
    /// Commands that wait for their cursor to be created or changed.
    queued: VecDeque<QueuedCommand>,
    decided: VecDeque<DecidedCommand>,
    /// The last entry that a decided command waits for. It may not be appended yet.
    awaited: EntryIndex,
    /// Settle requests, each with the last entry that records it and its deadline.
    settlements: VecDeque<(EntryIndex, Time, RequestId)>,
    /// Whether the response to the current settle request must wait for the commit of its entries.
    pub(super) settlement_needs_commit: bool,
    pub(super) oldest: OldestTimes,
}

/// A command that has not been applied to its cursor yet.
#[derive(Debug)]
struct QueuedCommand {
    deadline: Time,
    reply: ReplyTo,
    command: CursorCommand,
    /// The sender's token, if the sender is a mirror.
    mirror: Option<u64>,
}

/// A command whose response waits for the commit of an entry.
#[derive(Debug)]
struct DecidedCommand {
    index: EntryIndex,
    deadline: Time,
    reply: ReplyTo,
    command: CursorCommand,
    /// Whether the command changed the cursor, or the reason for its rejection.
    outcome: Result<bool, Refused>,
}

impl DecidedCommand {
    /// Responds without the commit.
    fn abandon(self, ctx: &mut Context<'_>) {
        match self.outcome {
            Ok(true) => ctx.respond(self.reply, Response::Unknown),
            Ok(false) | Err(_) => ctx.refuse(self.reply, Refused::NotReady),
        }
    }
}

impl CursorRequests {
    /// Ends the requests whose deadline is at or before `now`.
    fn expire(&mut self, now: Time, ctx: &mut Context<'_>) {
        while let Some(queued) = self.queued.pop_front_if(|one| one.deadline <= now) {
            ctx.refuse(queued.reply, Refused::NotReady);
        }
        while let Some(decided) = self.decided.pop_front_if(|one| one.deadline <= now) {
            decided.abandon(ctx);
        }
        let settlements = &mut self.settlements;
        while let Some((.., request)) = settlements.pop_front_if(|(_, until, _)| *until <= now) {
            ctx.resources.settlements.push_back((request, false));
        }
    }

    /// Ends all requests, because this node no longer leads the partition.
    pub(super) fn abandon(&mut self, ctx: &mut Context<'_>) {
        std::mem::take(self).expire(Time(u64::MAX), ctx);
    }

    fn len(&self) -> usize {
        self.queued.len() + self.decided.len()
    }

    /// Starts the commands whose cursor has become available, and responds to committed ones.
    pub(super) fn advance(
        &mut self,
        log: &mut PartitionLog,
        deliveries: &mut Deliveries,
        ctx: &mut Context<'_>,
    ) {
        // Responses go first, because they report the cursor before any later change.
        self.complete(log, deliveries, ctx);
        if !self.queued.is_empty() {
            for queued in std::mem::take(&mut self.queued) {
                self.start(queued, log, deliveries, ctx);
            }
            self.complete(log, deliveries, ctx);
        }
    }

    /// Ends overdue requests, completes drains, and appends the entry that responses wait for.
    pub(super) fn on_timer(
        &mut self,
        log: &mut PartitionLog,
        deliveries: &mut Deliveries,
        ctx: &mut Context<'_>,
    ) {
        self.expire(ctx.now.since_start, ctx);
        while ctx.may_record()
            && let Some(id) = deliveries.next_drained().cloned()
        {
            let current = assignment_of(&id, deliveries);
            let granted = Assignment { owner: current.target, ..current };
            start_epoch(&id, CursorChangeKind::Assign(granted), log, deliveries, ctx);
        }
        if !log.replica.leading() {
            self.abandon(ctx);
        } else if self.awaited > log.replica.last() {
            log.write_control_records(vec![ControlRecord::NO_OP], ctx);
        }
    }

    /// The next time at which `on_timer` has work to do.
    pub(super) fn wakeup(
        &self,
        now: Time,
        may_write: bool,
        log: &PartitionLog,
        deliveries: &Deliveries,
    ) -> Option<Time> {
        let CursorRequests { queued, decided, awaited, settlements, .. } = self;
        if *awaited > log.replica.last() || may_write && deliveries.next_drained().is_some() {
            return Some(now);
        }
        let deadlines = [
            queued.front().map(|one| one.deadline),
            decided.front().map(|one| one.deadline),
            settlements.front().map(|&(_, deadline, _)| deadline),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Defers the response to a settle request until its entries are committed, if it has a
    /// member's nack (rule N12) or comes from a share group (rule Q18). Returns whether it did.
    pub(super) fn hold_until_committed(
        &mut self,
        request: RequestId,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> bool {
        let needs_commit = std::mem::take(&mut self.settlement_needs_commit);
        let last = log.replica.last();
        if !needs_commit || last <= log.replica.commit() {
            return false;
        }
        let deadline = ctx.now.since_start + CURSOR_WAIT;
        self.settlements.push_back((last, deadline, request));
        true
    }

    fn complete(&mut self, log: &PartitionLog, deliveries: &Deliveries, ctx: &mut Context<'_>) {
        let commit = log.replica.commit();
        let confirmed =
            if is_planted("cursor-answered-early") { log.replica.last() } else { commit };
        while let Some(done) = self.decided.pop_front_if(|one| one.index <= confirmed) {
            match done.outcome {
                Ok(_) if done.command.action.is_of_kafka() => {
                    respond_with_offset(done.reply, &done.command, log, ctx);
                }
                Ok(_) if done.command.action == CursorAction::ReadAcks => {
                    respond_with_acks(done.reply, &done.command, log, deliveries, ctx);
                }
                Ok(_) => {
                    self.respond_with_position(done.reply, &done.command, log, deliveries, ctx)
                }
                Err(refused) => ctx.refuse(done.reply, refused),
            }
        }
        let settlements = &mut self.settlements;
        while let Some((.., request)) = settlements.pop_front_if(|(index, ..)| *index <= commit) {
            ctx.resources.settlements.push_back((request, true));
        }
    }

    fn start(
        &mut self,
        queued: QueuedCommand,
        log: &mut PartitionLog,
        deliveries: &mut Deliveries,
        ctx: &mut Context<'_>,
    ) {
        if let Err(refused) = check_cursor_command(&queued.command, queued.mirror, log, ctx) {
            return ctx.refuse(queued.reply, refused);
        }
        if deliveries.settled_cursor(&queued.command.subscription).is_none() {
            return self.queued.push_back(queued);
        }
        let QueuedCommand { reply, command, mirror, .. } = queued;
        // Without other replicas, no other node can have taken over. A repeated assignment is
        // already committed, so the coordinator's polls write nothing. Nor do those of a monitor.
        let is_poll = matches!(command.action, CursorAction::Assign { .. } | CursorAction::Report);
        let last = log.replica.last();
        let needs_fence = log.view.replicas.len() > 1 && !is_poll;
        let fence = if needs_fence { last.next() } else { last };
        let outcome = decide(&command, mirror, log, deliveries, ctx);
        if ctx.may_record() && deliveries.has_unwritten_acks(&command.subscription) {
            write_acks(log, deliveries, ctx);
        }
        let index = fence.max(log.replica.last());
        let deadline = ctx.now.since_start + CURSOR_WAIT;
        self.awaited = self.awaited.max(index);
        self.decided.push_back(DecidedCommand { index, deadline, reply, command, outcome });
    }
}

impl Partition {
    /// Executes a cursor command, and responds once its effect is committed.
    ///
    /// `mirror` is the sender's token, if the sender is a mirror.
    pub(in crate::broker) fn on_cursor_command(
        &mut self,
        reply: ReplyTo,
        command: CursorCommand,
        mirror: Option<u64>,
        ctx: &mut Context<'_>,
    ) {
        if CURSOR_COMMANDS_MAX.is_reached(self.cursor_requests.len()) {
            let why = "4096 offset requests are in progress in this partition; retry later";
            return ctx.refuse(reply, Refused::Overloaded(why));
        }
        let deadline = ctx.now.since_start + CURSOR_WAIT;
        self.cursor_requests.start(
            QueuedCommand { deadline, reply, command, mirror },
            &mut self.log,
            &mut self.deliveries,
            ctx,
        );
        self.cursor_requests.complete(&self.log, &self.deliveries, ctx);
    }

    /// Serves a subscription again once the change that suspended it is committed.
    pub(super) fn on_cursor_changed(&mut self, change: &CursorChange, ctx: &mut Context<'_>) {
        if matches!(change.kind, CursorChangeKind::Restart(_)) {
            self.barriers.on_cursor_reset(&change.subscription, ctx.now.since_start);
        }
        if self.deliveries.on_change_committed(&change.subscription) {
            if matches!(change.kind, CursorChangeKind::Assign(_)) {
                // A new owner asks the donors at once: no reset is on its way to them.
                self.barriers.remove(&change.subscription);
            }
            self.serve(&change.subscription, None, ctx);
        }
    }

    /// Creates a group's cursor anew if the group took the topic back before the drop committed.
    pub(super) fn on_cursor_dropped(&mut self, id: &SubscriptionId, ctx: &mut Context<'_>) {
        let view = &ctx.resources.view;
        if let Some(group) = view.subscriptions.get(id)
            && view.settings.is_group(id)
            && group.matched.contains(&self.log.view.topic)
        {
            let group = group.clone();
            self.ensure_cursor(&group, ctx);
        }
    }

    /// Writes the acknowledgements of the current settle request, whose response must then wait for
    /// the commit (rule Q18). Returns `false` if the disk has no space for them.
    pub(in crate::broker) fn write_settlements(&mut self, ctx: &mut Context<'_>) -> bool {
        if !ctx.may_record() {
            return false;
        }
        write_acks(&mut self.log, &mut self.deliveries, ctx);
        self.cursor_requests.settlement_needs_commit = true;
        true
    }
}

/// Checks a command against this node's role and view.
fn check_cursor_command(
    command: &CursorCommand,
    mirror: Option<u64>,
    log: &PartitionLog,
    ctx: &Context<'_>,
) -> Result<(), Refused> {
    let view = &ctx.resources.view;
    let id = &command.subscription;
    if !log.replica.serving() {
        return Err(log.not_serving());
    }
    if view.version < command.created {
        return Err(Refused::NotReady);
    }
    // A queued command passes here again, so it cannot outlast a promotion (rule F14a), nor the
    // first local use of its consumer (rule F14b).
    if let Some(token) = mirror
        && (log.write_mode(ctx) != WriteMode::Mirror(token)
            || view.settings.is_local_consumer(id, token))
    {
        return Err(Refused::Append(AppendError::NotMirrored));
    }
    let subscription = view.subscriptions.get(id).filter(|it| it.created == command.created);
    match subscription.map(|it| it.matched.contains(&log.view.topic)) {
        // The sender's view may be the first to show the group's new topic.
        Some(false) if view.settings.is_group(id) => Err(Refused::NotReady),
        None | Some(false) => Err(Refused::NoSubscription(id.clone())),
        Some(true) if log.view.frozen => Err(Refused::Frozen),
        Some(true) => Ok(()),
    }
}

/// Applies a command to its cursor, and returns whether it changed anything.
fn decide(
    command: &CursorCommand,
    mirror: Option<u64>,
    log: &mut PartitionLog,
    deliveries: &mut Deliveries,
    ctx: &mut Context<'_>,
) -> Result<bool, Refused> {
    let id = &command.subscription;
    match command.action {
        CursorAction::Read
        | CursorAction::Report
        | CursorAction::ReadOffset
        | CursorAction::ReadAcks => Ok(false),
        CursorAction::Acknowledge(ref ranges) => {
            acknowledge_ranges(id, ranges, log, deliveries, ctx)
        }
        CursorAction::RecordOffset(stamp, ref commit) => {
            let stamp = if mirror.is_some() { None } else { Some(stamp) };
            record_offset(command, stamp, commit.clone(), log, deliveries, ctx)
        }
        CursorAction::Commit { offset, generation, member } => {
            check_committer(id, generation, member, log, deliveries).map_err(Refused::Group)?;
            commit_offset(id, offset, log, deliveries, ctx)
        }
        CursorAction::Reset(target) => {
            require_space(ctx)?;
            let at = match target {
                CursorTarget::Earliest => Offset(0),
                CursorTarget::Latest => log.replica.log_end(),
                CursorTarget::Offset(offset) => offset.min(log.replica.log_end()),
            };
            start_epoch(id, CursorChangeKind::Restart(at), log, deliveries, ctx);
            Ok(true)
        }
        CursorAction::Assign { .. } if !ctx.resources.view.settings.is_group(id) => {
            Err(Refused::Group(GroupError::NotAGroup(id.clone())))
        }
        CursorAction::Assign { generation, owner, handoff } => {
            assign(id, generation, owner, handoff, log, deliveries, ctx)
        }
    }
}

fn assignment_of(id: &SubscriptionId, deliveries: &Deliveries) -> Assignment {
    let cursor = deliveries.settled_cursor(id);
    cursor.map(|cursor| cursor.ownership().assignment).unwrap_or_default()
}

fn check_committer(
    id: &SubscriptionId,
    generation: Option<Generation>,
    member: Option<MemberId>,
    log: &PartitionLog,
    deliveries: &Deliveries,
) -> Result<(), GroupError> {
    let Assignment { generation: current, owner, .. } = assignment_of(id, deliveries);
    if let Some(given) = generation.filter(|given| *given < current) {
        return Err(GroupError::StaleGeneration { given, current });
    }
    if member.is_some() && member != owner {
        return Err(GroupError::NotOwner(log.view.number));
    }
    Ok(())
}

fn commit_offset(
    id: &SubscriptionId,
    offset: Offset,
    log: &mut PartitionLog,
    deliveries: &mut Deliveries,
    ctx: &mut Context<'_>,
) -> Result<bool, Refused> {
    let state = &log.replica.state;
    let end = log.replica.log_end();
    if offset > end {
        return Err(Refused::Group(GroupError::OffsetBeyondEnd { offset, end }));
    }
    let removed = state.carried.gaps(offset, state.start).at(offset);
    let offset = removed.map_or(offset, |(_, next_retained)| next_retained);
    let floor = deliveries.settled_cursor(id).map_or(offset, |cursor| cursor.floor());
    let restarts = offset < floor || offset == floor && differs_for_kafka(id, log, ctx);
    if offset != floor || restarts || deliveries.has_unwritten_acks(id) {
        require_space(ctx)?;
    }
    if offset > floor {
        deliveries.acknowledge_below(id, offset, ctx.now.since_start);
    } else if restarts {
        start_epoch(id, CursorChangeKind::Restart(offset), log, deliveries, ctx);
    }
    Ok(offset != floor || restarts)
}

fn acknowledge_ranges(
    id: &SubscriptionId,
    ranges: &[(Offset, Offset)],
    log: &PartitionLog,
    deliveries: &mut Deliveries,
    ctx: &mut Context<'_>,
) -> Result<bool, Refused> {
    let Some(cursor) = deliveries.settled_cursor(id) else { return Ok(false) };
    let mut new: RangeSet = RangeSet::default();
    for &(first, end) in ranges {
        new.insert(cursor.first_unacked(first), end.min(log.replica.state.end));
    }
    if new.first().is_none() {
        return Ok(false);
    }
    require_space(ctx)?;
    deliveries.acknowledge_ranges(id, &new, ctx.now.since_start);
    Ok(true)
}

fn assign(
    id: &SubscriptionId,
    generation: Generation,
    target: Option<MemberId>,
    handoff: Handoff,
    log: &mut PartitionLog,
    deliveries: &mut Deliveries,
    ctx: &mut Context<'_>,
) -> Result<bool, Refused> {
    let current = assignment_of(id, deliveries);
    let drains = handoff == Handoff::Drain && deliveries.leases_of(id) > 0;
    let owner = if drains { current.owner } else { target };
    let assignment = Assignment { generation, owner, target };
    if generation < current.generation || assignment == current {
        return Ok(false);
    }
    require_space(ctx)?;
    let change = CursorChangeKind::Assign(assignment);
    if owner == current.owner {
        deliveries.reassign(id, assignment);
        write_cursor_change(id, change, log, deliveries, ctx);
        return Ok(true);
    }
    if matches!(handoff, Handoff::Expire | Handoff::Replace) {
        let attempts = deliveries.expire_all(id, handoff, ctx.input_time());
        log.write_control_records(attempts, ctx);
    }
    start_epoch(id, change, log, deliveries, ctx);
    Ok(true)
}

/// Writes the acknowledgements of the current epoch, and then the change that ends it.
fn start_epoch(
    id: &SubscriptionId,
    kind: CursorChangeKind,
    log: &mut PartitionLog,
    deliveries: &mut Deliveries,
    ctx: &mut Context<'_>,
) {
    write_acks(log, deliveries, ctx);
    write_cursor_change(id, kind, log, deliveries, ctx);
    deliveries.suspend(id);
}

pub(super) fn write_acks(
    log: &mut PartitionLog,
    deliveries: &mut Deliveries,
    ctx: &mut Context<'_>,
) {
    let records = deliveries.flush_now();
    log.write_control_records(records, ctx);
}

fn write_cursor_change(
    id: &SubscriptionId,
    kind: CursorChangeKind,
    log: &mut PartitionLog,
    deliveries: &Deliveries,
    ctx: &mut Context<'_>,
) {
    let Some(created) = deliveries.served(id).map(|served| served.created) else { return };
    let change = CursorChange { subscription: id.clone(), created, kind };
    log.write_control_records(vec![ControlRecord::CursorChanged(Box::new(change))], ctx);
}

fn require_space(ctx: &Context<'_>) -> Result<(), Refused> {
    if ctx.may_record() { Ok(()) } else { Err(Refused::DiskFull) }
}
