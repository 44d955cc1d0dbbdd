//! The evaluated keys and arguments that a row contributes to its groups.

use bytes::Bytes;

use super::{Form, Layout};
use crate::small_limits::Limit;
use crate::streams::accumulator::check_argument;
use crate::streams::expression::Expr;
use crate::streams::extensions::Environment;
use crate::streams::limit_error::LimitError;
use crate::streams::list::List;
use crate::streams::plan::{AggregateFunction, Aggregation};
use crate::streams::row_error::RowError;
use crate::streams::state::bounded_key;
use crate::streams::value::Value;
use crate::wire;

/// The maximum bytes that one row adds to all of its windows.
const CONTRIBUTION_BYTES_MAX: usize = 1 << 20;
/// The bytes that a group counts in addition to its key and its values.
const GROUP_OVERHEAD_BYTES: usize = 512;
/// The size above which an argument can change the size of a group noticeably.
const SMALL_ARGUMENT_BYTES: Limit<usize> = Limit::new(64, "small-argument-bytes", &[1, 8]);

/// The part of an input row that its groups need. Adding it cannot fail.
#[derive(Debug)]
pub(in crate::streams) struct Contribution {
    pub(in crate::streams) key: Vec<u8>,
    pub(in crate::streams) keys: Vec<Value>,
    pub(super) arguments: Vec<Value>,
    pub(in crate::streams) time: i64,
    bytes: usize,
}

impl Contribution {
    pub(in crate::streams) fn of(
        form: Form,
        aggregation: &Aggregation,
        row: &[Value],
        time: i64,
        env: &Environment<'_>,
    ) -> Result<Self, RowError> {
        let kept = |key: Value| match (form.is_revised, form.has_typed_keys) {
            (false, _) => key.normalized(),
            (true, false) => key.without_json_null(),
            (true, true) => key,
        };
        let keys = aggregation.keys.iter().map(|key| passed_on(key, row, env).map(kept));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let key = if form.is_revised { group_key(form, &keys)? } else { bounded_key(&keys)? };
        let (windows, groups) = match form.layout {
            Layout::Windows(hop) => (hop.windows_per_row(), hop.windows_per_row()),
            Layout::Slices(hop) => (hop.windows_per_row(), 1),
            Layout::Unbounded | Layout::Sessions { .. } => (1, 1),
        };
        let mut arguments = Vec::new();
        let mut group_bytes = key.len() + GROUP_OVERHEAD_BYTES;
        for aggregate in &aggregation.aggregates {
            use AggregateFunction::{Avg, Count, CountDistinct, Max, Min, Sum};
            let expr = &aggregate.argument;
            let mut argument = match aggregate.function {
                Min | Max => passed_on(expr, row, env)?.without_json_null(),
                CountDistinct if form.is_revised => {
                    expr.identity_for(row, form.has_typed_keys, env)?
                }
                Count | CountDistinct | Sum | Avg => expr.value_for(row, env)?,
            };
            let is_ordered = matches!(aggregate.function, Min | Max);
            if form.is_revised && is_ordered && matches!(argument.plain(), Value::Json(_)) {
                argument = argument.sortable()?;
            }
            check_argument(aggregate.function, &argument, form.is_revised)?;
            if form.is_retractable && form.has_value_rows(aggregate.function) {
                bounded_key(std::slice::from_ref(&argument))?;
            }
            let is_count = aggregate.function == Count && List::of(aggregate).is_none();
            if is_count && argument != Value::Null {
                argument = Value::Bool(true);
            }
            group_bytes += argument.bytes();
            if windows * group_bytes > CONTRIBUTION_BYTES_MAX {
                return Err(LimitError::Contribution { bytes_max: CONTRIBUTION_BYTES_MAX }.into());
            }
            arguments.push(argument);
        }
        Ok(Self { key, keys, arguments, time, bytes: groups * group_bytes })
    }

    /// Encodes what is needed to retract the row. This is a stored form.
    pub(in crate::streams) fn encode(&self) -> Bytes {
        wire::encode(&(&self.keys, &self.arguments, self.time)).into()
    }

    pub(in crate::streams) fn decode(form: Form, encoded: &[u8]) -> Option<Self> {
        let (keys, arguments, time): (Vec<Value>, _, _) = wire::decode(encoded).ok()?;
        let key = group_key(form, &keys).ok()?;
        Some(Self { key, keys, arguments, time, bytes: GROUP_OVERHEAD_BYTES })
    }

    /// An estimate of the bytes that the row adds to the state.
    pub(in crate::streams) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_large_argument(&self) -> bool {
        self.arguments.iter().any(|argument| argument.bytes() > SMALL_ARGUMENT_BYTES.get())
    }
}

/// Evaluates a value that a group shows in its result, and that so keeps its branch.
fn passed_on(expr: &Expr, row: &[Value], env: &Environment<'_>) -> Result<Value, RowError> {
    Ok(expr.result_for(row, env)?.into_owned())
}

/// Encodes keys so that equal JSON shares a group. The group keeps the first spelling, so the limit
/// applies to both.
fn group_key(form: Form, keys: &[Value]) -> Result<Vec<u8>, RowError> {
    let key = bounded_key(keys)?;
    if !keys.iter().any(|one| matches!(one, Value::Json(_) | Value::Tagged(_))) {
        return Ok(key);
    }
    let identity = if form.has_typed_keys { Value::identity } else { Value::canonical };
    bounded_key(&keys.iter().cloned().map(identity).collect::<Result<Vec<_>, _>>()?)
}
