//! The leader's view of one follower: replication progress, flow control and retries.
//!
//! While the leader streams, two indexes divide its log. The follower has synced the entries up to
//! `durable`, and those from `next` on are not sent yet. The entries between them are in flight,
//! and limited in bytes and in requests. After a timeout or a reported gap, `next` moves back.
//!
//! Each reconciliation or snapshot has a new round number, and only responses of the current round
//! count. A late response could otherwise vouch for a log that was since replaced (rule P3).

use std::collections::VecDeque;
use std::time::Duration;

use super::snapshot::SnapshotSender;
use crate::backoff::Backoff;
use crate::ids::{Boot, EntryIndex};
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// Maximum bytes of entries in flight to one follower of a partition. The last `Append` may exceed
/// it.
pub const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
/// Maximum `Append` messages with entries in flight to one follower of a partition.
pub const IN_FLIGHT_MAX: Limit<usize> = Limit::new(64, "appends-in-flight", &[1, 2, 4]);
/// Initial and maximum time to wait for a response before resending.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
/// Delay before a new commit index is sent without entries. Under load, the next `Append` carries
/// it sooner.
pub(super) const COMMIT_NOTIFY_DELAY: Duration = Duration::from_millis(20);
/// Interval between attempts to get a slot for a snapshot, on the leader or on the follower.
const SLOT_RETRY: Duration = Duration::from_millis(50);
/// Time without progress after which a catching-up follower no longer pins the log.
const PIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Initial and maximum time before a follower that was removed for lag may rejoin the ISR.
const REJOIN_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Time for which a follower counts as nearly caught up after it last had the whole log.
const CAUGHT_UP_WINDOW: Duration = RETRY_BACKOFF.min;

/// Time without progress after which the leader ends a delegated catch-up.
const DELEGATION_TIMEOUT: Duration = Duration::from_millis(500);
/// Time within which a delegated catch-up must reduce the follower's lag.
const DELEGATION_LAG_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which the leader sends all entries itself after a delegated catch-up has failed.
const DELEGATION_BACKOFF: Duration = Duration::from_secs(60);

/// The stage of replication to one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProgressStage {
    /// Finding the last entry that both logs share.
    Reconciling,
    /// The follower's log is a prefix of the leader's, and receives new entries.
    Streaming,
    /// The follower needs a snapshot, and waits for a transfer slot.
    NeedsSnapshot,
    /// The follower is receiving a snapshot.
    Installing,
    /// The logs cannot be reconciled. Nothing is sent, and no progress is counted.
    Diverged,
}

/// The replication progress of one follower.
///
/// Invariants, checked by [`Progress::check`]: (1) data in flight is within its limits; (2) while
/// streaming, `durable` is below `next`; (3) there is a snapshot sender exactly while installing;
/// (4) streaming has a round; (5) the backfill position is set only while streaming.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The follower's latest known boot.
    pub(super) boot: Boot,
    pub(super) stage: ProgressStage,
    /// The current round (replication session); `None` if the next request starts a new one.
    round: Option<u64>,
    /// The snapshot being sent.
    pub(super) snapshot: Option<SnapshotSender>,
    /// The log start of the last snapshot sent to the follower.
    pub(super) snapshot_start: EntryIndex,
    /// The first entry that the follower has yet to backfill, and when that last advanced.
    backfill: Option<(EntryIndex, Time)>,
    /// The value of `backfill` before the current reconciliation.
    previous_backfill: Option<(EntryIndex, Time)>,
    /// Whether the follower needs a newer snapshot, because the leader has removed entries that the
    /// follower has yet to backfill.
    pub(super) is_outdated: bool,
    /// The time of the follower's last valid response.
    pub(super) responded_at: Time,
    /// The verification of the leader's log that the next snapshot waits for, or 0.
    pub(super) verification: u64,
    /// The commit index at reconciliation. The follower pins the log until it reaches this entry.
    catch_up_target: EntryIndex,
    /// The last entry that the follower reported durable in this epoch, after reconciliation.
    pub(super) durable: EntryIndex,
    /// Like `durable`, but reported by the current `boot`.
    pub(super) durable_in_boot: EntryIndex,
    /// A sample of the leader's log end, and when it was taken. A follower that reaches that entry
    /// counts as caught up as of that time.
    sampled_end: (EntryIndex, Time),
    /// The latest time at which the follower is known to have been caught up, in this round.
    caught_up_at: Option<Time>,
    /// The last entry that the follower reported as received in this round.
    arrived: EntryIndex,
    /// The next entry to send.
    pub(super) next: EntryIndex,
    /// The last entry and size of each unacknowledged `Append`.
    in_flight: VecDeque<(EntryIndex, usize)>,
    in_flight_bytes: usize,
    /// The first entry of the disk read in progress for the follower.
    pub(super) reading: Option<EntryIndex>,
    /// The last gap that the follower reported, and when. Used to ignore repeats, because the
    /// response to every `Append` after a gap reports it again.
    gap: Option<(EntryIndex, Time)>,
    /// The last commit index sent to the follower, and the last that it acknowledged.
    pub(super) commit_sent: EntryIndex,
    pub(super) commit_acked: EntryIndex,
    /// The time to send the commit index on its own, unless entries carry it first.
    commit_notify_at: Option<Time>,
    /// The last time that the follower made progress or was caught up.
    pub(super) progressed_at: Time,
    /// The time to resend the last request.
    retry_at: Time,
    pub(super) retry_backoff: Duration,
    /// The earliest time that the follower may rejoin the ISR after a removal for lag.
    rejoin_at: Time,
    rejoin_backoff: Duration,
    /// Whether the follower's node is presumed up; false only if it is known to be down.
    pub(super) is_up: bool,
    /// While the follower catches up from another follower: the last entry to fetch there, and the
    /// start time.
    pub(super) delegated: Option<(EntryIndex, Time)>,
    /// The follower's lag in entries at the start or last check of the delegation, and its time.
    delegation_lag: (u64, Time),
    /// The earliest time for the next delegation.
    delegate_at: Time,
}

impl Progress {
    pub(super) fn new(now: Time) -> Self {
        Self {
            boot: Boot(0),
            stage: ProgressStage::Reconciling,
            round: None,
            snapshot: None,
            snapshot_start: EntryIndex(0),
            backfill: None,
            previous_backfill: None,
            is_outdated: false,
            responded_at: now,
            verification: 0,
            catch_up_target: EntryIndex(0),
            durable: EntryIndex(0),
            durable_in_boot: EntryIndex(0),
            sampled_end: (EntryIndex(0), now),
            caught_up_at: None,
            arrived: EntryIndex(0),
            next: EntryIndex(1),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            reading: None,
            gap: None,
            commit_sent: EntryIndex(0),
            commit_acked: EntryIndex(0),
            commit_notify_at: None,
            progressed_at: now,
            retry_at: now,
            retry_backoff: RETRY_BACKOFF.min,
            rejoin_at: Time(0),
            rejoin_backoff: Duration::ZERO,
            is_up: true,
            delegated: None,
            delegation_lag: (0, now),
            delegate_at: Time(0),
        }
    }

    /// Records the follower's boot; returns `false` for an old one. A new boot resets everything
    /// except the durable index, and restarts reconciliation.
    pub(super) fn observe_boot(&mut self, boot: Boot, now: Time) -> bool {
        if boot > self.boot {
            self.boot = boot;
            self.durable_in_boot = EntryIndex(0);
            self.reconcile(now);
            self.previous_backfill = None;
        }
        boot == self.boot
    }

    /// Restarts reconciliation.
    pub(super) fn reconcile(&mut self, now: Time) {
        self.enter(ProgressStage::Reconciling, now);
    }

    /// Enters a stage and starts a new round immediately. Responses to earlier rounds are ignored.
    pub(super) fn enter(&mut self, stage: ProgressStage, now: Time) {
        self.previous_backfill = self.backfill.take().or(self.previous_backfill);
        self.stage = stage;
        self.round = None;
        self.snapshot = None;
        self.arrived = EntryIndex(0);
        self.caught_up_at = None;
        self.delegated = None;
        self.clear_in_flight();
        self.retry_at = now;
        self.retry_backoff = RETRY_BACKOFF.min;
    }

    /// Enters a stage and discards all progress that the follower has reported.
    pub(super) fn reset(&mut self, stage: ProgressStage, now: Time) {
        self.durable = EntryIndex(0);
        self.durable_in_boot = EntryIndex(0);
        self.enter(stage, now);
        self.previous_backfill = None;
        self.is_outdated = false;
    }

    /// Returns the current round, allocating it from the counter `next` if there is none.
    pub(super) fn ensure_round(&mut self, next: &mut u64) -> u64 {
        *self.round.get_or_insert_with(|| {
            *next += 1;
            *next
        })
    }

    /// The current round, or 0 if there is none.
    pub(super) fn round(&self) -> u64 {
        self.round.unwrap_or_default()
    }

    /// Starts sending a snapshot.
    pub(super) fn start_snapshot(&mut self, snapshot: SnapshotSender, now: Time) {
        self.enter(ProgressStage::Installing, now);
        self.snapshot_start = snapshot.from;
        self.snapshot = Some(snapshot);
    }

    /// Handles snapshot progress: the next chunk is due now, and the backoff is reset.
    pub(super) fn on_chunk_acked(&mut self, now: Time) {
        self.retry_at = now;
        self.retry_backoff = RETRY_BACKOFF.min;
    }

    /// The first entry that the leader must keep for this follower, while it makes progress.
    pub(super) fn pinned_from(&self, now: Time) -> Option<EntryIndex> {
        if !self.is_up {
            return None;
        }
        let snapshot = self.snapshot.as_ref().map(|snapshot| snapshot.from);
        let is_catching_up =
            self.stage == ProgressStage::Streaming && self.durable < self.catch_up_target;
        let is_progressing = is_catching_up && now.since(self.progressed_at) < PIN_TIMEOUT;
        let backfill = self.backfill.filter(|(_, since)| now.since(*since) < PIN_TIMEOUT);
        let backfill = backfill.map(|(first, _)| first);
        let catch_up = is_progressing.then_some(self.durable.next());
        [snapshot, backfill, catch_up].into_iter().flatten().min()
    }

    fn clear_in_flight(&mut self) {
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.reading = None;
    }

    /// Schedules a retry for a request that was just sent, and doubles the backoff.
    pub(super) fn schedule_retry(&mut self, now: Time) {
        self.retry_at = now + self.retry_backoff;
        self.retry_backoff = RETRY_BACKOFF.after(self.retry_backoff);
    }

    /// Schedules another attempt to get a transfer slot. Nothing was lost, so the backoff is reset.
    pub(super) fn wait_for_slot(&mut self, now: Time) {
        self.retry_at = now + SLOT_RETRY;
        self.retry_backoff = RETRY_BACKOFF.min;
    }

    /// Starts streaming: the follower's log matches up to `at`, except for any backfill from
    /// `lacks` on. `commit` is the leader's commit index.
    pub(super) fn on_reconciled(
        &mut self,
        at: EntryIndex,
        lacks: Option<EntryIndex>,
        commit: EntryIndex,
        now: Time,
    ) {
        // A backfill that has not advanced keeps its old time. Otherwise each reconciliation would
        // renew its pin on the log.
        let known = self.previous_backfill.take().filter(|(first, _)| lacks == Some(*first));
        self.backfill = known.or(lacks.map(|first| (first, now)));
        self.is_outdated &= lacks.is_some();
        self.stage = ProgressStage::Streaming;
        self.snapshot = None;
        self.clear_in_flight();
        self.catch_up_target = commit;
        self.sampled_end = (commit, now);
        if at < commit {
            self.progressed_at = now;
        }

        self.next = at.next();

        // The follower may now have less than it once reported.
        self.durable = self.durable.min(at);
        self.durable_in_boot = self.durable_in_boot.min(at);
        self.commit_sent = EntryIndex(0);
        self.commit_acked = EntryIndex(0);
        self.on_durable(at, now);
    }

    /// Whether to send the commit index now, without entries. Waits for the duration `after` first,
    /// in case an `Append` with entries carries it.
    pub(super) fn poll_commit_notify(
        &mut self,
        commit: EntryIndex,
        after: Duration,
        now: Time,
    ) -> bool {
        if !self.is_idle() || self.commit_sent >= commit {
            return false;
        }
        let at = self.commit_notify_at.map_or(now + after, |at| at.min(now + after));
        self.commit_notify_at = Some(at);
        if at <= now {
            self.retry_backoff = RETRY_BACKOFF.min;
            self.schedule_retry(now);
        }
        at <= now
    }

    /// Records that the commit index was sent, with or without entries.
    pub(super) fn on_commit_sent(&mut self, commit: EntryIndex) {
        self.commit_sent = commit;
        self.commit_notify_at = None;
    }

    /// The time to send the commit index without entries, if one is pending.
    pub(super) fn commit_notify_due(&self) -> Option<Time> {
        if self.stage == ProgressStage::Streaming && self.is_idle() {
            self.commit_notify_at
        } else {
            None
        }
    }

    /// Whether the last commit index sent is unacknowledged.
    pub(super) fn is_commit_unacked(&self) -> bool {
        self.commit_acked < self.commit_sent
    }

    /// Updates the backfill position from a response.
    pub(super) fn update_backfill(&mut self, lacks: Option<EntryIndex>, now: Time) {
        let Some((known, _)) = self.backfill else { return };
        // Responses may be reordered, so only move forward.
        if lacks.is_none_or(|first| first > known) {
            self.backfill = lacks.map(|first| (first, now));
            self.is_outdated = false;
        }
    }

    /// The first entry that the follower has yet to backfill, if any.
    pub(super) fn backfill_from(&self) -> Option<EntryIndex> {
        self.backfill.map(|(first, _)| first)
    }

    /// Records that the follower has received entries up to `index`, durably or not.
    pub(super) fn on_received(&mut self, index: EntryIndex) {
        self.arrived = self.arrived.max(index);
    }

    /// The last entry that the follower's current boot is known to have received.
    pub(super) fn received(&self) -> EntryIndex {
        self.arrived.max(self.durable_in_boot)
    }

    /// Records that entries up to `index` are durable on the follower.
    pub(super) fn on_durable(&mut self, index: EntryIndex, now: Time) {
        if index > self.durable {
            self.durable = index;
            self.progressed_at = now;
        }
        self.durable_in_boot = self.durable_in_boot.max(index);
        self.next = self.next.max(index.next());
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(last, _)| *last <= index) {
            self.in_flight_bytes -= bytes;
            self.retry_at = now + RETRY_BACKOFF.min;
            self.retry_backoff = RETRY_BACKOFF.min;
        }
    }

    /// Updates the caught-up time after a response. `last` is the leader's current log end.
    pub(super) fn update_caught_up(&mut self, last: EntryIndex, now: Time) {
        // Under load, the log grows while a response travels, so a follower never reports the
        // current end. It is compared with an earlier sample instead.
        if self.durable_in_boot >= self.sampled_end.0 {
            self.caught_up_at = Some(self.sampled_end.1);
            self.sampled_end = (last, now);
        }
    }

    /// Whether the follower was caught up within `CAUGHT_UP_WINDOW`, so it keeps up like an ISR
    /// member.
    pub(super) fn is_nearly_caught_up(&self, now: Time) -> bool {
        let is_new = |at| now.since(at) < CAUGHT_UP_WINDOW;
        self.stage == ProgressStage::Streaming && self.caught_up_at.is_some_and(is_new)
    }

    /// Records that entries up to `last` were sent.
    pub(super) fn on_entries_sent(&mut self, last: EntryIndex, bytes: usize, now: Time) {
        if self.in_flight.is_empty() {
            self.retry_backoff = RETRY_BACKOFF.min;
            self.retry_at = now + self.retry_backoff;
        }
        self.in_flight.push_back((last, bytes));
        self.in_flight_bytes += bytes;
        self.next = last.next();
    }

    /// Records that the follower reported missing entries after `last`. Returns `false` for a
    /// repeat of a recent report.
    pub(super) fn record_gap(&mut self, last: EntryIndex, now: Time) -> bool {
        let is_known =
            |(at, found): (EntryIndex, Time)| at == last && now.since(found) < RETRY_BACKOFF.min;
        let is_new = !self.gap.is_some_and(is_known);
        if is_new {
            self.gap = Some((last, now));
        }
        is_new
    }

    /// Rewinds, so that the entries after `last` are sent again.
    pub(super) fn rewind(&mut self, last: EntryIndex) {
        self.clear_in_flight();
        self.next = last.max(self.durable).next();
    }

    /// Whether catch-up may be delegated: the follower is responding, and no recent attempt failed.
    pub(super) fn may_delegate(&self, now: Time) -> bool {
        self.delegate_at <= now && now.since(self.responded_at) < RETRY_BACKOFF.min
    }

    /// Lets the follower fetch the entries up to `target` from another follower.
    pub(super) fn start_delegation(&mut self, target: EntryIndex, now: Time) {
        self.delegated = Some((target, now));
        self.reading = None;
        self.delegation_lag = (target.0.saturating_sub(self.durable.0), now);
        self.retry_backoff = RETRY_BACKOFF.min;
        self.schedule_retry(now);
    }

    /// The time at which a delegation fails unless the follower makes progress.
    pub(super) fn delegation_deadline(&self) -> Option<Time> {
        self.delegated.map(|(_, since)| since.max(self.progressed_at) + DELEGATION_TIMEOUT)
    }

    /// Returns `false` if the delegation has not reduced the follower's lag behind `commit` since
    /// the last check. Checks once per `DELEGATION_LAG_INTERVAL`, and when the target is reached.
    pub(super) fn poll_delegation_lag(&mut self, commit: EntryIndex, now: Time) -> bool {
        let (lag_before, checked_at) = self.delegation_lag;
        let is_done = self.delegated.is_some_and(|(target, _)| self.durable >= target);
        if !is_done && now.since(checked_at) < DELEGATION_LAG_INTERVAL {
            return true;
        }
        let lag = commit.0.saturating_sub(self.durable.0);
        self.delegation_lag = (lag, now);
        lag < lag_before
    }

    pub(super) fn fail_delegation(&mut self, now: Time) {
        self.delegated = None;
        self.delegate_at = now + DELEGATION_BACKOFF;
    }

    /// Whether flow control allows sending more entries.
    pub(super) fn can_send(&self) -> bool {
        self.stage == ProgressStage::Streaming
            && self.reading.is_none()
            && (!IN_FLIGHT_MAX.is_reached(self.in_flight.len())
                && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
                || is_planted("flight-without-bound"))
    }

    /// Whether no entries are in flight or being read for the follower.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.reading.is_none()
    }

    /// Delays rejoining the ISR after a removal for lag. The backoff doubles each time.
    pub(super) fn start_rejoin_backoff(&mut self, now: Time) {
        self.rejoin_backoff = REJOIN_BACKOFF.after(self.rejoin_backoff);
        self.rejoin_at = now + self.rejoin_backoff;
    }

    /// Whether the rejoin backoff has ended.
    pub(super) fn may_rejoin(&self, now: Time) -> bool {
        self.rejoin_at <= now
    }

    /// The time to resend; `None` if there is nothing to resend.
    pub(super) fn next_retry(&self) -> Option<Time> {
        let at = match self.stage {
            ProgressStage::Reconciling
            | ProgressStage::NeedsSnapshot
            | ProgressStage::Installing => Some(self.retry_at),
            ProgressStage::Streaming if !self.in_flight.is_empty() => Some(self.retry_at),
            // Entries are sent when the disk read completes.
            ProgressStage::Streaming if self.reading.is_some() => None,
            ProgressStage::Streaming if self.is_commit_unacked() => Some(self.retry_at),
            // Backfill progress is reported only when it advances, and the report may be lost.
            ProgressStage::Streaming => {
                self.backfill.map(|_| self.responded_at + RETRY_BACKOFF.max)
            }
            ProgressStage::Diverged => None,
        };
        if self.is_up { at } else { None }
    }

    /// The end of the rejoin backoff, if it is still running.
    pub(super) fn next_rejoin(&self, now: Time) -> Option<Time> {
        (self.rejoin_at > now).then_some(self.rejoin_at)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let bytes: usize = self.in_flight.iter().map(|(_, bytes)| bytes).sum();
        let most = self.in_flight.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
        if bytes != self.in_flight_bytes
            || bytes >= IN_FLIGHT_BYTES_MAX + most.max(1)
            || self.in_flight.len() > IN_FLIGHT_MAX.normal()
        {
            let count = self.in_flight.len();
            return Err(format!(
                "(1) in-flight data is over its limit or miscounted: {count} messages, {bytes} \
                 bytes"
            ));
        }
        if self.stage == ProgressStage::Streaming && self.durable >= self.next {
            return Err(format!(
                "(2) the follower's durable index {} must be below the next index to send, {}",
                self.durable, self.next
            ));
        }
        if self.stage == ProgressStage::Streaming && self.round.is_none() {
            return Err("(4) streaming without a round".to_owned());
        }
        if self.backfill.is_some() && self.stage != ProgressStage::Streaming {
            return Err(format!("(5) backfill position set in stage {:?}", self.stage));
        }
        if self.snapshot.is_some() != (self.stage == ProgressStage::Installing) {
            return Err(format!("(3) snapshot sender does not match stage {:?}", self.stage));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time(1_000_000);

    #[test]
    fn in_flight_entries_are_limited_and_resent() {
        let mut progress = Progress::new(START);
        assert!(!progress.can_send(), "nothing is sent before reconciliation");
        assert!(progress.observe_boot(Boot(1), START));
        assert_eq!(progress.ensure_round(&mut 0), 1);
        progress.on_reconciled(EntryIndex(4), None, EntryIndex(0), START);
        let mut sent = 0;
        while progress.can_send() {
            progress.on_entries_sent(progress.next, IN_FLIGHT_BYTES_MAX / 8 + 1, START);
            sent += 1;
            assert_eq!(progress.check(), Ok(()));
        }
        assert_eq!((sent, progress.next), (8, EntryIndex(13)));
        progress.on_durable(EntryIndex(6), START);
        assert!(progress.can_send());
        progress.rewind(EntryIndex(5));
        assert_eq!((progress.next, progress.is_idle()), (EntryIndex(7), true), "6 is durable");
        while progress.can_send() {
            progress.on_entries_sent(progress.next, 1, START);
        }
        assert_eq!(progress.in_flight.len(), IN_FLIGHT_MAX.normal());
        assert_eq!(progress.check(), Ok(()));
    }

    #[test]
    fn new_boot_restarts_reconciliation_and_old_boot_is_ignored() {
        let mut progress = Progress::new(START);
        assert!(progress.observe_boot(Boot(2), START));
        progress.on_reconciled(EntryIndex(4), None, EntryIndex(0), START);
        assert!(!progress.observe_boot(Boot(1), START));
        assert!(progress.observe_boot(Boot(3), START));
        assert_eq!((progress.stage, progress.durable), (ProgressStage::Reconciling, EntryIndex(4)));
        assert_eq!(progress.durable_in_boot, EntryIndex(0));
    }

    #[test]
    fn isr_rejoin_backoff_doubles_up_to_60s() {
        let mut progress = Progress::new(START);
        let mut backoffs = Vec::new();
        for _ in 0..8 {
            assert!(progress.may_rejoin(START));
            progress.start_rejoin_backoff(START);
            assert!(!progress.may_rejoin(START));
            backoffs.push(progress.next_rejoin(START).map_or(0, |at| at.since(START).as_secs()));
            progress.rejoin_at = START;
        }
        assert_eq!(backoffs, [1, 2, 4, 8, 16, 32, 60, 60]);
    }

    #[test]
    fn retry_backoff_doubles_up_to_5s() {
        let mut progress = Progress::new(START);
        let mut waits = Vec::new();
        for _ in 0..7 {
            progress.schedule_retry(START);
            waits.push(progress.next_retry().map_or(0, |at| at.since(START).as_millis()));
        }
        assert_eq!(waits, [200, 400, 800, 1_600, 3_200, 5_000, 5_000]);
        progress.is_up = false;
        assert_eq!(progress.next_retry(), None, "no retries to a node that is down");
    }
}
