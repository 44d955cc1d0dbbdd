//! JobReportsLoss: trims an input of a paused job, and checks what the job says that it missed.
//!
//! A paused task keeps the page that it has fetched, unless it fails over. The faults therefore
//! decide how many messages it misses, and it may miss none.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sprawl_core::ids::Offset;
use sprawl_core::tasks::jobs::{JobControl, JobProgress};

use super::input::{Lane, Side};
use super::requests::{BACKOFF, STALL_LIMIT, end_of, set_control, status, trim};
use super::{Cluster, JobPlan, Verdict, job_topic, topic};
use crate::plan::SimRng;

/// The time for which a failed job is left alone. Its task wakes at least once in it.
const FAILURE_WAIT: Duration = Duration::from_millis(600);

/// The removal of the stored messages of one partition of the left side.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Trim {
    pub(super) partition: u32,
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
        }
    }

    pub(super) fn lane(self) -> Lane {
        (Side::Left, self.partition)
    }

    /// Trims the partition, and takes the job past the gap. Returns the offsets that it missed.
    pub(super) async fn run(self, plan: &JobPlan, cluster: &Cluster) -> Verdict<Range<u64>> {
        let own = plan.messages.iter().filter(|one| one.lane(plan.partitions) == self.lane());
        let Some(last) = (own.count() as u64).checked_sub(1) else { return Ok(Range::default()) };
        // Without a stored position, a new leader of the task starts at the oldest message.
        wait_for(cluster, |progress| self.has_passed(Offset(0), progress)).await?;
        cluster.log(|| "pauses the job results".to_owned());
        let paused = JobControl { is_paused: true, ..JobControl::default() };
        set_control(cluster, "results", paused).await;
        cluster.sleep(Duration::from_millis(self.paused_ms)).await;

        // The last message stays, because a task reports a gap when it reaches the one after it.
        let input = topic(Side::Left.topic());
        let below = end_of(cluster, &input, self.partition).await.min(Offset(last));
        trim(cluster, self.lane(), below).await;
        cluster.log(|| format!("has trimmed {input}/{} below {below}", self.partition));
        self.crash_if_planned(Event::Trim, cluster).await;
        // This counts no resume, which would accept a failure that the checker has not yet seen.
        set_control(cluster, "results", JobControl::default()).await;

        let reported = self.accept_loss(below, cluster).await?;
        let progress = wait_for(cluster, |progress| self.has_passed(below, progress)).await?;
        let missed = count_missed(&progress);
        if missed != reported {
            let detail = format!("the job has missed {missed} messages, but reported {reported}");
            cluster.violated("JobReportsLoss", detail);
        }
        Ok(below.0.saturating_sub(missed)..below.0)
    }

    /// Resumes the job if it fails at the gap. Returns the number of messages that it reported.
    async fn accept_loss(self, below: Offset, cluster: &Cluster) -> Verdict<u64> {
        let first = wait_for(cluster, |progress| {
            self.reported_loss(progress).is_some() || self.has_passed(below, progress)
        })
        .await?;
        let Some(reported) = self.reported_loss(&first) else { return Ok(0) };
        cluster.count("loss of unread input");
        self.crash_if_planned(Event::Failure, cluster).await;
        cluster.sleep(FAILURE_WAIT).await;
        let later = status(cluster, "results", 0).await;
        if later.failure != first.failure || later.counters.rows_in != first.counters.rows_in {
            let detail = format!("without a resume, the job went from {first:?} to {later:?}");
            cluster.violated("JobReportsLoss", detail);
        }
        cluster.log(|| format!("resumes the job results without {reported} messages"));
        set_control(cluster, "results", JobControl { resumes: 1, ..JobControl::default() }).await;
        self.crash_if_planned(Event::Resume, cluster).await;
        Ok(reported)
    }

    async fn crash_if_planned(self, event: Event, cluster: &Cluster) {
        if self.crash_after == Some(event) {
            // The delay lets the crash fall before, within or after the task's next commit.
            let delay = Duration::from_micros(cluster.rng().log_range(100, 100_000));
            cluster.sleep(delay).await;
            cluster.crash_leader(&job_topic("results"), 0).await;
        }
    }

    fn has_passed(self, offset: Offset, progress: &JobProgress) -> bool {
        progress.inputs.iter().any(|input| {
            input.topic.as_str() == Side::Left.topic()
                && input.partition == self.partition
                && input.offset > offset
        })
    }

    /// Returns the number of messages in the task's failure, if that names this partition.
    fn reported_loss(self, progress: &JobProgress) -> Option<u64> {
        let words = format!(" messages of {}/{} were removed", Side::Left.topic(), self.partition);
        let (count, _) = progress.failure.as_ref()?.split_once(words.as_str())?;
        count.parse().ok()
    }
}

/// Returns the number of messages before a task's positions that it has not read.
fn count_missed(progress: &JobProgress) -> u64 {
    // A partition counts once, even if it is on both sides of a join.
    let positions: BTreeMap<_, _> =
        progress.inputs.iter().map(|one| ((&one.topic, one.partition), one.offset.0)).collect();
    positions.values().sum::<u64>().saturating_sub(progress.counters.rows_in)
}

/// Returns the first status of the job's task that meets a condition.
async fn wait_for(
    cluster: &Cluster,
    is_met: impl Fn(&JobProgress) -> bool,
) -> Verdict<JobProgress> {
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
            return Err(("JobsDrain", format!("around a trim, the job is stuck at {progress:?}")));
        }
        cluster.sleep(BACKOFF).await;
    }
}
