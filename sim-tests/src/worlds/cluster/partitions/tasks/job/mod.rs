//! The job world: a generated SQL job over generated inserts, updates and deletes. Its results are
//! compared with those of a batch evaluator that shares no code with the product.

mod aggregate;
mod batch;
mod checks;
mod expression;
mod input;
mod query;
mod requests;
mod restatement;
mod run;
mod sampling;
mod statements;
mod trim;

use std::sync::Arc;

use anyhow::bail;
use serde::{Deserialize, Serialize};
use sprawl_core::ids::TopicName;
use sprawl_core::streams::{Extensions, NoExtensions};
use sprawl_core::tasks::jobs::JOB_PREFIX;

use self::input::{Body, Message, Side};
use self::query::Query;
use self::restatement::Restatement;
use self::run::Run;
use self::trim::Trim;
use super::{Cluster, Workload};
use crate::coverage::marks::JOB_MARKS;
use crate::limits::Limit;
use crate::plan::{ShrinkableParts, SimRng};

/// The limits that this world shrinks more often than other worlds do.
pub(super) const FAVOURED_LIMITS: [Limit; 3] =
    [Limit::JobJoinCandidates, Limit::JobStepUnits, Limit::TaskPageBytes];

/// The error is a violated invariant, and a sentence about it.
type Verdict<T = ()> = Result<T, (&'static str, String)>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) struct JobPlan {
    query: Query,
    /// The partitions of each input topic.
    partitions: u32,
    output_partitions: u32,
    tasks: u32,
    /// The grace period, in milliseconds.
    grace: i64,
    /// Whether the statement leaves `grace` to its default, which the field above then has.
    #[serde(default)]
    omits_grace: bool,
    /// Whether the job is stored with the default retention of release 0.3.0.
    #[serde(default)]
    has_former_retention: bool,
    /// Whether the errors topic is outside `_dead`, and so must not get the rows.
    #[serde(default)]
    hides_errors: bool,
    /// Whether the input is compacted, and each key begins with a value in the other partition.
    #[serde(default)]
    has_stray_values: bool,
    created_at_ms: u64,
    replaced_at_ms: Option<u64>,
    /// The side that reaches the job through another job.
    copied: Option<Side>,
    /// The time for which that job is paused after its creation.
    #[serde(default)]
    copy_paused_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trim: Option<Trim>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restatement: Option<Restatement>,
    ttl: Option<Ttl>,
    /// Whether all rows are deleted at the end.
    deletes_all: bool,
    messages: Vec<Message>,
}

/// The option `state_ttl`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Ttl {
    /// Keys expire throughout the run, and none may remain at its end.
    Short,
    /// No key may expire.
    Long,
}

impl JobPlan {
    /// Whether one task reads the input, once. Any further reading would miss other messages.
    fn reads_input_once(&self) -> bool {
        self.tasks == 1 && self.copied.is_none() && self.replaced_at_ms.is_none()
    }

    /// Whether the job reads its input directly, and nothing else trims that or replaces the job.
    fn can_be_restated(&self) -> bool {
        self.copied.is_none() && self.replaced_at_ms.is_none() && self.trim.is_none()
    }

    /// Whether the checks can do without the payload and the text of an error.
    fn can_hide_errors(&self) -> bool {
        self.copied.is_none() && !self.query.is_timed()
    }

    /// Whether the results and the checks depend only on the newest message of each key.
    fn can_have_stray_values(&self) -> bool {
        let query = &self.query;
        self.partitions == 2
            && self.can_be_restated()
            && self.restatement.is_none()
            && query.is_table
            && query.left_changes
            && query.trap.is_none()
            && !query.is_timed()
            && !query.has_join()
            && self.messages.iter().all(|message| message.body != Body::Undecodable)
    }

    fn errors_topic(&self) -> &'static str {
        if self.hides_errors { "errors" } else { "_dead.errors" }
    }
}

impl Workload for JobPlan {
    const MARKS: &'static [&'static str] = JOB_MARKS;
    const EVENTS: &'static [&'static str] = &[
        "deletion of all rows",
        "lookup during faults",
        "loss of unread input",
        "refused rebuild",
        "replacement that keeps the state",
        "run with late rows",
        "run with stray values",
    ];
    const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[
            ("/tasks/workload/job/messages", 0),
            ("/tasks/workload/job/query/shape/groups/aggregates", 1),
        ],
        options: &[
            "/tasks/workload/job/replaced_at_ms",
            "/tasks/workload/job/copied",
            "/tasks/workload/job/trim",
            "/tasks/workload/job/restatement",
            "/tasks/workload/job/query/filter",
            "/tasks/workload/job/query/trap",
        ],
        numbers: &[("/tasks/workload/job/tasks", 1), ("/tasks/workload/job/output_partitions", 1)],
        magnitudes: &[],
        pauses: &[],
    };

    fn sample(rng: &mut SimRng) -> Self {
        sampling::sample_plan(rng)
    }

    fn validate(&self) -> anyhow::Result<()> {
        if [self.partitions, self.output_partitions, self.tasks].contains(&0) {
            bail!("partitions, output_partitions and tasks must be at least 1");
        }
        if !self.messages.is_sorted_by(|one, next| one.id < next.id) {
            bail!("the ids of the messages must ascend");
        }
        if self.messages.iter().any(|message| !self.query.sides().contains(&message.side)) {
            bail!("a message is for a side that the query does not read");
        }
        if !self.query.reads_fields()
            && self.messages.iter().any(|message| message.body == Body::Undecodable)
        {
            bail!("a query that reads no field takes no undecodable message");
        }
        if self.trim.is_some() && !self.reads_input_once() {
            bail!("a plan with a trim takes one task, no copy and no replacement");
        }
        if self.restatement.is_some() && !self.can_be_restated() {
            bail!("a plan with a restatement takes no copy, no replacement and no trim");
        }
        if self.has_stray_values && !self.can_have_stray_values() {
            bail!("a plan with stray values takes two partitions and a plain table over changes");
        }
        if self.hides_errors && !self.can_hide_errors() {
            bail!("a plan that hides its errors takes no copy and no event time");
        }
        if self.trim.is_some_and(|trim| trim.partition >= self.partitions) {
            bail!("the trim is for a partition that does not exist");
        }
        Ok(())
    }

    fn extensions(&self) -> Option<Arc<dyn Extensions>> {
        Some(Arc::new(NoExtensions))
    }

    async fn run(self, cluster: Cluster) {
        let statement = self.statement(&self.query);
        if let Err((invariant, detail)) = Run::new(self, cluster.clone()).check().await {
            cluster.violated(invariant, format!("{detail}; the job is {statement}"));
        }
    }
}

fn topic(name: &str) -> TopicName {
    name.parse().expect("the topic name is valid")
}

fn job_topic(job: &str) -> TopicName {
    topic(&format!("{JOB_PREFIX}{job}"))
}
