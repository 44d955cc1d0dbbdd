//! The leader's view of one follower: replication progress, flow control and retries.

use std::collections::VecDeque;
use std::time::Duration;

use super::snapshot::Sending;
use crate::ids::{Boot, EntryIndex};
use crate::time::Time;
use crate::zoo::{Bug, planted};

/// Maximum bytes of entries in flight to one follower of a partition. The last `Append` may exceed
/// it.
pub const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
/// Maximum `Append` messages with entries in flight to one follower of a partition.
pub const IN_FLIGHT_MAX: usize = 64;
/// Initial and maximum time to wait for a response before resending.
const AGAIN: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// Delay before a new commit index is sent on its own. Under load, the next entries carry it first.
pub(super) const TELL_AFTER: Duration = Duration::from_millis(20);
/// Interval between attempts to get a slot for sending a snapshot.
const TURN: Duration = Duration::from_millis(50);
/// Time without progress after which a catching-up follower no longer pins the log.
const FILLING_PATIENCE: Duration = Duration::from_secs(60);
/// Initial and maximum time before a follower that was removed for lag may rejoin the ISR.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// A follower is nearly caught up for this long after it last had the whole log.
const NEAR: Duration = AGAIN.0;

/// The stage of replication to one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Finding the last entry that both logs share.
    Matching,
    /// The follower's log is a prefix of the leader's, and receives new entries.
    Streaming,
    /// The follower needs a snapshot, and waits for a transfer slot.
    Lacking,
    /// The follower is receiving a snapshot.
    Installing,
    /// The logs cannot be reconciled. Nothing is sent, and no progress is counted.
    Apart,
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
    pub(super) stage: Stage,
    /// The current round; `None` if the next request starts a new one.
    round: Option<u64>,
    /// The snapshot being sent.
    pub(super) sending: Option<Sending>,
    /// The log start of the last snapshot sent to the follower.
    pub(super) begins: EntryIndex,
    /// The first entry that the follower has yet to backfill, and when that last advanced.
    lacks: Option<(EntryIndex, Time)>,
    /// The value of `backfill` before the current reconciliation.
    lacked: Option<(EntryIndex, Time)>,
    /// Whether entries that it has yet to backfill were removed here, so it needs a newer snapshot.
    pub(super) is_outdated: bool,
    /// The time of its last valid response.
    pub(super) spoke: Time,
    /// Whether it must copy the log from the start, because the snapshot is too large.
    pub(super) is_oldest_first: bool,
    /// The commit index at reconciliation. The follower pins the log until it reaches this entry.
    fills_to: EntryIndex,
    /// The last entry that it reported durable in this epoch, after reconciliation.
    pub(super) held: EntryIndex,
    /// Like `durable`, but reported by the current `boot`.
    pub(super) held_by_run: EntryIndex,
    /// A sample of the log end and its time. Reaching it means being caught up as of that time.
    goal: (EntryIndex, Time),
    /// The latest time as of which it is known to have been caught up, in this round.
    had_all: Option<Time>,
    /// The last entry that it reported as received in this round.
    arrived: EntryIndex,
    /// The next entry to send.
    pub(super) next: EntryIndex,
    /// The last entry and size of each unacknowledged `Append`.
    in_flight: VecDeque<(EntryIndex, usize)>,
    in_flight_bytes: usize,
    /// The first entry of the disk read in progress for it.
    pub(super) reading: Option<EntryIndex>,
    /// The last reported gap and its time. Every `Append` after a gap reports it again.
    gap: Option<(EntryIndex, Time)>,
    /// The last commit index sent to it, and the last that it acknowledged.
    pub(super) told: EntryIndex,
    pub(super) knows: EntryIndex,
    /// The time to send the commit index on its own, unless entries carry it first.
    tells_at: Option<Time>,
    /// The last time that it made progress or was caught up.
    pub(super) moved: Time,
    /// The time to resend the last request.
    again: Time,
    pub(super) wait: Duration,
    /// The earliest time that it may rejoin the ISR after a removal for lag.
    back_at: Time,
    pause: Duration,
    /// Whether its node is not known to be down.
    pub(super) is_up: bool,
}

impl Progress {
    pub(super) fn new(now: Time) -> Self {
        Self {
            boot: Boot(0),
            stage: Stage::Matching,
            round: None,
            sending: None,
            begins: EntryIndex(0),
            lacks: None,
            lacked: None,
            is_outdated: false,
            spoke: now,
            is_oldest_first: false,
            fills_to: EntryIndex(0),
            held: EntryIndex(0),
            held_by_run: EntryIndex(0),
            goal: (EntryIndex(0), now),
            had_all: None,
            arrived: EntryIndex(0),
            next: EntryIndex(1),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            reading: None,
            gap: None,
            told: EntryIndex(0),
            knows: EntryIndex(0),
            tells_at: None,
            moved: now,
            again: now,
            wait: AGAIN.0,
            back_at: Time(0),
            pause: Duration::ZERO,
            is_up: true,
        }
    }

    /// Records the follower's boot; returns `false` for an old one. A new boot resets everything
    /// except the durable index, and restarts reconciliation.
    pub(super) fn hear(&mut self, boot: Boot, now: Time) -> bool {
        if boot > self.boot {
            self.boot = boot;
            self.held_by_run = EntryIndex(0);
            self.rematch(now);
            self.lacked = None;
        }
        boot == self.boot
    }

    /// Restarts reconciliation.
    pub(super) fn rematch(&mut self, now: Time) {
        self.begin(Stage::Matching, now);
    }

    /// Enters a stage and starts a new round immediately. Responses to earlier rounds are ignored.
    pub(super) fn begin(&mut self, stage: Stage, now: Time) {
        self.lacked = self.lacks.take().or(self.lacked);
        (self.stage, self.round, self.sending) = (stage, None, None);
        (self.arrived, self.had_all) = (EntryIndex(0), None);
        self.forget_flight();
        (self.again, self.wait) = (now, AGAIN.0);
    }

    /// Enters a stage and discards all progress that the follower has reported.
    pub(super) fn loses_all(&mut self, stage: Stage, now: Time) {
        (self.held, self.held_by_run) = (EntryIndex(0), EntryIndex(0));
        self.begin(stage, now);
        (self.lacked, self.is_outdated) = (None, false);
    }

    /// Returns the current round, allocating it from the counter `next` if there is none.
    pub(super) fn number(&mut self, next: &mut u64) -> u64 {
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
    pub(super) fn install(&mut self, sending: Sending, now: Time) {
        self.begin(Stage::Installing, now);
        self.begins = sending.from;
        self.sending = Some(sending);
    }

    /// Handles snapshot progress: the next chunk is due now, and the backoff is reset.
    pub(super) fn comes_on(&mut self, now: Time) {
        (self.again, self.wait) = (now, AGAIN.0);
    }

    /// The first entry that the leader must keep for this follower, while it makes progress.
    pub(super) fn wants(&self, now: Time) -> Option<EntryIndex> {
        let sending = self.sending.as_ref().map(|sending| sending.from);
        let fills = self.stage == Stage::Streaming && self.held < self.fills_to;
        let comes_on = fills && now.since(self.moved) < FILLING_PATIENCE;
        let older = self.lacks.filter(|(_, since)| now.since(*since) < FILLING_PATIENCE);
        let older = older.map(|(first, _)| first);
        let newer = comes_on.then_some(self.held.next());
        [sending, older, newer].into_iter().flatten().min().filter(|_| self.is_up)
    }

    fn forget_flight(&mut self) {
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.reading = None;
    }

    /// Schedules a retry for a request that was just sent, and doubles the backoff.
    pub(super) fn sent(&mut self, now: Time) {
        self.again = now + self.wait;
        self.wait = (2 * self.wait).min(AGAIN.1);
    }

    /// Schedules another attempt to get a transfer slot.
    pub(super) fn waits(&mut self, now: Time) {
        self.again = now + TURN;
    }

    /// Starts streaming: the follower's log matches up to `at`, except for any backfill from
    /// `lacks` on. `commit` is the leader's commit index.
    pub(super) fn matched(
        &mut self,
        (at, lacks): (EntryIndex, Option<EntryIndex>),
        commit: EntryIndex,
        now: Time,
    ) {
        let known = self.lacked.take().filter(|(first, _)| lacks == Some(*first));
        self.lacks = known.or(lacks.map(|first| (first, now)));
        self.is_outdated &= lacks.is_some();
        (self.stage, self.sending) = (Stage::Streaming, None);
        self.forget_flight();
        (self.fills_to, self.goal) = (commit, (commit, now));
        if at < commit {
            self.moved = now;
        }
        self.next = at.next();
        (self.held, self.held_by_run) = (self.held.min(at), self.held_by_run.min(at));
        (self.told, self.knows) = (EntryIndex(0), EntryIndex(0));
        self.hold(at, now);
    }

    /// Whether to send `commit` without entries now, which is due `after` it first went unsent.
    pub(super) fn is_to_hear(&mut self, commit: EntryIndex, after: Duration, now: Time) -> bool {
        if !self.is_quiet() || self.told >= commit {
            return false;
        }
        let at = self.tells_at.map_or(now + after, |at| at.min(now + after));
        self.tells_at = Some(at);
        if at <= now {
            self.wait = AGAIN.0;
            self.sent(now);
        }
        at <= now
    }

    /// Records that the commit index was sent, with or without entries.
    pub(super) fn tell(&mut self, commit: EntryIndex) {
        (self.told, self.tells_at) = (commit, None);
    }

    /// The time to send the commit index without entries, if one is pending.
    pub(super) fn hears(&self) -> Option<Time> {
        self.tells_at.filter(|_| self.stage == Stage::Streaming && self.is_quiet())
    }

    /// Whether the last commit index sent is unacknowledged.
    pub(super) fn is_untold(&self) -> bool {
        self.knows < self.told
    }

    /// Updates the backfill position from a response.
    pub(super) fn lacks(&mut self, lacks: Option<EntryIndex>, now: Time) {
        let (Some((known, _)), first) = (self.lacks, lacks) else { return };
        // Responses may be reordered, so only move forward.
        if first.is_none_or(|first| first > known) {
            self.lacks = first.map(|first| (first, now));
            self.is_outdated = false;
        }
    }

    /// The first entry that the follower has yet to backfill, if any.
    pub(super) fn first_lacked(&self) -> Option<EntryIndex> {
        self.lacks.map(|(first, _)| first)
    }

    /// Records that the follower has received entries up to `index`, durably or not.
    pub(super) fn arrive(&mut self, index: EntryIndex) {
        self.arrived = self.arrived.max(index);
    }

    /// The last entry that the follower's current boot is known to have received.
    pub(super) fn received(&self) -> EntryIndex {
        self.arrived.max(self.held_by_run)
    }

    /// Records that entries up to `index` are durable on the follower.
    pub(super) fn hold(&mut self, index: EntryIndex, now: Time) {
        if index > self.held {
            self.held = index;
            self.moved = now;
        }
        self.held_by_run = self.held_by_run.max(index);
        self.next = self.next.max(index.next());
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(last, _)| *last <= index) {
            self.in_flight_bytes -= bytes;
            (self.again, self.wait) = (now + AGAIN.0, AGAIN.0);
        }
    }

    /// Updates the caught-up time after a response. `last` is the leader's current log end.
    pub(super) fn pursue(&mut self, last: EntryIndex, now: Time) {
        if self.held_by_run >= self.goal.0 {
            self.had_all = Some(self.goal.1);
            self.goal = (last, now);
        }
    }

    /// Whether the follower was caught up within `CAUGHT_UP_WINDOW`, so it keeps up like an ISR
    /// member.
    pub(super) fn is_near(&self, now: Time) -> bool {
        let is_new = |at| now.since(at) < NEAR;
        self.stage == Stage::Streaming && self.had_all.is_some_and(is_new)
    }

    /// Records that entries up to `last` were sent.
    pub(super) fn fly(&mut self, last: EntryIndex, bytes: usize, now: Time) {
        if self.in_flight.is_empty() {
            self.wait = AGAIN.0;
            self.again = now + self.wait;
        }
        self.in_flight.push_back((last, bytes));
        self.in_flight_bytes += bytes;
        self.next = last.next();
    }

    /// Records a gap after `last`, and returns whether it is new.
    pub(super) fn may_go_back(&mut self, last: EntryIndex, now: Time) -> bool {
        let is_known = |(at, found): (EntryIndex, Time)| at == last && now.since(found) < AGAIN.0;
        let is_new = !self.gap.is_some_and(is_known);
        if is_new {
            self.gap = Some((last, now));
        }
        is_new
    }

    /// Rewinds, so that the entries after `last` are sent again.
    pub(super) fn go_back(&mut self, last: EntryIndex) {
        self.forget_flight();
        self.next = last.max(self.held).next();
    }

    /// Whether flow control allows sending more entries.
    pub(super) fn has_room(&self) -> bool {
        self.stage == Stage::Streaming
            && self.reading.is_none()
            && (self.in_flight.len() < IN_FLIGHT_MAX && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
                || planted(Bug::FlightWithoutBound))
    }

    /// Whether no entries are in flight or being read for the follower.
    pub(super) fn is_quiet(&self) -> bool {
        self.in_flight.is_empty() && self.reading.is_none()
    }

    /// Delays rejoining the ISR after a removal for lag. The backoff doubles each time.
    pub(super) fn send_away(&mut self, now: Time) {
        self.pause = (2 * self.pause).clamp(PAUSE.0, PAUSE.1);
        self.back_at = now + self.pause;
    }

    /// Whether the rejoin backoff has ended.
    pub(super) fn may_return(&self, now: Time) -> bool {
        self.back_at <= now
    }

    /// The time to resend; `None` if there is nothing to resend.
    pub(super) fn again(&self) -> Option<Time> {
        let at = match self.stage {
            Stage::Matching | Stage::Lacking | Stage::Installing => Some(self.again),
            Stage::Streaming if !self.in_flight.is_empty() => Some(self.again),
            // Entries are sent when the disk read completes.
            Stage::Streaming if self.reading.is_some() => None,
            Stage::Streaming if self.is_untold() => Some(self.again),
            // Backfill progress is reported only when it advances, and the report may be lost.
            Stage::Streaming => self.lacks.map(|_| self.spoke + AGAIN.1),
            Stage::Apart => None,
        };
        at.filter(|_| self.is_up)
    }

    /// The end of the rejoin backoff, if it is still running.
    pub(super) fn returns(&self, now: Time) -> Option<Time> {
        (self.back_at > now).then_some(self.back_at)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let bytes: usize = self.in_flight.iter().map(|(_, bytes)| bytes).sum();
        let most = self.in_flight.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
        if bytes != self.in_flight_bytes
            || bytes >= IN_FLIGHT_BYTES_MAX + most.max(1)
            || self.in_flight.len() > IN_FLIGHT_MAX
        {
            let count = self.in_flight.len();
            return Err(format!("(1) {count} messages with {bytes} bytes in flight"));
        }
        if self.stage == Stage::Streaming && self.held >= self.next {
            return Err(format!("(2) durable index {} is not below the next entry {}", self.held, self.next));
        }
        if self.stage == Stage::Streaming && self.round.is_none() {
            return Err("(4) streaming without a round".to_owned());
        }
        if self.lacks.is_some() && self.stage != Stage::Streaming {
            return Err(format!("(5) backfill position set in stage {:?}", self.stage));
        }
        if self.sending.is_some() != (self.stage == Stage::Installing) {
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
    fn what_is_in_flight_has_its_bounds_and_is_sent_again() {
        let mut progress = Progress::new(START);
        assert!(!progress.has_room(), "nothing is sent before reconciliation");
        assert!(progress.hear(Boot(1), START));
        assert_eq!(progress.number(&mut 0), 1);
        progress.matched((EntryIndex(4), None), EntryIndex(0), START);
        let mut sent = 0;
        while progress.has_room() {
            progress.fly(progress.next, IN_FLIGHT_BYTES_MAX / 8 + 1, START);
            sent += 1;
            assert_eq!(progress.check(), Ok(()));
        }
        assert_eq!((sent, progress.next), (8, EntryIndex(13)));
        progress.hold(EntryIndex(6), START);
        assert!(progress.has_room());
        progress.go_back(EntryIndex(5));
        assert_eq!((progress.next, progress.is_quiet()), (EntryIndex(7), true), "6 is durable");
        while progress.has_room() {
            progress.fly(progress.next, 1, START);
        }
        assert_eq!(progress.in_flight.len(), IN_FLIGHT_MAX);
        assert_eq!(progress.check(), Ok(()));
    }

    #[test]
    fn a_new_run_is_found_out_about_again_and_an_old_one_says_nothing() {
        let mut progress = Progress::new(START);
        assert!(progress.hear(Boot(2), START));
        progress.matched((EntryIndex(4), None), EntryIndex(0), START);
        assert!(!progress.hear(Boot(1), START));
        assert!(progress.hear(Boot(3), START));
        assert_eq!((progress.stage, progress.held), (Stage::Matching, EntryIndex(4)));
        assert_eq!(progress.held_by_run, EntryIndex(0));
    }

    #[test]
    fn who_lags_stays_away_for_longer_each_time() {
        let mut progress = Progress::new(START);
        let mut pauses = Vec::new();
        for _ in 0..8 {
            assert!(progress.may_return(START));
            progress.send_away(START);
            assert!(!progress.may_return(START));
            pauses.push(progress.returns(START).map_or(0, |at| at.since(START).as_secs()));
            progress.back_at = START;
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60]);
    }

    #[test]
    fn silence_is_asked_into_less_and_less_often() {
        let mut progress = Progress::new(START);
        let mut waits = Vec::new();
        for _ in 0..7 {
            progress.sent(START);
            waits.push(progress.again().map_or(0, |at| at.since(START).as_millis()));
        }
        assert_eq!(waits, [200, 400, 800, 1_600, 3_200, 5_000, 5_000]);
        progress.is_up = false;
        assert_eq!(progress.again(), None, "no retries to a node that is down");
    }
}
