//! Repairs unreadable entries in place, from any replica that has them (rule P8).
//!
//! A *hole* is an entry that this replica must hold, but cannot read. A *pass* visits the holes in
//! order, or every entry if it verifies the log. For each, it takes these steps:
//!
//! 1. It reads the entry from the local disk, and moves on if the entry is intact.
//! 2. It takes the entry from the cache, or asks the other replicas in turn.
//! 3. It checks that the copy is the entry that this log had, and writes it as a *patch*.
//! 4. It tries the next entry too, because a failed read names only its first one.
//!
//! Holes that are left get another pass after a pause. A replica whose recovery has met a hole is
//! *suspended*, and the end of each pass decides whether that recovery can go on (rule P8a).
//!
//! Repair never truncates the log, because the rest of it may hold the last copy of another entry.
//! An entry counts as lost only after every replica has answered, and gets a substitute only after
//! an operator has accepted the loss (rule P8c). Nothing is stored about a pass: after a crash,
//! the holes are found again.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::message::{APPEND_BYTES_MAX, ReplicaMessage};
use super::{Action, Replication, ReplicationContext, ReplicationRole};
use crate::backoff::Backoff;
use crate::broker::log::{Gap, Header, Record, Replica, WriteBatch};
use crate::cluster::message::ReplicaReport;
use crate::cluster::metadata::{Partition, View};
use crate::error::ReadFailure;
use crate::ids::{DiskId, EntryIndex, Epoch, Offset};
use crate::marks::rare_branch;
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The size of a read that returns one entry, even from within an atomic batch.
pub const SINGLE_ENTRY: usize = 0;

/// The time that a replica has to respond. It grows with the pause between passes.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The time without a leader after which a suspended replica takes entries without a proof.
const TRUST_AFTER: Duration = Duration::from_secs(10);
/// The size of the second request within a hole. Each further one is four times as large.
const SECOND_REQUEST_BYTES: Limit<usize> = Limit::new(4 << 10, "repair-request-bytes", &[100, 500]);
/// The most substitutes in one write.
const SUBSTITUTES_MAX: Limit<usize> = Limit::new(4_096, "substitutes", &[1, 3]);

/// The pause after a pass that has left holes.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));
/// After a long pass, the pause is this many times its duration, up to a minute.
const IDLE_FACTOR: u32 = 4;
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The time after which a suspended replica concludes that no other one can lead. The controller
/// has tried several of them by then.
const LEADERLESS_AFTER: Duration = Duration::from_secs(15);

/// The repair state of one replica.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    pass: Option<Box<Pass>>,
    /// The time at which holes that are left get another pass.
    retry_at: Time,
    /// The least pause before that pass.
    retry_pause: Duration,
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

        // The only timer of a running pass is the deadline of its request.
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
            None => Some(self.repair.retry_at),
        }
    }

    /// Visits the first entry from `pass.index` on that needs it, or ends the pass.
    fn visit_next(&mut self, mut pass: Box<Pass>, ctx: &mut ReplicationContext<'_>) {
        ctx.replica.prune_holes();
        let replica = &*ctx.replica;

        // The previous entry was damaged, so this one may be too, although no read has reported it.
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
            let bytes = if is_suspect { SINGLE_ENTRY } else { APPEND_BYTES_MAX.normal() };
            self.read_own(pass, Step::Reading(bytes), ctx);
        }
    }

    fn read_own(&mut self, mut pass: Box<Pass>, step: Step, ctx: &mut ReplicationContext<'_>) {
        pass.step = step;
        let (from, bytes_max) = pending_read(&pass).expect("the step is a read");
        let partition = self.id;
        let to = self.me;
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
            // A failure without an index is transient, and says nothing about the entry.
            Err(failure) if failure.index == EntryIndex(0) => return self.retry_later(&pass, ctx),
            Err(failure) => failure,
        };

        if matches!(pass.step, Step::ReadingPrevious) {
            // The run begins earlier, so the next pass does too.
            ctx.replica.report_hole(ReadFailure { index: from, ..failure });
            self.retry_later(&pass, ctx);
        } else if !ctx.replica.stores(from) {
            // The replica no longer has to hold this entry, so it needs no repair.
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
            pass.run = Some((pass.index, Some(start)));
            pass.index = pass.index.next();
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

        // A run of unavailable entries starts here. Only its neighbours can tell which offsets it
        // held.
        if !ctx.replica.is_suspended() && pass.run.is_none() {
            if ctx.replica.stores(EntryIndex(index.0 - 1)) {
                return self.read_own(pass, Step::ReadingPrevious, ctx);
            }
            pass.run = Some((index, None));
        }
        pass.index = index.next();
        self.visit_next(pass, ctx);
    }

    /// The other replicas whose nodes are still in the cluster.
    fn other_replicas(&self, ctx: &ReplicationContext<'_>) -> Vec<DiskId> {
        let replicas = ctx.view.partitions.get(&self.id).into_iter().flat_map(|it| &it.replicas);
        let is_other = |disk: &DiskId| *disk != self.me && ctx.view.nodes.contains_key(disk);
        replicas.copied().filter(is_other).collect()
    }

    /// Takes the entry that a pass visits from memory, or asks the other replicas in turn.
    fn request_patch(&mut self, mut pass: Box<Pass>, ctx: &mut ReplicationContext<'_>) {
        let cached = ctx.replica.cache.entries(pass.index, SINGLE_ENTRY).unwrap_or_default();
        if let Some(record) = cached.into_iter().next() {
            ctx.images.repairs.copied += 1;
            return self.write_patch(pass, vec![record], ctx);
        }

        let mut sources = self.other_replicas(ctx);
        sources.retain(|disk| !pass.silent.contains(disk));
        if is_planted("repair-asks-only-the-leader") {
            let leader = ctx.view.partitions.get(&self.id).and_then(|it| it.led_by());
            sources.retain(|disk| Some(*disk) == leader);
        }
        if sources.is_empty() && ctx.replica.is_suspended() {
            // No replica is left to ask about any hole, so only an accepted loss can fill one.
            let holes = &mut ctx.replica.holes;
            holes.mark_unavailable(pass.index..EntryIndex(u64::MAX));
            let accepted = self.repair.accepted.iter().filter_map(|gap| {
                let hole = holes.next_from(gap.indexes.start.max(pass.index));
                hole.filter(|index| gap.indexes.contains(index))
            });
            match accepted.min() {
                Some(index) if pass.silent.is_empty() => pass.index = index,
                Some(_) | None => return self.finish_pass(*pass, ctx),
            }
        }

        let bytes = match pass.streak.checked_sub(1) {
            // Later entries may be needed as a proof.
            _ if ctx.replica.is_suspended() => APPEND_BYTES_MAX.normal(),
            Some(doublings) => {
                APPEND_BYTES_MAX.normal().min(SECOND_REQUEST_BYTES.get() << (2 * doublings.min(8)))
            }
            None => SINGLE_ENTRY,
        };

        // The last request goes first. A source with other damage in the same atomic batch can
        // still supply the single entry.
        sources.sort_by_key(|disk| ctx.view.nodes.is_up(*disk));
        let mut requests: Vec<_> =
            sources.into_iter().flat_map(|to| [(to, SINGLE_ENTRY), (to, bytes)]).collect();
        requests.dedup();
        self.send_request(pass, requests, ctx);
    }

    fn send_request(
        &mut self,
        mut pass: Box<Pass>,
        requests: Vec<(DiskId, usize)>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let from = pass.index;
        let Some(&(to, bytes)) = requests.last() else {
            let records = self.substitutes(&pass, ctx.replica);
            ctx.images.repairs.given_up += records.len() as u64;
            return if records.is_empty() {
                self.on_unavailable(pass, ctx)
            } else {
                self.write_patch(pass, records, ctx)
            };
        };

        let message = ReplicaMessage::Lacks { from, bytes_max: bytes as u32 };
        ctx.duties.push(Action::Send { partition: self.id, to, message });
        let patience =
            if ctx.view.nodes.is_up(to) { self.repair.retry_pause } else { Duration::ZERO };
        pass.step = Step::Asking { requests, deadline: ctx.now + RESPONSE_TIMEOUT + patience };
        self.repair.pass = Some(pass);
    }

    /// The substitutes for the holes from `pass.index` on, if an operator has accepted their loss.
    fn substitutes(&self, pass: &Pass, replica: &Replica) -> Vec<Record> {
        // A replica that has not answered may still have the entries (rule P8c).
        if !pass.silent.is_empty() {
            return Vec::new();
        }
        let gap = self.repair.accepted.iter().find(|gap| gap.indexes.contains(&pass.index));
        let Some(gap) = gap else { return Vec::new() };
        (pass.index.0..gap.indexes.end.0)
            .map(EntryIndex)
            .take_while(|index| replica.holes.is_unavailable(*index))
            .take(SUBSTITUTES_MAX.get())
            .map(|index| replica.substitute(gap, index))
            .collect()
    }

    /// Asks the next replica, and leaves the silent one out for the rest of the pass.
    fn on_request_timeout(&mut self, mut pass: Box<Pass>, ctx: &mut ReplicationContext<'_>) {
        let mut requests = take_requests(&mut pass);
        pass.silent.extend(requests.last().map(|(to, _)| *to));
        requests.retain(|(to, _)| !pass.silent.contains(to));
        self.send_request(pass, requests, ctx);
    }

    /// Whether a pass waits for this replica's entries from `from` on.
    pub(super) fn awaits_patch(&self, source: DiskId, from: EntryIndex) -> bool {
        self.repair.pass.as_ref().is_some_and(|pass| {
            matches!(&pass.step, Step::Asking { requests, .. }
                if pass.index == from && requests.last().is_some_and(|(to, _)| *to == source))
        })
    }

    /// Handles the response for which `awaits_patch` holds.
    pub(super) fn on_patch(
        &mut self,
        source: DiskId,
        entries: Vec<Bytes>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let Some(mut pass) = self.repair.pass.take() else { return };
        let mut requests = take_requests(&mut pass);
        let opened = entries.into_iter().map_while(|bytes| Record::open(self.id, bytes).ok());
        let mut records = consecutive(pass.index, opened);
        records.truncate(self.count_originals(source, &records, ctx));
        if records.is_empty() {
            requests.pop();
            return self.send_request(pass, requests, ctx);
        }
        ctx.images.repairs.copied += records.len() as u64;
        self.write_patch(pass, records, ctx);
    }

    /// Returns how many of these consecutive entries are the ones that this log has lost. The
    /// source may hold the entries of a deposed leader at the same indexes.
    fn count_originals(
        &self,
        source: DiskId,
        records: &[Record],
        ctx: &ReplicationContext<'_>,
    ) -> usize {
        let replica = &*ctx.replica;
        let member = ctx.view.partitions.get(&self.id).and_then(|it| it.member(source));
        let is_known = |record: &&Record| {
            let header = record.header();
            let is_wanted = replica.stores(header.index) || replica.holes.contains(header.index);
            is_wanted
                && match replica.epoch_at(header.index) {
                    Some(epoch) => epoch == header.epoch,
                    // The epoch is too old to be remembered.
                    None if header.index <= replica.commit() => {
                        member.is_some_and(|member| member.holds_committed())
                    }
                    None => false,
                }
        };
        let known = records.iter().take_while(is_known).count();

        let Some(recovery) = &replica.suspended else { return known };
        // If all replicas are suspended, there may be no proof. An ISR member's entry is right if
        // it was committed, and the alternative is to give it up.
        let is_trusted = self.repair.leaderless_since.is_some_and(|it| it + TRUST_AFTER <= ctx.now)
            && member.is_some_and(|member| member.holds_committed())
            && records.first().is_some_and(|first| recovery.fits(first));
        known.max(recovery.proven(records, self.repair.stored_epoch)).max(is_trusted.into())
    }

    fn write_patch(
        &mut self,
        mut pass: Box<Pass>,
        records: Vec<Record>,
        ctx: &mut ReplicationContext<'_>,
    ) {
        rare_branch("entry-repaired", Some(self.id));
        pass.close_run(records.first().map(Record::header), ctx.replica);
        let cut_after = is_planted("repair-erases-the-rest").then(|| EntryIndex(pass.index.0 - 1));
        let batch = WriteBatch { cut_after, ..WriteBatch::of(self.id) };
        pass.step = Step::Writing(self.write(batch, records.clone(), ctx), records);
        self.repair.pass = Some(pass);
    }

    /// Whether the write with this number replaces entries, and so adds none to the log.
    pub(crate) fn is_patch(&self, number: u64) -> bool {
        let step = self.repair.pass.as_ref().map(|pass| &pass.step);
        matches!(step, Some(Step::Writing(own, _)) if *own == number)
    }

    /// Continues the pass if its patch is among the writes up to `number`.
    pub(super) fn on_patch_stored(&mut self, number: u64, ctx: &mut ReplicationContext<'_>) {
        let is_done =
            |pass: &mut Box<Pass>| matches!(pass.step, Step::Writing(own, _) if own <= number);
        let Some(mut pass) = self.repair.pass.take_if(is_done) else { return };
        if let Step::Writing(_, records) = &pass.step {
            let end = EntryIndex(pass.index.0 + records.len() as u64);
            ctx.replica.holes.remove(pass.index..end);
            if let Some(recovery) = &mut ctx.replica.suspended {
                recovery.supply(records);
            }
            pass.index = end;
            pass.streak = pass.streak.saturating_add(1);
        }
        self.repair.retry_pause /= 2;
        self.visit_next(pass, ctx);
    }

    fn retry_later(&mut self, pass: &Pass, ctx: &ReplicationContext<'_>) {
        let pause = RETRY.after(self.repair.retry_pause);
        let worked =
            if pass.silent.is_empty() { ctx.now.since(pass.started) } else { Duration::ZERO };
        self.repair.retry_at = ctx.now + pause.max(IDLE_MAX.min(worked * IDLE_FACTOR));
        self.repair.retry_pause = pause;
    }

    fn finish_pass(&mut self, pass: Pass, ctx: &mut ReplicationContext<'_>) {
        self.retry_later(&pass, ctx);
        let others = self.other_replicas(ctx).into_iter();
        self.repair.exhausted = others.filter(|disk| !pass.silent.contains(disk)).collect();

        // A silent replica may have the entries, so they count as lost only if all have answered.
        let is_conclusive = pass.silent.is_empty();
        for gap in &pass.gaps {
            ctx.replica.checkpoint_past(EntryIndex(gap.indexes.end.0 - 1));
        }
        self.repair.lost = if is_conclusive { pass.gaps } else { Vec::new() };

        let holes = &mut ctx.replica.holes;
        if let Some((number, _)) = pass.verifies
            && (holes.is_empty() || !pass.silent.iter().any(|disk| ctx.view.nodes.is_up(*disk)))
        {
            holes.verified = number;
        }
        self.repair.accepted.retain(|gap| has_holes(gap, ctx.replica));
        if ctx.replica.holes.is_empty() {
            self.repair.retry_at = ctx.now;
            self.repair.retry_pause = Duration::ZERO;
        }

        self.resume_recovery(is_conclusive, pass.started, ctx);
        if let ReplicationRole::Leader(leader) = &mut self.role {
            // A snapshot may have waited for the verification, or a follower for a repaired entry.
            leader.poll(ctx);
        }
    }

    /// Ends a suspended recovery if it has its entries, or can do without them (rule P8a).
    fn resume_recovery(
        &mut self,
        is_conclusive: bool,
        started: Time,
        ctx: &mut ReplicationContext<'_>,
    ) {
        let Some(partition) = ctx.view.partitions.get(&self.id) else { return };
        let Some(mut recovery) = ctx.replica.suspended.take() else { return };
        if matches!(self.role, ReplicationRole::Follower(_)) {
            self.repair.leaderless_since = None;
        }

        let since = *self.repair.leaderless_since.get_or_insert(ctx.now);
        let is_leaderless = since + LEADERLESS_AFTER <= started;
        let is_last_resort = is_conclusive && (self.repair.exhausted.is_empty() || is_leaderless);
        let is_named = partition.led_by() == Some(self.me);
        if is_conclusive || is_leaderless {
            recovery.pass_applied_holes();
        }
        if is_last_resort && (is_named || self.repair.exhausted.is_empty()) {
            recovery.pass_lost_messages(self.repair.stored_epoch);
        }

        if recovery.is_waiting() {
            if is_last_resort {
                self.repair.lost = recovery.gaps(self.repair.stored_epoch);
            }
            ctx.replica.suspended = Some(recovery);
            if is_named && partition.in_sync.len() > 1 {
                // A report of damage would bar this replica from leading after its repair.
                let report = ReplicaReport::Slow { partition: self.id, epoch: partition.epoch };
                ctx.duties.push(Action::Complain(report));
            }
            return;
        }

        rare_branch("recovery-resumed", Some(self.id));
        *ctx.replica = recovery.finish();
        let last = ctx.replica.persisted();
        let backfilled = ctx.replica.last_backfilled();
        for pending in &mut self.pending_writes {
            pending.last = last;
            pending.backfilled = backfilled;
        }
        self.step_down(ctx.replica.last_epoch(), ctx);
        self.repair.has_resumed = true;
    }

    /// Returns whether a suspended recovery has ended since the last call. The replica then needs
    /// the current view, to take its role.
    pub(crate) fn take_resumed(&mut self) -> bool {
        std::mem::take(&mut self.repair.has_resumed)
    }

    /// Notes a leader's `Match`, and returns whether it has to wait for the recovery. If that
    /// leader cannot supply the entries, its snapshot replaces the log instead.
    pub(super) fn defers_match(&mut self, leader: DiskId, replica: &Replica) -> bool {
        self.repair.leaderless_since = None;
        replica.is_suspended() && !self.repair.exhausted.contains(&leader)
    }

    /// Whether the controller gets no log end. It would have a suspended replica marked as lost,
    /// which is right only if an election on trust needs the response to choose another one.
    pub(crate) fn withholds_log_end(&self, of: &Partition, view: &View, replica: &Replica) -> bool {
        let is_other = |disk: &DiskId| *disk != self.me && view.nodes.contains_key(disk);
        let mut others = of.members().filter(is_other).peekable();
        let has_asked_all =
            others.peek().is_some() && others.all(|disk| self.repair.exhausted.contains(&disk));
        replica.is_suspended() && !(has_asked_all && of.is_forsaken())
    }

    /// Whether a surplus replica may still hold the only intact copy of an entry (rule P8b). Starts
    /// a verification, unless a new replica has just read every entry and several will remain.
    pub(crate) fn needs_surplus(
        &mut self,
        of: &Partition,
        view: &View,
        replica: &mut Replica,
    ) -> bool {
        let wanted = view.replicas_wanted(&of.config);
        let is_complete = replica.damaged().is_none() && !replica.is_filling();
        if of.replicas.len() <= wanted || !is_complete || view.is_election_open(of) {
            return false;
        }

        let holes = &mut replica.holes;
        let check = &mut self.repair.surplus_check;
        let (all, unavailable) = holes.counts();
        // A node that is down may return with the last copy, unless an operator removes it.
        let may_answer = |disk: &DiskId| {
            let is_staying = view.nodes.get(disk).is_some_and(|node| node.leaving.is_none());
            view.nodes.is_up(*disk) || is_staying && !is_planted("unreachable-surplus-dropped")
        };
        let may_supply = |disk: &DiskId| {
            *disk != self.me && may_answer(disk) && !self.repair.exhausted.contains(disk)
        };
        if all > unavailable || (all > 0 && of.replicas.iter().any(may_supply)) {
            return true;
        }

        let needs_verification = wanted == 1 || self.repair.former_count > Some(wanted);
        needs_verification
            && *check.get_or_insert_with(|| holes.request_verification()) > holes.verified
    }

    /// Makes the next surplus replica wait for a new verification.
    pub(super) fn on_replicas(&mut self, of: &Partition, view: &View, own: &Replica) {
        let count = of.replicas.len();
        let wanted = view.replicas_wanted(&of.config);
        if count <= wanted {
            self.repair.surplus_check = None;
            self.repair.former_count = Some(count);
        }
        // After a restart, the reason for a surplus is unknown.
        let is_new = own.last() == EntryIndex(0);
        self.repair.former_count.get_or_insert(if is_new { wanted } else { count });
    }

    /// The runs of entries of which no replica has a copy.
    pub(crate) fn lost<'a>(&'a self, replica: &'a Replica) -> impl Iterator<Item = &'a Gap> {
        self.repair.lost.iter().filter(|gap| has_holes(gap, replica))
    }

    /// Accepts the loss of exactly these entries. Returns `false` if they are not a lost run.
    pub(crate) fn accept_loss(&mut self, indexes: &Range<EntryIndex>, of: &mut Replica) -> bool {
        let Some(gap) = self.lost(of).find(|gap| gap.indexes == *indexes).cloned() else {
            return false;
        };
        self.repair.accepted.retain(|known| known.indexes != gap.indexes);
        self.repair.accepted.push(gap);
        of.holes.has_news = true;
        true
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

fn take_requests(pass: &mut Pass) -> Vec<(DiskId, usize)> {
    if let Step::Asking { requests, .. } = &mut pass.step {
        std::mem::take(requests)
    } else {
        Vec::new()
    }
}

fn has_holes(gap: &Gap, replica: &Replica) -> bool {
    replica.holes.next_from(gap.indexes.start).is_some_and(|index| index < gap.indexes.end)
}
