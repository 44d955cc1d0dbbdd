//! JobReportsLoss: trims an input of a paused job, and checks what the job says that it missed.
//!
//! A paused task keeps the page that it has fetched, unless it fails over. The faults therefore
//! decide how many messages it misses, and it may miss none.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sprawl_core::ids::Offset;
use sprawl_core::tasks::jobs::{InputProgress, JobControl, JobProgress};

use super::checks::progress_text;
use super::input::{Lane, Side};
use super::requests::{BACKOFF, STALL_LIMIT, end_of, set_control, status, trim};
use super::{Cluster, JobPlan, Verdict, job_topic, topic};
use crate::invariants::wording::{counted, optional};
use crate::plan::SimRng;

/// The time for which a failed job is left alone. Its task wakes at least once in it.
const FAILURE_WAIT: Duration = Duration::from_millis(600);

/// The offsets that the job has missed in each partition.
pub(super) type Missed = BTreeMap<Lane, Range<u64>>;

/// The removal of the stored messages of partitions of the left side.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Trim {
    pub(super) partition: u32,
    /// Whether the other partitions are trimmed too.
    trims_all: bool,
    /// Whether the job is created paused, so that it has taken no message before the trim.
    pub(super) starts_paused: bool,
    /// The earliest time at which the job is paused.
    pub(super) paused_at_ms: u64,
    /// The time from the pause to the trim.
    paused_ms: u64,
    /// The event after which the task's node crashes, unless the run is without faults by then.
    crash_after: Option<Event>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Event {
    Trim,
    Failure,
    Resume,
}

impl Trim {
    pub(super) fn sample(plan: &JobPlan, rng: &mut SimRng) -> Self {
        let events = [Event::Trim, Event::Failure, Event::Resume];
        Self {
            partition: rng.range(0, u64::from(plan.partitions) - 1) as u32,
            paused_at_ms: plan.created_at_ms + rng.range(200, 2_500),
            paused_ms: rng.range(1_500, 4_000),
            crash_after: rng.percent(70).then(|| rng.pick(&events)),
            trims_all: rng.percent(50),
            starts_paused: rng.percent(40),
        }
    }

    /// Trims the partitions, and takes the job past the gaps.
    pub(super) async fn run(self, plan: &JobPlan, cluster: &Cluster) -> Verdict<Missed> {
        let mut starts = self.highest_starts(plan);
        // A job starts at the oldest message that its first fetch finds.
        let has_fetched = |progress: &JobProgress| {
            starts.keys().all(|lane| input_of(*lane, progress).is_some_and(|it| it.end > Offset(0)))
        };
        wait_for(cluster, has_fetched).await.map_err(|last| ("JobsDrain", stuck_at(&last)))?;
        cluster.log(|| "pauses the job results".to_owned());
        let paused = JobControl { is_paused: true, ..JobControl::default() };
        set_control(cluster, "results", paused).await;
        cluster.sleep(Duration::from_millis(self.paused_ms)).await;

        let input = topic(Side::Left.topic());
        for (lane, below) in &mut starts {
            *below = end_of(cluster, &input, lane.1).await.min(*below);
            trim(cluster, *lane, *below).await;
            cluster.log(|| format!("has trimmed {input}/{} below {below}", lane.1));
        }
        self.crash_if_planned(Event::Trim, cluster).await;
        // This counts no resume, which would accept a failure that the checker has not yet seen.
        set_control(cluster, "results", JobControl::default()).await;
        self.pass_gaps(&starts, cluster).await
    }

    /// Returns the partitions to trim, each with the offset from which its messages must stay.
    fn highest_starts(self, plan: &JobPlan) -> BTreeMap<Lane, Offset> {
        let mut counts: BTreeMap<Lane, u64> = BTreeMap::new();
        for lane in plan.messages.iter().map(|one| one.lane(plan.partitions)) {
            if lane.0 == Side::Left && (self.trims_all || lane.1 == self.partition) {
                *counts.entry(lane).or_default() += 1;
            }
        }
        // The last message closes the windows, or gives an aggregate without keys some input.
        let kept = u64::from(plan.query.is_timed() || plan.query.has_one_group());
        counts.into_iter().map(|(lane, count)| (lane, Offset(count - kept))).collect()
    }

    /// Resumes the job after each failure, until it has reported all that it missed.
    async fn pass_gaps(
        self,
        starts: &BTreeMap<Lane, Offset>,
        cluster: &Cluster,
    ) -> Verdict<Missed> {
        let has_passed = |progress: &JobProgress| {
            progress.failure.is_none()
                && starts.iter().all(|(lane, start)| {
                    input_of(*lane, progress).is_some_and(|input| input.offset >= *start)
                })
        };
        let mut missed = Missed::new();
        let mut resumes = 0;
        loop {
            let reported: u64 = missed.values().map(|gap| gap.end - gap.start).sum();
            // A task shows its old failure until it learns of the resume.
            let is_settled = |progress: &JobProgress| {
                reported_gaps(starts, progress).keys().any(|lane| !missed.contains_key(lane))
                    || (has_passed(progress) && count_missed(progress) == reported)
            };
            let progress = match wait_for(cluster, is_settled).await {
                Ok(progress) => progress,
                Err(last) if has_passed(&last) => {
                    let count = counted(count_missed(&last), "message");
                    let detail = format!("the job has missed {count}, but reported {reported}");
                    return Err(("JobReportsLoss", detail));
                }
                Err(last) => return Err(("JobsDrain", stuck_at(&last))),
            };
            if progress.failure.is_none() {
                return Ok(missed);
            }
            missed.extend(reported_gaps(starts, &progress));
            resumes += 1;
            self.accept_loss(&progress, resumes, cluster).await;
        }
    }

    /// Checks that a failed job stands still, and resumes it.
    async fn accept_loss(self, first: &JobProgress, resumes: u64, cluster: &Cluster) {
        cluster.count("loss of unread input");
        self.crash_if_planned(Event::Failure, cluster).await;
        cluster.sleep(FAILURE_WAIT).await;
        let later = status(cluster, "results", 0).await;
        if later.failure != first.failure || later.counters.rows_in != first.counters.rows_in {
            let detail = format!(
                "without a resume, the job went from {} to {} input rows, and its failure from \
                 \"{}\" to \"{}\"",
                first.counters.rows_in,
                later.counters.rows_in,
                optional(first.failure.as_ref(), "none"),
                optional(later.failure.as_ref(), "none"),
            );
            cluster.violated("JobReportsLoss", detail);
        }
        cluster.log(|| format!("resumes the job results after {:?}", first.failure));
        set_control(cluster, "results", JobControl { resumes, ..JobControl::default() }).await;
        self.crash_if_planned(Event::Resume, cluster).await;
    }

    async fn crash_if_planned(self, event: Event, cluster: &Cluster) {
        if self.crash_after == Some(event) {
            // The delay lets the crash fall before, within or after the task's next commit.
            let delay = Duration::from_micros(cluster.rng().log_range(100, 100_000));
            cluster.sleep(delay).await;
            cluster.crash_leader(&job_topic("results"), 0).await;
        }
    }
}

fn input_of(lane: Lane, progress: &JobProgress) -> Option<&InputProgress> {
    progress.inputs.iter().find(|it| it.topic.as_str() == lane.0.topic() && it.partition == lane.1)
}

/// Returns the gaps that the task's failure names, given the offsets at which they end.
fn reported_gaps(starts: &BTreeMap<Lane, Offset>, progress: &JobProgress) -> Missed {
    let gaps = starts.iter().filter_map(|(lane, start)| {
        let (losses, _) = progress.failure.as_ref()?.split_once(" were removed")?;
        let words = format!(" messages of {}/{}", lane.0.topic(), lane.1);
        let count = losses.split(", ").find_map(|loss| loss.strip_suffix(words.as_str()))?;
        Some((*lane, start.0.checked_sub(count.parse().ok()?)?..start.0))
    });
    gaps.collect()
}

fn stuck_at(progress: &JobProgress) -> String {
    format!("around a trim, the job is stuck {}", progress_text(progress))
}

/// Returns the number of messages before a task's positions that it has not read.
fn count_missed(progress: &JobProgress) -> u64 {
    // A partition counts once, even if it is on both sides of a join.
    let positions: BTreeMap<_, _> =
        progress.inputs.iter().map(|one| ((&one.topic, one.partition), one.offset.0)).collect();
    positions.values().sum::<u64>().saturating_sub(progress.counters.rows_in)
}

/// Returns the first status of the job's task that meets a condition. If the task stalls, the
/// error is its last status.
async fn wait_for(
    cluster: &Cluster,
    is_met: impl Fn(&JobProgress) -> bool,
) -> Result<JobProgress, Box<JobProgress>> {
    let mut most_rows = 0;
    let mut deadline = cluster.now() + STALL_LIMIT;
    loop {
        let progress = status(cluster, "results", 0).await;
        if is_met(&progress) {
            return Ok(progress);
        }
        let rows = progress.counters.rows_in + progress.counters.rows_out;
        if rows > most_rows || !cluster.is_healed() {
            most_rows = rows;
            deadline = cluster.now() + STALL_LIMIT;
        }
        if cluster.now() > deadline {
            return Err(Box::new(progress));
        }
        cluster.sleep(BACKOFF).await;
    }
}
