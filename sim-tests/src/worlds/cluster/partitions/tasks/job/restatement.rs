//! JobKeepsState: trims the input that a job has read, and then replaces its statement.
//!
//! The production rules decide whether the job keeps its state, rebuilds it or stays as it is. In
//! each case it must end with the results of all input.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sprawl_core::ids::Offset;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::tasks::jobs::{JobDefinition, JobRevision, Rebuild, RetainedInput, Succession};

use super::query::Shape;
use super::requests::{status, trim};
use super::{Cluster, JobPlan, Verdict, job_topic, topic};
use crate::plan::SimRng;

/// A replacement whose new statement has the same results for the whole input.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Restatement {
    pub(super) at_ms: u64,
    edit: Edit,
}

/// The difference between the two statements.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Edit {
    /// An option on which the state does not depend.
    IdleTimeout,
    /// The first statement of an aggregated table has a further column.
    Column,
    /// An option on which a table's state depends. No key lives long enough to expire.
    StateTtl,
}

impl Restatement {
    pub(super) fn sample(plan: &JobPlan, rng: &mut SimRng) -> Self {
        let query = &plan.query;
        let mut edits = vec![Edit::IdleTimeout];
        if query.is_table && query.window().is_none() && plan.ttl.is_none() {
            edits.extend([Edit::StateTtl; 2]);
        }
        if matches!(query.shape, Shape::Groups { window: None, .. }) {
            edits.extend([Edit::Column; 8]);
        }
        Self { at_ms: plan.created_at_ms + rng.range(4_000, 11_000), edit: rng.pick(&edits) }
    }

    /// Returns the statement with which the job is created.
    pub(super) fn first_statement(self, plan: &JobPlan) -> String {
        let statement = plan.statement(&plan.query);
        match self.edit {
            Edit::IdleTimeout => statement.replace("idle_timeout = '1h'", "idle_timeout = '2h'"),
            Edit::Column => {
                let column = format!(", 1 AS c{} FROM lefts l", plan.query.columns().len());
                statement.replace(" FROM lefts l", &column)
            }
            Edit::StateTtl => statement,
        }
    }

    /// Trims the input, and replaces the job unless that is refused. Returns the job's revision.
    pub(super) async fn run(self, plan: &JobPlan, cluster: &Cluster) -> Verdict<u64> {
        let inputs = trim_read_input(plan, cluster).await;
        let mut statement = plan.statement(&plan.query);
        if self.edit == Edit::StateTtl {
            if inputs.is_empty() {
                return Ok(0);
            }
            statement = statement.replace("idle_timeout", "state_ttl = '2h', idle_timeout");
        }
        let view = cluster.view();
        let job = job_topic("results");
        let old = JobDefinition::of(&view, &job).expect("the job exists");
        let new = plan.define(statement.clone(), cluster)?;
        let succession = Succession::between(&old, &new);
        if self.edit != Edit::StateTtl && succession != Succession::KeepsState {
            let detail = format!("the replacement of {} is taken for {succession:?}", old.sql);
            return Err(("JobKeepsState", detail));
        }
        let rebuild = Rebuild { old: &old, new: &new, progress: None, now: cluster.wall() };
        if succession == Succession::Rebuilds && inputs.iter().any(|input| rebuild.lacks(input)) {
            cluster.count("refused rebuild");
            return Ok(0);
        }
        // Level 10 cannot store that a revision keeps the state.
        if succession == Succession::KeepsState && view.level < SAFE_DEFAULTS_LEVEL {
            return Ok(0);
        }
        cluster.count("replacement that keeps the state");
        let kept_since = succession.kept_since(JobRevision::of(&view, &job));
        plan.install_with(statement, 1, kept_since, cluster).await?;
        Ok(1)
    }
}

/// Removes the messages that all tasks have read. Returns the partitions that have lost some.
async fn trim_read_input(plan: &JobPlan, cluster: &Cluster) -> Vec<RetainedInput> {
    let mut positions = BTreeMap::new();
    for task in 0..plan.tasks {
        for input in status(cluster, "results", task).await.inputs {
            let slowest = positions.entry((input.topic, input.partition)).or_insert(input.offset);
            *slowest = input.offset.min(*slowest);
        }
    }
    let mut trimmed = Vec::new();
    for ((name, partition), start) in positions {
        if start == Offset(0) {
            continue;
        }
        let side = plan.query.sides().iter().find(|side| topic(side.topic()) == name);
        trim(cluster, (*side.expect("the job reads only its sides"), partition), start).await;
        cluster.log(|| format!("has trimmed {name}/{partition} below {start}"));
        let id = cluster.view().partition_number(&name, partition).expect("it exists").id;
        trimmed.push(RetainedInput {
            topic: name,
            partition,
            id,
            start,
            removed_until: cluster.wall(),
            is_compacted: false,
            is_newer_than_job: false,
        });
    }
    trimmed
}
