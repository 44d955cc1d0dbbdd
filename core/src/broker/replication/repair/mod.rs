//! Repairs unreadable entries in place, from any replica that has them (rule P8).
//!
//! A *pass* visits the holes in order. It reads each from the local disk, asks the other replicas
//! for it, and then tries the next entry, because a failed read names only its first one. A pass
//! that verifies the log visits every entry. Nothing is stored about a pass: after a crash, the
//! holes are found again.

mod outcome;
mod patch;

use std::collections::BTreeSet;
use std::time::Duration;

use super::message::APPEND_BYTES_MAX;
use super::{Action, Replication, ReplicationContext};
use crate::broker::log::{Gap, Header, Record, Replica};
use crate::error::ReadFailure;
use crate::ids::{DiskId, EntryIndex, Epoch, Offset};
use crate::marks::rare_branch;
use crate::time::Time;

/// The size of a read that returns one entry, even from within an atomic batch.
pub const SINGLE_ENTRY: usize = 0;

/// The repair state of one replica.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    pass: Option<Box<Pass>>,
    /// The time at which holes that are left get another pass, and the pause before it.
    retry: (Time, Duration),
    /// The accepted epoch that the disk held at the start.
    stored_epoch: Epoch,
    /// The runs of entries that every replica lacked in the last pass.
    lost: Vec<Gap>,
    /// The runs whose loss an operator has accepted.
    accepted: Vec<Gap>,
    /// The replicas that answered the last pass, and could not fill its holes.
    exhausted: BTreeSet<DiskId>,
    /// The time since which a suspended replica has seen no sign of a working leader.
    leaderless_since: Option<Time>,
    /// Whether a suspended recovery has ended since the last `take_resumed`.
    has_resumed: bool,
    /// The verification that surplus replicas wait for.
    surplus_check: Option<u64>,
    /// The number of replicas before any became surplus.
    former_count: Option<usize>,
}

#[derive(Debug)]
struct Pass {
    started: Time,
    /// The entry that is being visited.
    index: EntryIndex,
    step: Step,
    /// The verification that the pass completes, and the last entry that it covers.
    verifies: Option<(u64, EntryIndex)>,
    /// The number of patches since the last intact entry. Requests grow with it.
    streak: u32,
    /// The last entry up to which each is read alone.
    singles_until: EntryIndex,
    /// The replicas that have not answered in time.
    silent: BTreeSet<DiskId>,
    /// The first entry of the current run that no replica supplied, and the offset before it.
    run: Option<(EntryIndex, Option<Offset>)>,
    gaps: Vec<Gap>,
}

#[derive(Debug)]
enum Step {
    /// Reads this many bytes from the local disk.
    Reading(usize),
    /// Reads the entry before a run that no replica supplied, for its offset.
    ReadingPrevious,
    /// Waits for the response to the last of these requests, each with its size.
    Asking { requests: Vec<(DiskId, usize)>, deadline: Time },
    /// Waits for the write with this number.
    Writing(u64, Vec<Record>),
}

impl Repair {
    pub(super) fn new(stored_epoch: Epoch) -> Self {
        Self { stored_epoch, ..Self::default() }
    }
}

impl Pass {
    /// Ends the current run before `self.index`, whose header is `next` if the log has it.
    fn close_run(&mut self, next: Option<&Header>, replica: &Replica) {
        if let Some((first, start)) = self.run.take() {
            self.gaps.extend(replica.gap(first..self.index, start, next));
        }
    }
}

impl Replication {
    /// Starts a pass if one is due, or handles the timeout of its request.
    pub(super) fn poll_repair(&mut self, ctx: &mut ReplicationContext<'_>) {
        ctx.replica.prune_holes();
        if self.repair_wakeup(ctx.now, ctx.replica).is_none_or(|at| at > ctx.now) {
            return;
        }
        if let Some(pass) = self.repair.pass.take() {
            return self.on_request_timeout(pass, ctx);
        }
        let last = ctx.replica.persisted();
        let holes = &mut ctx.replica.holes;
        holes.has_news = false;
        let pass = Pass {
            started: ctx.now,
            index: EntryIndex(0),
            step: Step::Reading(SINGLE_ENTRY),
            verifies: (holes.requested > holes.verified).then_some((holes.requested, last)),
            streak: 0,
            singles_until: EntryIndex(0),
            silent: BTreeSet::new(),
            run: None,
            gaps: Vec::new(),
        };
        self.visit_next(Box::new(pass), ctx);
    }

    pub(super) fn repair_wakeup(&self, now: Time, replica: &Replica) -> Option<Time> {
        let holes = &replica.holes;
        match self.repair.pass.as_ref().map(|pass| &pass.step) {
            Some(Step::Asking { deadline, .. }) => Some(*deadline),
            Some(Step::Reading(_) | Step::ReadingPrevious | Step::Writing(..)) => None,
            None if holes.has_news => Some(now),
            None if holes.is_empty() && holes.requested == holes.verified => None,
            None => Some(self.repair.retry.0),
        }
    }

    /// Visits the first entry from `pass.index` on that needs it, or ends the pass.
    fn visit_next(&mut self, mut pass: Box<Pass>, ctx: &mut ReplicationContext<'_>) {
        ctx.replica.prune_holes();
        let replica = &*ctx.replica;
        if (pass.streak > 0 || pass.run.is_some()) && replica.stores(pass.index) {
            return self.read_own(pass, Step::Reading(SINGLE_ENTRY), ctx);
        }
        pass.close_run(None, replica);
        let hole = replica.holes.next_from(pass.index);
        let is_covered = |index: &EntryIndex| pass.verifies.is_some_and(|(_, last)| *index <= last);
        let Some(index) = replica.next_stored(pass.index).filter(is_covered).or(hole) else {
            return self.finish_pass(*pass, ctx);
        };
        pass.index = index;
        if replica.is_suspended() {
            self.request_patch(pass, ctx);
        } else {
            let is_suspect = hole == Some(index) || index <= pass.singles_until;
            let bytes = if is_suspect { SINGLE_ENTRY } else { APPEND_BYTES_MAX };
            self.read_own(pass, Step::Reading(bytes), ctx);
        }
    }

    fn read_own(&mut self, mut pass: Box<Pass>, step: Step, ctx: &mut ReplicationContext<'_>) {
        pass.step = step;
        let (from, bytes_max) = pending_read(&pass).expect("the step is a read");
        let partition = self.id;
        let to = self.me.0;
        ctx.duties.push(Action::Read { partition, to, from, bytes_max, is_older: true });
        self.repair.pass = Some(pass);
    }

    /// Handles a completed read of the local disk.
    pub(super) fn on_own_read(
        &mut self,
        from: EntryIndex,
        result: Result<Vec<Record>, ReadFailure>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let is_awaited = |pass: &mut Box<Pass>| pending_read(pass).is_some_and(|it| it.0 == from);
        let Some(mut pass) = self.repair.pass.take_if(is_awaited) else { return };
        let is_single = pending_read(&pass) == Some((from, SINGLE_ENTRY));
        let failure = match result.map(|records| consecutive(from, records)) {
            Ok(records) if !records.is_empty() => return self.on_intact(pass, &records, ctx),
            Ok(_) => {
                let reason = "the entry is missing".to_owned();
                ReadFailure { partition: self.id, index: from, reason }
            }
            Err(failure) if failure.index == EntryIndex(0) => return self.retry_later(&pass, ctx),
            Err(failure) => failure,
        };
        if matches!(pass.step, Step::ReadingPrevious) {
            // The run begins earlier, so the next pass does too.
            ctx.replica.report_hole(ReadFailure { index: from, ..failure });
            self.retry_later(&pass, ctx);
        } else if !ctx.replica.stores(from) {
            ctx.replica.holes.remove(from..from.next());
            self.visit_next(pass, ctx);
        } else if is_single {
            ctx.replica.holes.insert(ReadFailure { index: from, ..failure });
            self.request_patch(pass, ctx);
        } else {
            // A long read fails as a whole if its first atomic batch is damaged anywhere.
            // The failure need not name the first hole, because a read skips missing entries.
            pass.singles_until = failure.index;
            self.read_own(pass, Step::Reading(SINGLE_ENTRY), ctx);
        }
    }

    fn on_intact(
        &mut self,
        mut pass: Box<Pass>,
        records: &[Record],
        ctx: &mut ReplicationContext<'_>,
    ) {
        let first = records[0].header();
        if matches!(pass.step, Step::ReadingPrevious) {
            let start = records[0].end();
            (pass.run, pass.index) = (Some((pass.index, Some(start))), pass.index.next());
        } else {
            pass.close_run(Some(first), ctx.replica);
            pass.index = EntryIndex(first.index.0 + records.len() as u64);
            pass.streak = 0;
            ctx.replica.holes.remove(first.index..pass.index);
        }
        self.visit_next(pass, ctx);
    }

    /// Moves on from an entry that no replica has supplied.
    fn on_unavailable(&mut self, mut pass: Box<Pass>, ctx: &mut ReplicationContext<'_>) {
        let index = pass.index;
        rare_branch("entry-unavailable", Some(self.id));
        ctx.replica.holes.mark_unavailable(index..index.next());
        pass.streak = 0;
        if !ctx.replica.is_suspended() && pass.run.is_none() {
            if ctx.replica.stores(EntryIndex(index.0 - 1)) {
                return self.read_own(pass, Step::ReadingPrevious, ctx);
            }
            pass.run = Some((index, None));
        }
        pass.index = index.next();
        self.visit_next(pass, ctx);
    }
}

/// The first entry and the size of the read that a pass waits for.
fn pending_read(pass: &Pass) -> Option<(EntryIndex, usize)> {
    match pass.step {
        Step::Reading(bytes) => Some((pass.index, bytes)),
        Step::ReadingPrevious => Some((EntryIndex(pass.index.0 - 1), SINGLE_ENTRY)),
        Step::Asking { .. } | Step::Writing(..) => None,
    }
}

/// Keeps the entries that follow each other from `from` on.
fn consecutive(from: EntryIndex, records: impl IntoIterator<Item = Record>) -> Vec<Record> {
    let is_next =
        |(index, record): (u64, Record)| (record.header().index.0 == index).then_some(record);
    (from.0..).zip(records).map_while(is_next).collect()
}
