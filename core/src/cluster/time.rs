//! Cluster time: the clock for retention, TTLs, delayed delivery and lookups by time.
//!
//! Ordering never depends on it, and leases do only at a handover (rule T1). With three or more
//! voters, cluster time follows the median of their wall clocks, so one wrong clock has no effect.
//! It advances with the local monotonic clock, is slewed by at most 500 ppm, and never goes
//! backwards. A node that lags behind the voters skips ahead. A single node reads its wall clock
//! once at startup and ignores later jumps.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ids::DiskId;
use crate::time::{Now, Time, WallTime};

/// Limits gradual clock corrections to the elapsed time divided by this number, which is 500 ppm.
const SLEW_DIVISOR: u64 = 2_000;
/// The difference from cluster time above which a node reports that its wall clock is wrong.
pub const CLOCK_OFF_MAX: Duration = Duration::from_secs(5);
/// The time for which a reading of a voter's clock is extrapolated before it is discarded.
const READING_AGE_MAX: Duration = Duration::from_secs(10);
/// The lag behind the voters' cluster time from which a node skips ahead instead of slewing.
const CATCH_UP_MIN: Duration = Duration::from_millis(100);
/// How long after it starts serving a boot skips ahead to the controller's time without a majority.
const SETTLING_TIME: Duration = Duration::from_secs(10);
/// The number of voters needed to tolerate one wrong clock.
const VOTERS_TRUSTED_MIN: usize = 3;

/// A timestamp on disk that is ahead of the current clocks by this margin is attributed to a wrong
/// clock. Such a timestamp no longer serves as a lower bound on cluster time (rule T6).
pub(crate) const STORED_AHEAD_MAX: Duration = Duration::from_secs(60);
/// The start of 2025. A wall clock that shows an earlier time has not been set.
const WALL_MIN: WallTime = WallTime(1_735_689_600_000);

/// Returns whether the timestamp `stored` is so far ahead of `now` that a wrong clock must have
/// produced it, assuming `now` is correct.
#[must_use]
pub fn is_far_ahead(stored: WallTime, now: WallTime) -> bool {
    now >= WALL_MIN && Duration::from_millis(stored.0.saturating_sub(now.0)) > STORED_AHEAD_MAX
}

/// Returns cluster time at node startup, before any other clock is known.
///
/// The result is never before `newest`, the newest time on the disk, with one exception: a cluster
/// of fewer than three `nodes` has no other clocks to correct a time that is far ahead, so the wall
/// clock is used.
#[must_use]
pub fn start_time(wall: WallTime, newest: WallTime, nodes: usize) -> WallTime {
    if nodes < VOTERS_TRUSTED_MIN && is_far_ahead(newest, wall) { wall } else { wall.max(newest) }
}

/// Returns whether a clock at `local` should skip ahead to `passed`. Both are in microseconds.
fn should_skip(local: u64, passed: u64) -> bool {
    let lag = Duration::from_micros(passed.saturating_sub(local));
    // A larger difference comes from a wrong clock, which may be the voters' (rule T6).
    (CATCH_UP_MIN..=STORED_AHEAD_MAX).contains(&lag)
}

/// This node's estimate of cluster time: a reference point and a correction that is applied
/// gradually.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ClusterClock {
    /// The reference point on the monotonic clock.
    anchor: Time,
    /// Cluster time at `anchor`, in microseconds.
    micros: u64,
    /// The correction to apply gradually from `anchor` on, in microseconds.
    correction: i64,
}

impl ClusterClock {
    /// Creates a clock from the readings of the monotonic and wall clocks at startup.
    #[must_use]
    pub fn new(origin: Now) -> Self {
        let micros = origin.wall.0.saturating_mul(1_000);
        Self { anchor: origin.since_start, micros, correction: 0 }
    }

    /// Returns cluster time at `now`.
    #[must_use]
    pub fn at(&self, now: Now) -> WallTime {
        WallTime(self.micros_at(now.since_start) / 1_000)
    }

    /// Returns cluster time at the monotonic time `at`, in microseconds.
    pub(crate) fn micros_at(&self, at: Time) -> u64 {
        let elapsed = at.since(self.anchor).as_micros() as u64;
        let done = self.correction.unsigned_abs().min(elapsed / SLEW_DIVISOR);
        let plain = self.micros.saturating_add(elapsed);
        if self.correction < 0 { plain - done } else { plain.saturating_add(done) }
    }

    /// Returns the monotonic time at which cluster time reaches `at`, but never a time before the
    /// clock's reference point (`anchor`).
    pub(crate) fn when(&self, at: WallTime) -> Time {
        let delta = at.0.saturating_mul(1_000).saturating_sub(self.micros);
        let correction = self.correction.unsigned_abs();
        // While slewing, every 2 000 microseconds gain or lose one.
        let while_slewing = if self.correction < 0 {
            delta.saturating_add(delta.div_ceil(SLEW_DIVISOR - 1))
        } else {
            delta - delta / (SLEW_DIVISOR + 1)
        };
        let wait = if while_slewing / SLEW_DIVISOR < correction {
            while_slewing
        } else if self.correction < 0 {
            delta.saturating_add(correction)
        } else {
            delta.saturating_sub(correction)
        };
        self.anchor + Duration::from_micros(wait)
    }

    /// Sets cluster time to `micros` at once. Once the clock is in use, that must not be earlier
    /// than its current time.
    pub fn set(&mut self, now: Time, micros: u64) {
        *self = Self { anchor: now, micros, correction: 0 };
    }

    /// Skips ahead to `micros`, the time that the controller reported, if this boot has just
    /// started serving and is clearly behind it. Returns whether the clock changed.
    ///
    /// A boot takes its first time from the controller alone, and lags by that response's delay.
    /// It cannot wait for [`VoterClocks::catch_up`], which finds no majority if this node is one of
    /// three voters and another is down.
    pub(crate) fn settle(&mut self, now: Time, serving_since: Time, micros: u64) -> bool {
        let is_settling = now.since(serving_since) <= SETTLING_TIME;
        let skips = is_settling && should_skip(self.micros_at(now), micros);
        if skips {
            self.set(now, micros);
        }
        skips
    }

    /// Starts adjusting the clock gradually towards `micros`.
    pub(crate) fn slew(&mut self, now: Time, micros: u64) {
        let local = self.micros_at(now);
        let correction = (i128::from(micros) - i128::from(local))
            .clamp(i128::from(i64::MIN) + 1, i128::from(i64::MAX));
        *self = Self { anchor: now, micros: local, correction: correction as i64 };
    }

    /// Returns the difference between the wall clock and cluster time if it exceeds
    /// [`CLOCK_OFF_MAX`].
    pub(crate) fn off(&self, now: Now) -> Option<Duration> {
        let difference = Duration::from_millis(now.wall.0.abs_diff(self.at(now).0));
        (difference > CLOCK_OFF_MAX).then_some(difference)
    }
}

/// A reading of a voter's clock.
#[derive(Clone, Copy, Debug, Default)]
struct ClockReading {
    at: Time,
    micros: u64,
}

impl ClockReading {
    fn is_fresh(&self, now: Time) -> bool {
        now.since(self.at) <= READING_AGE_MAX
    }

    /// Extrapolates the reading to `now`.
    fn extrapolate(&self, now: Time) -> u64 {
        self.micros.saturating_add(now.since(self.at).as_micros() as u64)
    }
}

/// The voters' clocks, from their heartbeat responses.
///
/// Bounded by the number of voters: readings of other nodes are dropped when the median is
/// computed.
#[derive(Clone, Debug, Default)]
pub struct VoterClocks {
    walls: BTreeMap<DiskId, ClockReading>,
    /// Each voter's estimate of cluster time.
    times: BTreeMap<DiskId, ClockReading>,
    /// The same estimates without the assumed delay of their responses, and so never too late.
    passed: BTreeMap<DiskId, ClockReading>,
    /// A lower bound on cluster time.
    lower_bound: ClockReading,
    /// The newest time on this node's disk at startup, in microseconds.
    stored: u64,
}

impl VoterClocks {
    /// Creates an empty set of readings. `newest`, the newest time on the disk, is a lower bound on
    /// cluster time at startup.
    #[must_use]
    pub fn after(newest: WallTime) -> Self {
        let stored = newest.0.saturating_mul(1_000);
        let lower_bound = ClockReading { at: Time(0), micros: stored };
        Self { lower_bound, stored, ..Self::default() }
    }

    /// Returns the lower bound on cluster time, in microseconds.
    #[must_use]
    pub fn reached(&self, now: Time) -> u64 {
        self.lower_bound.extrapolate(now)
    }

    /// Raises the lower bound on cluster time to the one that a voter reported, in microseconds.
    pub(crate) fn reaches(&mut self, now: Time, micros: u64) {
        if micros > self.reached(now) {
            self.lower_bound = ClockReading { at: now, micros };
        }
    }

    /// Records a voter's wall clock and, if reported, its cluster time from a heartbeat response.
    /// Both are assumed to have been read halfway between `sent` and `now`.
    pub fn answered(
        &mut self,
        voter: DiskId,
        (sent, now): (Time, Time),
        wall: WallTime,
        micros: Option<u64>,
    ) {
        let half = now.since(sent) / 2;
        let later = half.as_micros() as u64;
        let wall = wall.0.saturating_mul(1_000).saturating_add(later);
        self.walls.insert(voter, ClockReading { at: now, micros: wall });
        if let Some(micros) = micros {
            self.passed.insert(voter, ClockReading { at: now, micros });
            self.times
                .insert(voter, ClockReading { at: now, micros: micros.saturating_add(later) });
        }
    }

    /// Returns the cluster time to slew towards, in microseconds; `None` if it is unknown or this
    /// node is the only voter. `local` is this node's estimate, which breaks the tie among an even
    /// number of clocks.
    pub fn target(&mut self, now: Now, me: DiskId, voters: &[DiskId], local: u64) -> Option<u64> {
        let mut clocks = self.wall_clocks(now, me, voters);
        if voters.len() < VOTERS_TRUSTED_MIN {
            // The voter with the lowest id runs freely, and the other nodes follow it.
            let first = voters.iter().min().filter(|first| **first != me)?;
            return self.times.get(first).map(|reading| reading.extrapolate(now.since_start));
        }
        if clocks.len() * 2 <= voters.len() {
            return None;
        }
        if clocks.len().is_multiple_of(2) {
            clocks.push(local);
            clocks.sort_unstable();
        }
        Some(clocks[clocks.len() / 2])
    }

    /// Returns the time to skip ahead to, if `local` is clearly behind the voters. Slewing would
    /// take over half an hour for each second of the lag.
    ///
    /// A boot adopts the time in a response, and so lags by that response's delay. It skips to the
    /// time that a majority of the voters have certainly passed. A majority can lag too, if it took
    /// its time from a slow wall clock while another node kept running. One voter's time is
    /// therefore enough, as far as a majority of the wall clocks confirm it.
    pub(crate) fn catch_up(
        &mut self,
        now: Now,
        me: DiskId,
        voters: &[DiskId],
        local: u64,
    ) -> Option<u64> {
        // This also drops the stale readings of `passed`.
        let walls = self.wall_clocks(now, me, voters);
        let mut times: Vec<u64> =
            self.passed.values().map(|reading| reading.extrapolate(now.since_start)).collect();
        times.sort_unstable();
        let majority = voters.len() / 2 + 1;
        let passed_by_majority = |sorted: &[u64]| sorted.iter().nth_back(majority - 1).copied();
        let latest = *times.last()?;
        let confirmed = passed_by_majority(&walls).map(|wall| wall.min(latest));
        let candidates = passed_by_majority(&times).into_iter().chain(confirmed);
        candidates.filter(|passed| should_skip(local, *passed)).max()
    }

    /// Returns the initial cluster time of a boot, in microseconds.
    ///
    /// It prefers the time reported by voters that know it. If all voters have just started, it
    /// uses the latest time that a majority of their clocks have reached, which is the median if
    /// all have responded. While a majority of clocks are correct, the result is not ahead of a
    /// correct clock. That is the safe direction: a time that is ahead expires ids and messages
    /// early, while one that is behind only delays them.
    ///
    /// The result is also never below the newest time on this node's disk, because any number of
    /// clocks may be behind at startup. If no voter knows the time, their disks count too. The
    /// exception is a stored time that is far ahead of a time which the clocks confirm.
    pub(crate) fn beginning(&mut self, now: Now, me: DiskId, voters: &[DiskId]) -> Option<u64> {
        let clocks = self.wall_clocks(now, me, voters);
        let majority = voters.len() / 2 + 1;
        let reported = self.told(now.since_start);
        let initial = match reported {
            Some(time) => time,
            None if voters.len() >= VOTERS_TRUSTED_MIN => {
                *clocks.get(clocks.len().checked_sub(majority)?)?
            }
            None => return None,
        };
        let agrees = |clock: u64| Duration::from_micros(clock.abs_diff(initial)) <= CLOCK_OFF_MAX;
        let agreeing = clocks.iter().filter(|clock| agrees(**clock)).count();
        let is_confirmed = match reported {
            Some(_) => agreeing >= majority || agrees(now.wall.0.saturating_mul(1_000)),
            None => agreeing == voters.len(),
        };
        // The lower bound advances with a monotonic clock, and so can overtake a cluster that runs
        // on a slow wall clock. A boot that started ahead of its peers would stay so for hours.
        let reached = match reported {
            Some(_) => self.stored,
            None => self.reached(now.since_start),
        };
        let is_wrong = is_far_ahead(WallTime(reached / 1_000), WallTime(initial / 1_000));
        Some(if is_confirmed && is_wrong { initial } else { initial.max(reached) })
    }

    /// Returns the voters' current wall clocks in microseconds, sorted. Drops stale readings and
    /// those of non-voters.
    fn wall_clocks(&mut self, now: Now, me: DiskId, voters: &[DiskId]) -> Vec<u64> {
        let fresh = |reading: &ClockReading| reading.is_fresh(now.since_start);
        self.walls.retain(|voter, reading| voters.contains(voter) && fresh(reading));
        self.times.retain(|voter, reading| voters.contains(voter) && fresh(reading));
        self.passed.retain(|voter, reading| voters.contains(voter) && fresh(reading));
        let others = self.walls.iter().filter(|(voter, _)| **voter != me);
        let mut clocks: Vec<u64> =
            others.map(|(_, reading)| reading.extrapolate(now.since_start)).collect();
        if voters.contains(&me) {
            clocks.push(now.wall.0.saturating_mul(1_000));
        }
        clocks.sort_unstable();
        clocks
    }

    /// Returns the median of the cluster times that voters reported, extrapolated to `now`, in
    /// microseconds.
    pub(crate) fn told(&self, now: Time) -> Option<u64> {
        let fresh = self.times.values().filter(|reading| reading.is_fresh(now));
        let mut reported: Vec<u64> = fresh.map(|reading| reading.extrapolate(now)).collect();
        reported.sort_unstable();
        reported.get(reported.len().checked_sub(1)? / 2).copied()
    }

    /// Returns whether this node has enough clock readings to stop waiting for more: all voters
    /// have reported their clocks, or there are fewer than three voters and this node has the
    /// lowest id, so that the others follow its clock.
    pub(crate) fn suffice(&self, me: DiskId, voters: &[DiskId]) -> bool {
        let from_clocks =
            voters.iter().filter(|voter| **voter == me || self.walls.contains_key(*voter));
        match voters.len() < VOTERS_TRUSTED_MIN {
            true => voters.iter().min().is_none_or(|first| *first == me),
            false => from_clocks.count() == voters.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now(micros: u64, wall: u64) -> Now {
        Now { since_start: Time(micros), wall: WallTime(wall) }
    }

    #[test]
    fn wall_clock_jump_does_not_move_cluster_time() {
        let clock = ClusterClock::new(now(2_000_000, 50_000));
        assert_eq!(clock.at(now(5_500_000, 9)), WallTime(53_500));
        assert_eq!(clock.when(WallTime(53_500)), Time(5_500_000));
        assert_eq!(clock.when(WallTime(1)), Time(2_000_000));
        assert_eq!(clock.off(now(5_500_000, 58_500)), None);
        assert_eq!(clock.off(now(5_500_000, 58_501)), Some(Duration::from_millis(5_001)));
    }

    #[test]
    fn correction_is_slewed_and_never_goes_backwards() {
        for target in [1_000_000_000_u64, 1_001_000_000, 999_000_000] {
            let mut clock = ClusterClock::new(now(0, 1_000_000));
            clock.slew(Time(0), target);
            let mut last = 0;
            for second in 0..3_000_u64 {
                let at = Time(second * 1_000_000);
                let micros = clock.micros_at(at);
                assert!(micros >= last + 999_000 || second == 0, "{last} then {micros}");
                assert!(micros <= last + 1_001_000 || second == 0, "{last} then {micros}");
                last = micros;
                let from_clocks = WallTime(micros / 1_000);
                let when = clock.when(from_clocks);
                let early = when.0 / 1_000;
                let late = at.0 / 1_000;
                assert!(early.abs_diff(late) <= 1, "expected {late}, got {early}");
                assert!(clock.at(now(when.0 + 1, 0)) >= from_clocks);
            }
            assert_eq!(last, target + 2_999 * 1_000_000);
        }
    }

    #[test]
    fn one_wrong_clock_of_three_has_no_effect() {
        let [me, b, c] = [1, 2, 3].map(DiskId);
        for wrong in 0..3_usize {
            let mut walls = [1_000_000_u64; 3];
            walls[wrong] = 9_000_000;
            let mut clocks = VoterClocks::default();
            for (voter, wall) in [(b, walls[1]), (c, walls[2])] {
                clocks.answered(voter, (Time(0), Time(0)), WallTime(wall), None);
            }
            let local = 1_000_000_000;
            let target = clocks.target(now(0, walls[0]), me, &[me, b, c], local);
            assert_eq!(target, Some(local), "clock {wrong} is wrong");
            // With only one response, this node's own estimate is the third clock.
            let mut two = VoterClocks::default();
            two.answered(b, (Time(0), Time(0)), WallTime(walls[1]), None);
            assert_eq!(two.target(now(0, walls[0]), me, &[me, b, c], local), Some(local));
            assert!(clocks.suffice(me, &[me, b, c]) && !two.suffice(me, &[me, b, c]));
            assert_eq!(VoterClocks::default().target(now(0, 5), me, &[me, b, c], local), None);
            // At startup a node trusts two of three clocks, or else the earlier of two.
            let right = Some(local);
            let now = now(0, walls[0]);
            assert_eq!(clocks.beginning(now, me, &[me, b, c]), right);
            assert_eq!(two.beginning(now, me, &[me, b, c]), right);
            let without_readings = VoterClocks::default().beginning(now, me, &[me, b, c]);
            assert_eq!(without_readings, None, "one clock of three is not a majority");
            let five = [me, b, c, DiskId(4), DiskId(5)];
            assert_eq!(clocks.beginning(now, me, &five), right, "the earliest of three clocks");
            assert_eq!(two.beginning(now, me, &five), None);
        }
    }

    #[test]
    fn slow_clocks_do_not_move_time_below_the_stored_bound() {
        let [me, b, c] = [1, 2, 3].map(DiskId);
        let mut clocks = VoterClocks::after(WallTime(5_000));
        for voter in [b, c] {
            clocks.answered(voter, (Time(0), Time(0)), WallTime(1_000), None);
        }
        assert_eq!(clocks.beginning(now(7, 1_000), me, &[me, b, c]), Some(5_000_007));
        clocks.reaches(Time(7), 9_000_000);
        clocks.reaches(Time(8), 6_000_000);
        assert_eq!(clocks.beginning(now(10, 1_000), me, &[me, b, c]), Some(9_000_003));
        // This node's stored time also holds against a voter that trusted the slow clocks.
        clocks.answered(b, (Time(10), Time(10)), WallTime(1_000), Some(1_000_000));
        assert_eq!(clocks.beginning(now(10, 1_000), me, &[me, b, c]), Some(5_000_000));
    }

    #[test]
    fn boot_follows_a_running_voter_that_has_passed_its_stored_time() {
        let [me, voter] = [1, 2].map(DiskId);
        let mut clocks = VoterClocks::after(WallTime(4_000));
        // This node has waited for seven seconds, and the voter's wall clock is five behind.
        let at = Time(7_000_000);
        clocks.answered(voter, (at, at), WallTime(6_000), Some(6_000_000));
        assert_eq!(clocks.beginning(now(at.0, 11_000), me, &[voter]), Some(6_000_000));
        // The voter's own lower bound drifts with its monotonic clock for as long as it runs.
        clocks.reaches(at, 30_000_000);
        assert_eq!(clocks.beginning(now(at.0, 11_000), me, &[voter]), Some(6_000_000));
    }

    #[test]
    fn lagging_node_skips_ahead_to_what_a_majority_has_passed() {
        let voters @ [me, b, c] = [1, 2, 3].map(DiskId);
        let received = Time(1_000_000);
        let catch_up = |clocks: &mut VoterClocks, local| {
            clocks.catch_up(now(received.0, 0), me, &voters, local)
        };
        let mut clocks = VoterClocks::default();
        clocks.answered(b, (Time(0), received), WallTime(0), Some(109_000_000));
        assert_eq!(catch_up(&mut clocks, 100_000_000), None, "one of three");
        clocks.answered(c, (Time(0), received), WallTime(0), Some(103_000_000));
        assert_eq!(catch_up(&mut clocks, 100_000_000), Some(103_000_000));
        assert_eq!(catch_up(&mut clocks, 102_950_000), None, "a small lag is slewed");
        assert_eq!(catch_up(&mut clocks, 104_000_000), None, "time never goes back");
        assert_eq!(catch_up(&mut clocks, 1_000_000), None, "a wrong clock");
    }

    #[test]
    fn lagging_majority_skips_ahead_to_a_voter_that_the_wall_clocks_confirm() {
        let voters @ [me, b, c] = [1, 2, 3].map(DiskId);
        // This node and `b` have the cluster time 100 s, which is this node's wall clock.
        let catch_up = |wall_of_b, wall_of_c, time_of_c| {
            let mut clocks = VoterClocks::default();
            clocks.answered(b, (Time(0), Time(0)), WallTime(wall_of_b), Some(100_000_000));
            clocks.answered(c, (Time(0), Time(0)), WallTime(wall_of_c), Some(time_of_c));
            clocks.catch_up(now(0, 100_000), me, &voters, 100_000_000)
        };
        assert_eq!(catch_up(105_000, 105_000, 105_000_000), Some(105_000_000));
        assert_eq!(catch_up(103_000, 105_000, 105_000_000), Some(103_000_000));
        assert_eq!(catch_up(100_000, 105_000, 105_000_000), None, "one wrong clock");
        assert_eq!(catch_up(105_000, 105_000, 100_000_000), None, "voters that agree slew");
    }

    #[test]
    fn only_a_new_boot_skips_ahead_to_the_controller() {
        let started = Time(4_000_000);
        let mut clock = ClusterClock::new(now(started.0, 100_000));
        assert!(!clock.settle(started, started, 99_000_000), "time never goes back");
        assert!(!clock.settle(started, started, 100_050_000), "a small lag is slewed");
        assert!(!clock.settle(started, started, 200_000_000), "a wrong clock");
        assert!(clock.settle(started, started, 101_000_000));
        assert_eq!(clock.micros_at(started), 101_000_000);
        assert!(!clock.settle(Time(15_000_000), started, 113_000_000), "the boot has settled");
    }

    const TODAY: u64 = WALL_MIN.0 + 1_000_000_000;
    const TOMORROW: u64 = TODAY + 86_400_000;

    #[test]
    fn lone_node_drops_a_stored_time_that_is_far_ahead() {
        let start = |wall, newest, nodes| start_time(WallTime(wall), WallTime(newest), nodes).0;
        assert_eq!(start(TODAY, TOMORROW, 1), TODAY);
        assert_eq!(start(TODAY, TOMORROW, 2), TODAY);
        assert_eq!(start(TODAY, TOMORROW, 3), TOMORROW, "the voters' clocks decide");
        assert_eq!(start(TODAY, TODAY + 60_000, 1), TODAY + 60_000, "a small correction");
        assert_eq!(start(5_000, TODAY, 1), TODAY, "a clock that was never set");
    }

    #[test]
    fn voters_drop_a_stored_time_that_is_far_ahead_only_if_their_clocks_agree() {
        let [me, b, c] = [1, 2, 3].map(DiskId);
        let initial = |own, others: &[(DiskId, u64)], reported: Option<u64>| {
            let mut clocks = VoterClocks::after(WallTime(TOMORROW));
            for &(voter, wall) in others {
                let reported = reported.map(|reported| reported * 1_000);
                clocks.answered(voter, (Time(0), Time(0)), WallTime(wall), reported);
            }
            clocks.beginning(now(0, own), me, &[me, b, c]).map(|micros| micros / 1_000)
        };
        assert_eq!(initial(TODAY, &[(b, TODAY), (c, TODAY)], None), Some(TODAY));
        assert_eq!(initial(TODAY, &[(b, TODAY), (c, TOMORROW)], None), Some(TOMORROW));
        assert_eq!(initial(TODAY, &[(b, TODAY)], None), Some(TOMORROW));
        // A later restart of one node does not bring the stored time back.
        assert_eq!(initial(TODAY, &[(b, TODAY)], Some(TODAY)), Some(TODAY));
        assert_eq!(initial(TOMORROW, &[(b, TODAY), (c, TODAY)], Some(TODAY)), Some(TODAY));
        assert_eq!(initial(TOMORROW, &[(b, TODAY)], Some(TODAY)), Some(TOMORROW));
    }

    #[test]
    fn single_voter_runs_freely_and_other_nodes_follow_it() {
        let [me, other] = [1, 2].map(DiskId);
        let mut clocks = VoterClocks::default();
        assert_eq!(clocks.target(now(0, 99), me, &[me], 5), None);
        assert!(clocks.suffice(me, &[me, other]) && !clocks.suffice(other, &[me, other]));
        clocks.answered(other, (Time(0), Time(2_000)), WallTime(77), Some(40_000));
        assert_eq!(clocks.told(Time(5_000)), Some(44_000));
        assert_eq!(clocks.told(Time(11_000_000)), None, "too old");
        assert_eq!(clocks.target(now(5_000, 99), me, &[other], 5), Some(44_000));
        assert_eq!(clocks.target(now(11_000_000, 99), me, &[other], 5), None, "too old");
    }
}
