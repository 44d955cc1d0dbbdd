//! The effect of CREATE OR REPLACE on a job's state, decided before the new definition is stored.
//!
//! # F5c. A replacement keeps the state that the new plan would build too
//!
//! Plans are compared, not statements. The state does not depend on the options that only say when
//! windows close or expire, or where errors go. Nor does it depend on the columns and the `HAVING`
//! clause, as long as the job can still compute every result that it has to change. A newer
//! version of an input's schema shows in the plan's columns, unless the plan reads nested values.
//!
//! *Without it:* a line break in a statement resets the totals to those of the retained input.
//!
//! # F5d. A rebuild that would lack removed input is refused, unless its statement accepts that
//!
//! A table needs all of its input again. A stream needs only what can reach its open windows, joins
//! and `DISTINCT` keys. The new definition starts at the offsets that were checked, so input that
//! is removed afterwards is a gap, at which the job stops (rule F2f).
//!
//! *Without it:* a new column turns a balance of 1,005 into 5, and the table looks complete.

use super::definition::{JobDefinition, JobRevision};
use super::protocol::JobProgress;
use crate::ids::{Offset, PartitionId, TopicName};
use crate::streams::{Column, DataType, Division, JoinKind, Plan, Window};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The effect of a new definition on a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Succession {
    /// The statement means what the old one did. The job keeps its plan and its revision.
    Unchanged,
    /// The tasks continue from their state.
    KeepsState,
    /// The tasks delete their state, and build it again from the input (rule F5a).
    Rebuilds,
}

/// The retained messages of one partition of a source.
#[derive(Clone, Debug)]
pub struct RetainedInput {
    /// The topic.
    pub topic: TopicName,
    /// The partition's number.
    pub partition: u32,
    /// The partition's id.
    pub id: PartitionId,
    /// The first retained offset.
    pub start: Offset,
    /// A time after which no message below `start` was stored.
    pub removed_until: WallTime,
    /// Whether compaction has removed messages from `start` on.
    pub is_compacted: bool,
    /// Whether the topic was created after the job.
    pub is_newer_than_job: bool,
}

/// A replacement that rebuilds the state.
#[derive(Clone, Copy, Debug)]
pub struct Rebuild<'a> {
    /// The definition that is replaced.
    pub old: &'a JobDefinition,
    /// The definition that replaces it.
    pub new: &'a JobDefinition,
    /// The progress of a stream's only task. A table needs none.
    pub progress: Option<&'a JobProgress>,
    /// The cluster time.
    pub now: WallTime,
}

/// The messages of a topic that a plan's state depends on. Durations are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dependence {
    Nothing,
    /// Those whose event time is less than this far behind the watermark.
    EventTime(i64),
    /// Those that were stored within this time.
    StoredWithin(i64),
    Everything,
}

impl JobDefinition {
    /// Returns this definition as the successor of `old` that keeps its state (rule F5c). Each task
    /// has to go on with the keys whose rows it has.
    #[must_use]
    pub fn with_state_of(mut self, old: &Self) -> Self {
        self.starts.clone_from(&old.starts);
        self.plan.has_typed_keys = old.plan.has_typed_keys;
        // The rows of one format keep one notation.
        if self.plan.format == old.plan.format {
            self.plan.writes_json_as_text &= old.plan.writes_json_as_text;
        }
        self
    }
}

impl Succession {
    /// Compares two definitions of one kind and one output topic (rule F5c).
    #[must_use]
    pub fn between(old: &JobDefinition, new: &JobDefinition) -> Self {
        if new.is_table && old.starts_at_latest() && !new.starts_at_latest() {
            return Self::Rebuilds;
        }
        if reads_nested_values_differently(&old.plan, &new.plan) {
            return Self::Rebuilds;
        }
        if without_options(&old.plan) == without_options(&new.plan) {
            return if has_same_options(old, new) { Self::Unchanged } else { Self::KeepsState };
        }
        let has_same_state = without_results(&old.plan) == without_results(&new.plan);
        if has_same_state && can_change_results(old, new) {
            Self::KeepsState
        } else {
            Self::Rebuilds
        }
    }

    /// Returns the [`JobRevision::kept_since`] of the revision that succeeds `old`.
    #[must_use]
    pub fn kept_since(self, old: JobRevision) -> Option<u64> {
        match self {
            Self::Unchanged => old.kept_since,
            Self::KeepsState => old.kept_since.or(Some(old.number)),
            Self::Rebuilds => None,
        }
    }
}

impl Rebuild<'_> {
    /// Whether the new state would lack messages that were removed from a partition (rule F5d).
    #[must_use]
    pub fn lacks(&self, input: &RetainedInput) -> bool {
        let Self { old, new, .. } = self;
        let is_common = old.sources().contains(&&input.topic);
        let is_stateless = new.plan.division(new.is_table) == Division::Partitions;
        // A stream does not read the past of a source that it gains.
        if is_stateless || !new.is_table && !is_common || is_planted("rebuild-lacks-input") {
            return false;
        }
        let reader = if is_common { old } else { new };
        let origin = reader.start_of(input.id);
        let is_trimmed = input.start > origin.unwrap_or_default();
        if is_trimmed && self.has_not_read(input) {
            return true;
        }
        if old.plan.division(old.is_table) == Division::Partitions {
            return false;
        }
        let is_joined = new.plan.joined_table() == Some(&input.topic);
        let lacks_versions = input.is_compacted && !is_joined && !new.plan.follows_changes;
        let removed_until = i64::try_from(input.removed_until.0).unwrap_or(i64::MAX);
        match self.dependence(&input.topic) {
            Dependence::Nothing => false,
            Dependence::EventTime(reach) => {
                let tolerance = new.plan.clock_tolerance.unwrap_or(0);
                let needed_until = removed_until.saturating_add(tolerance).saturating_add(reach);
                let watermark = self.progress.and_then(|progress| progress.watermark);
                lacks_versions || is_trimmed && watermark.is_none_or(|time| time < needed_until)
            }
            Dependence::StoredWithin(ttl) => {
                let age = self.now.0.saturating_sub(input.removed_until.0);
                lacks_versions || is_trimmed && age < ttl.unsigned_abs()
            }
            Dependence::Everything => {
                let is_recreated = is_common && input.is_newer_than_job && origin.is_none();
                lacks_versions || is_trimmed || is_recreated
            }
        }
    }

    /// Returns the offsets at which the new definition starts. A partition that it needs whole
    /// starts at its first retained message, unless the definition has a later start.
    #[must_use]
    pub fn starts(&self, inputs: &[RetainedInput]) -> Vec<(PartitionId, Offset)> {
        let Self { old, new, .. } = self;
        // A table with `start = 'latest'` keeps the input that it has counted.
        let keeps_starts = !new.is_table || new.starts_at_latest();
        let start = |input: &RetainedInput| {
            let is_common = old.sources().contains(&&input.topic)
                && new.plan.joined_table() != Some(&input.topic);
            let definition = if keeps_starts && is_common { old } else { new };
            let chosen = definition.start_of(input.id);
            let is_whole = self.dependence(&input.topic) == Dependence::Everything;
            let retained = chosen.filter(|offset| *offset >= input.start);
            Some((input.id, retained.or(is_whole.then_some(input.start))?))
        };
        inputs.iter().filter_map(start).collect()
    }

    /// Whether messages were removed that a stream has yet to read. A replay would hide that gap.
    fn has_not_read(&self, input: &RetainedInput) -> bool {
        let mut positions = self.progress.iter().flat_map(|progress| &progress.inputs);
        positions.any(|one| {
            one.topic == input.topic && one.partition == input.partition && one.offset < input.start
        })
    }

    fn dependence(&self, topic: &TopicName) -> Dependence {
        let plan = &self.new.plan;
        if self.new.is_table || plan.joined_table() == Some(topic) || plan.emits_changes(false) {
            return Dependence::Everything;
        }
        if plan.distinct.is_some() {
            return match plan.state_ttl {
                Some(ttl) if plan.join.is_none() => Dependence::StoredWithin(ttl),
                Some(_) | None => Dependence::Everything,
            };
        }
        let join_reach = match plan.join.as_ref().map(|join| join.kind) {
            // Windows close up to one span late, and their rows have partners one span earlier.
            Some(JoinKind::Interval { lower, upper }) => {
                Some(lower.saturating_abs().max(upper.saturating_abs()).saturating_mul(2))
            }
            Some(JoinKind::Table) | None => None,
        };
        match plan.window() {
            // A session can reach back without limit.
            Some(Window::Session { .. }) => Dependence::Everything,
            Some(Window::Hopping { size, .. }) => {
                Dependence::EventTime(size.saturating_add(join_reach.unwrap_or(0)))
            }
            None => join_reach.map_or(Dependence::Nothing, Dependence::EventTime),
        }
    }
}

/// Whether two plans that share their state compute different results from it.
pub(super) fn has_other_results(old: &Plan, new: &Plan) -> bool {
    without_options(old) != without_options(new)
}

/// Compares the options outside the operators. A default of a newer release is no change.
fn has_same_options(old: &JobDefinition, new: &JobDefinition) -> bool {
    let is_default = |option| old.stated(option).is_none() && new.stated(option).is_none();
    let has_windows = new.is_table && new.plan.window().is_some();
    (old.plan.grace == new.plan.grace || is_default("grace"))
        && (old.plan.clock_tolerance == new.plan.clock_tolerance || is_default("clock_tolerance"))
        && (old.retention == new.retention || !has_windows)
        && old.idle_timeout == new.idle_timeout
        && old.errors == new.errors
        && (new.plan.sources())
            .all(|one| old.plan.reader_schema(&one.topic) == new.plan.reader_schema(&one.topic))
}

/// Whether a plan reads values whose types it does not hold by another schema than the old one.
fn reads_nested_values_differently(old: &Plan, new: &Plan) -> bool {
    let is_nested = |column: &Column| {
        let Column::Typed(field) = column else { return *column == Column::Payload };
        matches!(field.data_type, DataType::Any | DataType::Json | DataType::Payload)
    };
    new.sources().filter(|source| source.columns.iter().any(is_nested)).any(|source| {
        let before = old.reader_schema(&source.topic);
        before.is_some() && before != new.reader_schema(&source.topic)
    })
}

/// Whether a job can bring its results in line with a new plan that has the same state.
fn can_change_results(old: &JobDefinition, new: &JobDefinition) -> bool {
    if !new.is_table {
        // Rows that were only appended stay as they are.
        return !new.plan.emits_changes(false);
    }
    // A table computes its rows again from its groups, which a closed window no longer has.
    let Some((before, after)) = old.plan.aggregation.as_ref().zip(new.plan.aggregation.as_ref())
    else {
        return false;
    };
    // Without HAVING, a group is stored in another place. An unchanged row is not written again, so
    // the form of its message must stay.
    after.window.is_none()
        && before.having.is_some() == after.having.is_some()
        && old.plan.key == new.plan.key
        && old.plan.format == new.plan.format
        && old.plan.retains_for_mqtt == new.plan.retains_for_mqtt
}

/// Returns a plan without its reader schemas, the forms that a successor takes over, and the
/// options that decide when its watermark moves.
fn without_options(plan: &Plan) -> Plan {
    let mut plan = Plan {
        grace: 0,
        clock_tolerance: None,
        has_typed_keys: false,
        writes_json_as_text: false,
        ..plan.clone()
    };
    plan.reader_schemas.clear();
    for branch in &mut plan.union_all {
        branch.reader_schemas.clear();
        branch.has_typed_keys = false;
    }
    plan
}

/// Returns the part of a plan that decides its groups, its joined rows and its distinct keys.
fn without_results(plan: &Plan) -> Plan {
    let mut plan = without_options(plan);
    plan.key.clear();
    if let Some(aggregation) = &mut plan.aggregation {
        aggregation.having = None;
    }
    Plan { select: Vec::new(), row_type: None, format: None, retains_for_mqtt: false, ..plan }
}
