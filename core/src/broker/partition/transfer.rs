//! The move of a key range, as the leaders of its donor and its receiver perform it.
//!
//! Once the metadata records a move, the donor drives it:
//!
//! 1. It sends `Prepare` until the receiver is ready, and keeps accepting the range meanwhile. The
//!    receiver must serve, be able to commit, have disk space, and see the move in its own view
//!    (rule V2).
//! 2. It appends `Ceded`, and from then on refuses publishes to the range (rule V3).
//! 3. When that is committed, it sends the range's newest ids, the producers' sequences and the
//!    writers' lanes, so that the receiver recognizes retries (rule V4).
//! 4. It sends `Acquire`, and the receiver commits `Acquired`.
//! 5. It reports to control until the metadata routes the range to the receiver (rule V5).
//!
//! When a topic with modulo routing [grows](crate::cluster::layout::growth), a donor has several
//! receivers. It takes steps 1, 3 and 4 with one after the other, and the other steps once for all.
//!
//! Only `Ceded` is durable progress. Every later step is idempotent, and a new leader of the donor
//! repeats them all. That leader's view is no older than its predecessor's, so it knows of the move
//! too. A new leader accepts no publish before `Start` commits, because the end of its log may hold
//! a step of the move.
//!
//! # V2. The donor cedes only to a ready receiver
//!
//! *Without it:* a split onto a node that is down stops half of the partition's keys.
//!
//! # V5. The route switches after `Acquired` commits
//!
//! Each step names both partitions by id, so the move starts again if either is restored.
//!
//! *Without it:* a late report switches the route while a restored donor, whose log lacks `Ceded`,
//! still accepts the range.

use std::collections::VecDeque;
use std::time::Duration;

use super::Partition;
use super::barrier::Barriers;
use super::late_sequences::LateSequences;
use super::origin_sequences::OriginSequences;
use super::partition_log::PartitionLog;
use crate::broker::command::{CommandResponse, PartitionContents, RangeCommand, RangeResponse};
use crate::broker::context::Context;
use crate::broker::delivery::Deliveries;
use crate::broker::event::ShardEffect;
use crate::broker::log::{
    BarrierList, Cession, ControlRecord, INHERITANCE_IDS_MAX, INHERITANCE_PRODUCERS_MAX,
    Inheritance, Message, MovedId, MovedLane, MovedSequence, Original, RangeRecord, WINDOW_IDS_MAX,
};
use crate::broker::request::{ReplyTo, Response};
use crate::cluster::event::Report;
use crate::cluster::layout::{MovedKeys, Transfer};
use crate::cluster::metadata::{View, WriteMode};
use crate::error::{AppendError, Refused};
use crate::ids::{EntryIndex, IdHash, RequestId};
use crate::marks::rare_branch;
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The maximum number of ids that move with a range; the newest are chosen. The other half of the
/// receiver's dedup window remains for its own newest ids. Several receivers share this number.
const MOVED_IDS_MAX: usize = WINDOW_IDS_MAX / 2;
/// The wait before the donor repeats a step that failed.
const STEP_BACKOFF: Duration = Duration::from_millis(20);
/// The longest wait between attempts to prepare a receiver that is not ready.
const PREPARE_BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The interval at which the donor repeats its report, because a proposal can be lost.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of commands per receiver that wait for a commit.
const COMMITTING_MAX: Limit<usize> = Limit::new(64, "committing-moves", &[1, 2]);

/// The leader's part in the moves of its partition.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    donation: Option<Box<Donation>>,
    /// The commands of donors that wait for the commit of an entry, in log order.
    committing: VecDeque<(EntryIndex, ReplyTo)>,
    pub(super) late_sequences: LateSequences,
    pub(super) origin_sequences: OriginSequences,
}

/// The transfer that this partition is performing as the donor.
#[derive(Debug)]
struct Donation {
    transfer: Transfer,
    /// The numbers of the partitions that get keys. There is at least one.
    receivers: Vec<u32>,
    step: Step,
    /// The number of this step's commands that the receivers have confirmed.
    confirmed: usize,
    /// The command that awaits its response.
    call: Option<RequestId>,
    /// The time at which to repeat the step.
    retry_at: Option<Time>,
    started: Time,
}

#[derive(Debug)]
enum Step {
    /// A receiver has yet to say that it is ready.
    Preparing,
    /// `Ceded` is appended, and not committed yet.
    Ceding,
    /// Each receiver gets these commands. Once all have confirmed them, the donor reports.
    Sending(Vec<RangeCommand>),
}

/// The slots for which a leader accepts publishes, in a topic whose ranges have moved (rule V3).
pub(super) struct SlotFilter {
    /// The keys that are still routed here, but that the partition has ceded.
    ceded: Option<MovedKeys>,
}

impl Donation {
    /// Returns the step's next command and its receiver, unless all are confirmed.
    fn next_command(&self) -> Option<(u32, RangeCommand)> {
        match &self.step {
            Step::Preparing => {
                let receiver = *self.receivers.get(self.confirmed)?;
                Some((receiver, RangeCommand::Prepare(self.transfer.clone())))
            }
            Step::Ceding => None,
            Step::Sending(commands) => {
                let receiver = *self.receivers.get(self.confirmed / commands.len())?;
                Some((receiver, commands[self.confirmed % commands.len()].clone()))
            }
        }
    }
}

impl Transfers {
    pub(super) fn donating_since(&self) -> Option<Time> {
        self.donation.as_ref().map(|donation| donation.started)
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.donation.as_ref()?.retry_at
    }

    /// Drops the leader's state. The donors repeat the commands whose outcome is unknown.
    pub(super) fn abandon(&mut self, ctx: &mut Context<'_>) {
        self.donation = None;
        self.late_sequences = LateSequences::default();
        self.origin_sequences = OriginSequences::default();
        self.committing.drain(..).for_each(|(_, reply)| ctx.respond(reply, Response::Unknown));
    }

    /// Returns the filter for publishes, or `None` if no range of the topic has ever moved.
    pub(super) fn slot_filter(&self, view: &View, log: &PartitionLog) -> Option<SlotFilter> {
        view.settings.has_moved_ranges(&log.view.topic).then(|| {
            let is_ceded = |transfer: &Transfer| {
                let is_ceding = |donation: &Donation| {
                    donation.transfer == *transfer && matches!(donation.step, Step::Ceding)
                };
                self.donation.as_deref().is_some_and(is_ceding)
                    || log.replica.state.ranges.cession_of(transfer).is_some()
            };
            let transfer = view.transfer_from(&log.view.topic, log.view.number).filter(is_ceded);
            SlotFilter { ceded: transfer.map(|one| view.moved_keys(&one)) }
        })
    }

    /// Takes the next step of the move that the metadata assigns to this partition as the donor.
    pub(super) fn advance(&mut self, log: &PartitionLog, ctx: &mut Context<'_>) {
        let now = ctx.now.since_start;
        let current = ctx.resources.view.transfer_from(&log.view.topic, log.view.number);
        let current = if log.replica.serving() { current } else { None };
        let Some(transfer) = current else {
            self.donation = None;
            return;
        };
        let known = self.donation.take().filter(|known| known.transfer == transfer);
        let mut donation = known.unwrap_or_else(|| {
            let mut receivers = ctx.resources.view.receivers_of(&transfer);
            if is_planted("growth-skips-receivers") {
                receivers.truncate(1);
            }
            Box::new(Donation {
                transfer,
                receivers,
                step: Step::Preparing,
                confirmed: 0,
                call: None,
                retry_at: None,
                started: now,
            })
        });
        if !matches!(donation.step, Step::Sending(_))
            && let Some(cession) = log.replica.state.ranges.cession_of(&donation.transfer)
        {
            donation.step = Step::Sending(commands_after(&donation, cession, log, ctx));
            donation.confirmed = 0;
            // A late response to `Prepare` must not count as one to the first of these commands.
            donation.call = None;
        }
        donation.retry_at.take_if(|at| *at <= now);
        if donation.call.is_none() && donation.retry_at.is_none() {
            if let Some((to, command)) = donation.next_command() {
                donation.call = Some(ctx.resources.range_calls.push(&log.view, to, command, now));
            } else if matches!(donation.step, Step::Sending(_)) {
                let report = Report::RangeAcquired(donation.transfer.clone());
                ctx.effects.push(ShardEffect::Report(report));
                donation.retry_at = Some(now + REPORT_INTERVAL);
            }
        }
        self.donation = Some(donation);
    }

    /// Repeats the donor's step if its backoff has ended.
    pub(super) fn on_timer(&mut self, log: &PartitionLog, ctx: &mut Context<'_>) {
        if self.wakeup().is_some_and(|at| at <= ctx.now.since_start) {
            self.advance(log, ctx);
        }
    }

    /// Continues a move after the commit of one of its records, which is entry `index`.
    pub(super) fn on_range_committed(
        &mut self,
        index: EntryIndex,
        record: &RangeRecord,
        log: &PartitionLog,
        deliveries: &mut Deliveries,
        barriers: &mut Barriers,
        ctx: &mut Context<'_>,
    ) {
        match record {
            // The partition starts from its whole state when it begins to serve.
            _ if !log.replica.serving() => {}
            RangeRecord::Ceded(_) => self.advance(log, ctx),
            RangeRecord::Inherited(_) | RangeRecord::InheritedLanes(_) => {}
            RangeRecord::Copied(_) => {
                for id in log.replica.state.cursors.keys().cloned().collect::<Vec<_>>() {
                    barriers.reset(&id, log, deliveries, ctx);
                }
            }
            RangeRecord::Acquired(cession) => {
                barriers.on_barrier_committed(cession, log, deliveries, ctx)
            }
        }
        while let Some((_, reply)) = self.committing.pop_front_if(|one| one.0 <= index) {
            ctx.respond(reply, range_response(RangeResponse::Done));
        }
    }

    /// Checks that this partition's own view shows it as a receiver of the transfer.
    fn check_receiver(
        &self,
        transfer: &Transfer,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> Result<(), Refused> {
        let view = &ctx.resources.view;
        let own = view.partition_number(&transfer.topic, log.view.number);
        let is_current = view.is_transferring(transfer)
            && own.is_some_and(|own| own.id == log.view.id)
            && view.receivers_of(transfer).contains(&log.view.number);
        let has_room = self.committing.len() < COMMITTING_MAX.get() && !ctx.is_write_backlog_full();
        if is_current && has_room { Ok(()) } else { Err(Refused::NotReady) }
    }

    /// Returns the record that gives a mirrored partition its source's barriers, if they are new.
    fn copied_barriers(
        &self,
        token: u64,
        list: BarrierList,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> Result<Option<RangeRecord>, Refused> {
        let state = &log.replica.state;
        if log.write_mode(ctx) != WriteMode::Mirror(token) {
            return Err(Refused::Append(AppendError::NotMirrored));
        }
        if !list.fits(state.end) {
            return Err(Refused::Append(AppendError::InvalidCopy));
        }
        if self.committing.len() >= COMMITTING_MAX.get() || !ctx.may_write() {
            return Err(Refused::NotReady);
        }
        Ok((list != state.ranges.barrier_list()).then_some(RangeRecord::Copied(list)))
    }
}

impl Partition {
    /// Starts or ends this partition's part as a donor, after a change of the topic's moves.
    pub(in crate::broker) fn advance_transfer(&mut self, ctx: &mut Context<'_>) {
        self.transfers.advance(&self.log, ctx);
    }

    /// Handles the response to a command that this partition sent.
    pub(in crate::broker) fn on_range_response(
        &mut self,
        call: RequestId,
        response: &Response,
        ctx: &mut Context<'_>,
    ) {
        let result = if let Response::Command(response) = response
            && let CommandResponse::Range(result) = &**response
        {
            Some(result)
        } else {
            None
        };
        let donation = self.transfers.donation.as_mut();
        let Some(donation) = donation.filter(|donation| donation.call == Some(call)) else {
            return self.barriers.on_barrier_response(
                call,
                result,
                &self.log,
                &mut self.deliveries,
                ctx,
            );
        };
        donation.call = None;
        let now = ctx.now.since_start;
        let is_done = result == Some(&RangeResponse::Done);
        match donation.step {
            Step::Preparing if is_done && donation.confirmed + 1 < donation.receivers.len() => {
                donation.confirmed += 1;
            }
            Step::Preparing if is_done && ctx.may_write() && !self.log.view.frozen => {
                if ctx.resources.view.is_transferring(&donation.transfer) {
                    rare_branch("range-ceded", Some(self.log.view.id));
                    donation.step = Step::Ceding;
                    let record = RangeRecord::Ceded(donation.transfer.clone());
                    self.log.write_control_records(vec![ControlRecord::Range(record.into())], ctx);
                }
            }
            Step::Preparing => {
                // The receivers that were ready may not be so after a long wait.
                donation.confirmed = 0;
                let backoff = now.since(donation.started) / 4;
                donation.retry_at = Some(now + backoff.clamp(STEP_BACKOFF, PREPARE_BACKOFF_MAX));
            }
            Step::Sending(_) if is_done => donation.confirmed += 1,
            Step::Sending(_) | Step::Ceding => donation.retry_at = Some(now + STEP_BACKOFF),
        }
        self.transfers.advance(&self.log, ctx);
    }

    /// Executes a command from another partition of the topic.
    pub(in crate::broker) fn on_range_command(
        &mut self,
        reply: ReplyTo,
        command: RangeCommand,
        ctx: &mut Context<'_>,
    ) {
        let record = match command {
            _ if !self.log.replica.serving() => Err(self.log.not_serving()),
            RangeCommand::Passed(cession, subscriptions) => {
                let passed = self.barriers.subscriptions_past(
                    cession,
                    subscriptions,
                    &self.log,
                    &self.deliveries,
                );
                return ctx.respond(reply, range_response(RangeResponse::Passed(passed)));
            }
            RangeCommand::ReadBarriers => {
                let list = RangeResponse::Barriers(self.log.replica.state.ranges.barrier_list());
                return self.fenced.respond(reply, range_response(list), &self.log, ctx);
            }
            RangeCommand::ReadContents => {
                let state = &self.log.replica.state;
                let contents = RangeResponse::Contents(PartitionContents {
                    start: state.first_deliverable(),
                    end: state.end,
                    has_kafka_records: state.create_times.is_some(),
                });
                return self.fenced.respond(reply, range_response(contents), &self.log, ctx);
            }
            RangeCommand::CopyBarriers(token, list) => {
                self.transfers.copied_barriers(token, list, &self.log, ctx)
            }
            RangeCommand::Follow(cession)
                if self.log.replica.state.ranges.has_acquired(&cession) =>
            {
                Ok(None)
            }
            RangeCommand::Follow(cession) => {
                let is_ready = self.transfers.committing.len() < COMMITTING_MAX.get()
                    && !self.log.view.frozen
                    && ctx.may_write()
                    && self.barriers.has_room_for_barrier(&self.log);
                if is_ready {
                    Ok(Some(RangeRecord::Acquired(cession)))
                } else {
                    Err(Refused::NotReady)
                }
            }
            RangeCommand::Prepare(transfer) => {
                let is_ready = !self.log.view.frozen
                    && ctx.may_write()
                    && self.barriers.has_room_for_barrier(&self.log);
                let ready = if is_ready { Ok(None) } else { Err(Refused::NotReady) };
                self.transfers.check_receiver(&transfer, &self.log, ctx).and(ready)
            }
            RangeCommand::Inherit(transfer, inheritance) => self
                .transfers
                .check_receiver(&transfer, &self.log, ctx)
                .and_then(|()| inherited_record(inheritance, &self.log)),
            RangeCommand::InheritLanes(transfer, lanes) => self
                .transfers
                .check_receiver(&transfer, &self.log, ctx)
                .and_then(|()| inherited_lanes_record(lanes)),
            RangeCommand::Acquire(transfer, cession) => {
                self.transfers.check_receiver(&transfer, &self.log, ctx).map(|()| {
                    (!self.log.replica.state.ranges.has_acquired(&cession)).then(|| {
                        let keys = ctx.resources.view.moved_keys(&transfer);
                        let now = ctx.now.since_start;
                        self.transfers.late_sequences.track(transfer.pending, keys, now);
                        RangeRecord::Acquired(cession)
                    })
                })
            }
        };
        match record {
            Err(refused) => ctx.refuse(reply, refused),
            Ok(None) => ctx.respond(reply, range_response(RangeResponse::Done)),
            Ok(Some(record)) => {
                self.transfers.committing.push_back((self.log.replica.last().next(), reply));
                self.log.write_control_records(vec![ControlRecord::Range(record.into())], ctx);
            }
        }
    }
}

impl PartitionLog {
    /// Whether a publish that is admitted now cannot be rejected because of a move.
    pub(in crate::broker) fn keeps_its_range(&self, view: &View) -> bool {
        self.replica.serving() && view.transfer_from(&self.view.topic, self.view.number).is_none()
    }
}

/// Checks that a message belongs in this partition now. The entry shard retries it otherwise.
pub(super) fn check_slot(
    filter: &SlotFilter,
    message: &Message,
    view: &View,
    log: &PartitionLog,
) -> Result<(), Refused> {
    if !log.replica.serving() {
        // The uncommitted end of the log may hold `Ceded`, or inherited ids.
        return Err(if log.view.frozen { Refused::Frozen } else { Refused::NotReady });
    }
    let key = message.key.as_deref();
    let slot = message.slot();
    let is_routed_here = view.partition_for(&log.view.topic, key, || slot) == Some(log.view.id);
    let is_ceded = filter.ceded.as_ref().is_some_and(|keys| keys.contains(key, slot));
    if is_routed_here && !is_ceded { Ok(()) } else { Err(Refused::NotReady) }
}

/// Looks for a copy of a message that was stored before its range moved here (rule V4). The message
/// must not be in this log.
///
/// # Errors
///
/// [`Refused::NumberPassed`] if the producer had a higher sequence number there.
pub(super) fn find_moved(
    id: IdHash,
    message: &Message,
    log: &PartitionLog,
) -> Result<Option<Original>, Refused> {
    let state = &log.replica.state;
    if state.ranges.is_empty() {
        return Ok(None);
    }
    if let Some(original) = state.dedup.find_inherited(id) {
        return Ok(Some(original));
    }
    let Some(sequence) = &message.sequence else { return Ok(None) };
    let number = sequence.number;
    let latest = state.ranges.producer(&sequence.producer);
    match latest {
        Some(latest) if latest.number == number => Ok(Some(latest.original)),
        Some(MovedSequence { number: newest, .. }) if newest > number => {
            Err(Refused::NumberPassed { number, newest })
        }
        Some(_) | None => Ok(None),
    }
}

/// Returns the record for the part of an inheritance that is new here, if any.
fn inherited_record(
    mut inheritance: Inheritance,
    log: &PartitionLog,
) -> Result<Option<RangeRecord>, Refused> {
    if !inheritance.is_within_limits() {
        return Err(Refused::TooLargeToForward);
    }
    let dedup = &log.replica.state.dedup;
    inheritance.ids.retain(|moved| !dedup.contains(moved.id));
    Ok((inheritance != Inheritance::default()).then_some(RangeRecord::Inherited(inheritance)))
}

fn inherited_lanes_record(lanes: Vec<MovedLane>) -> Result<Option<RangeRecord>, Refused> {
    if lanes.iter().map(MovedLane::weight).sum::<usize>() > INHERITANCE_IDS_MAX.normal() {
        return Err(Refused::TooLargeToForward);
    }
    Ok(Some(RangeRecord::InheritedLanes(lanes)))
}

/// Builds the commands that pass on the writers' lanes. A lane is never divided.
fn lane_commands(transfer: &Transfer, log: &PartitionLog) -> impl Iterator<Item = RangeCommand> {
    let lanes = log.replica.state.lanes.moved(log.view.number as u16);
    let mut lanes = lanes.filter(|_| !is_planted("moved-lanes-forgotten")).peekable();
    std::iter::from_fn(move || {
        let mut part = vec![lanes.next()?];
        let mut weight = part[0].weight();
        while let Some(lane) = lanes.next_if(|it| weight + it.weight() <= INHERITANCE_IDS_MAX.get())
        {
            weight += lane.weight();
            part.push(lane);
        }
        Some(RangeCommand::InheritLanes(transfer.clone(), part))
    })
}

/// Builds the commands that follow a committed `Ceded`.
fn commands_after(
    donation: &Donation,
    cession: Cession,
    log: &PartitionLog,
    ctx: &Context<'_>,
) -> Vec<RangeCommand> {
    let state = &log.replica.state;
    let transfer = &donation.transfer;
    let number = log.view.number as u16;
    let count_max = MOVED_IDS_MAX / donation.receivers.len();
    let mut ids: Vec<MovedId> = match ctx.resources.view.moved_keys(transfer) {
        MovedKeys::Slots(slots) => state.dedup.newest_in(slots, number).take(count_max).collect(),
        // The window does not know the keys of its ids, so every receiver gets the same ones.
        // Those that other donors have just sent must not displace this partition's own.
        MovedKeys::Remainder { .. } => {
            let all = || state.dedup.newest_in(0..=u64::MAX, number);
            let own = all().filter(|one| one.original.partition == number);
            let inherited = all().filter(|one| one.original.partition != number);
            own.chain(inherited).take(count_max).collect()
        }
    };
    ids.reverse();
    if is_planted("moved-ids-forgotten") {
        ids.clear();
    }
    // A producer may use any key, so all of them are sent. The receiver keeps the last ones.
    let own = state.producers.least_recent_first().map(|(id, latest)| {
        let original = Original { partition: number, offset: latest.offset };
        (id, MovedSequence { number: latest.number, original })
    });
    let producers = state.ranges.producers().chain(own);
    let producers: Vec<_> = producers.map(|(id, latest)| (id.clone(), latest)).collect();
    let mut ids = ids.chunks(INHERITANCE_IDS_MAX.applied_to(ids.len()));
    let mut producers = producers.chunks(INHERITANCE_PRODUCERS_MAX.applied_to(producers.len()));
    let parts = std::iter::from_fn(|| {
        let ids = ids.next().unwrap_or_default().to_vec();
        let part = Inheritance { ids, producers: producers.next().unwrap_or_default().to_vec() };
        (part != Inheritance::default()).then(|| RangeCommand::Inherit(transfer.clone(), part))
    });
    let acquire = RangeCommand::Acquire(transfer.clone(), cession);
    parts.chain(lane_commands(transfer, log)).chain([acquire]).collect()
}

fn range_response(response: RangeResponse) -> Response {
    Response::Command(CommandResponse::Range(response).into())
}
