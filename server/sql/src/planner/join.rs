//! Plans a join: splits its ON condition into equal keys, time bounds and the rest.

use sprawl_core::ids::TopicName;
use sprawl_core::streams::expression::{Arithmetic, Comparison, Operation, Operator};
use sprawl_core::streams::plan::{Join, JoinKind, Source, TIME_MAX};
use sprawl_core::streams::{DataType, Expr, Value};
use sqlparser::tokenizer::Location;

use super::bounds::{comparisons, conjuncts};
use crate::bind::{Binder, Clause, constant, without_time_cast};
use crate::error::{Result, refuse};
use crate::syntax::JoinClause;

const BOUNDS_HINT: &str = "add to ON, for example, AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '5' \
                           MINUTE; or join with a table or a compacted topic";
const DAY: i128 = 86_400_000;

/// Plans the join with a topic, which may be compacted. An interval join sets the left side's time.
pub(super) fn plan_join(
    binder: &mut Binder<'_>,
    clause: &JoinClause,
    left: &mut Source,
    topic: TopicName,
    is_compacted: bool,
) -> Result<Join> {
    let on = binder.bind(&clause.on, Clause::On)?;
    let at = clause.on.at;
    let mut left_key = Vec::new();
    let mut right_key = Vec::new();
    let mut rest = Vec::new();
    for conjunct in conjuncts(&on) {
        if let Some((left, right)) = equal_keys(binder, conjunct) {
            let [left, right] = binder.join_keys(left, right);
            left_key.push(left);
            right_key.push(right);
        } else {
            rest.push(conjunct);
        }
    }
    if left_key.is_empty() {
        let hint = "write ON a.key = b.key, and add other conditions with AND";
        return refuse(at, "the join needs an equality between its two sides", hint);
    }
    let mut source = Source { topic, columns: Vec::new(), time: None };
    let kind = if is_compacted {
        if source.topic == left.topic {
            let hint = "copy it with CREATE TABLE, and join with the copy";
            return refuse(clause.relation.name.at, "a table cannot be joined with itself", hint);
        }
        JoinKind::Table
    } else {
        let (times, kind) = find_interval(binder, &rest, at)?;
        left.time = Some(binder.to_time(times.0.clone())?);
        source.time = Some(binder.to_time(times.1.clone())?);
        kind
    };
    let mut rest: Vec<Expr> = rest.into_iter().cloned().collect();
    if let (Some(left), Some(right)) = (&left.time, &source.time) {
        for conjunct in &mut rest {
            compare_as_times(conjunct, left, right);
        }
    }
    let condition = match rest.len() {
        0 | 1 => rest.pop(),
        _ => Some(Expr::Operator(Operator::And, rest)),
    };
    Ok(Join { source, kind, is_left: clause.is_left, left_key, right_key, condition })
}

/// Makes a comparison of the two event times one of times, however the messages spell them.
fn compare_as_times(conjunct: &mut Expr, left: &Expr, right: &Expr) {
    let Expr::Typed(Operation::Operator(Operator::Compare(_) | Operator::Between), all) = conjunct
    else {
        return;
    };
    let position = |time: &Expr| all.iter().position(|one| one == without_time_cast(time));
    if let Some((first, second)) = position(left).zip(position(right)) {
        all[first] = left.clone();
        all[second] = right.clone();
    }
}

/// The operands of an equality between the two sides, left first.
fn equal_keys<'e>(binder: &Binder<'_>, conjunct: &'e Expr) -> Option<(&'e Expr, &'e Expr)> {
    let (Operator::Compare(Comparison::Equal), operands) = conjunct.operator()? else {
        return None;
    };
    let first = &operands[0];
    let second = &operands[1];
    match (binder.only_source(first)?, binder.only_source(second)?) {
        (0, 1) => Some((first, second)),
        (1, 0) => Some((second, first)),
        _ => None,
    }
}

/// The left side's time and the right side's.
type Times<'e> = (&'e Expr, &'e Expr);

/// An inclusive limit on the right side's time minus the left side's.
struct TimeBound<'e> {
    times: Times<'e>,
    is_upper: bool,
    limit: i128,
    /// Whether the condition has an interval or a value that is known to be a time.
    is_temporal: bool,
}

/// Finds the pair of times that has both bounds. The bounds are whole milliseconds, and times are
/// finer, so the join still tests the conditions themselves.
fn find_interval<'e>(
    binder: &Binder<'_>,
    conjuncts: &[&'e Expr],
    at: Location,
) -> Result<(Times<'e>, JoinKind)> {
    let bounds_of = |conjunct: &'e Expr| {
        comparisons(conjunct)
            .into_iter()
            .map(|(first, comparison, second)| time_bound(binder, first, comparison, second))
    };
    let bounds: Vec<_> = conjuncts.iter().flat_map(|one| bounds_of(one)).flatten().collect();
    // A range of prices has the same form as a range of times, so a known time excludes the others.
    let has_temporal = bounds.iter().any(|bound| bound.is_temporal);
    let mut candidates = bounds.iter().filter(|bound| bound.is_temporal == has_temporal);
    let interval = candidates.find_map(|first| {
        let limits = |is_upper| {
            let same = move |b: &&TimeBound<'_>| b.times == first.times && b.is_upper == is_upper;
            bounds.iter().filter(same).map(|bound| bound.limit)
        };
        Some((first.times, limits(false).max()?, limits(true).min()?))
    });
    let Some((times, lower, upper)) = interval else {
        let message = "a join of two streams needs a lower and an upper bound on their times";
        return refuse(at, message, BOUNDS_HINT);
    };
    if lower > upper {
        return refuse(at, "no two rows can meet the time bounds of the join", BOUNDS_HINT);
    }
    if lower.abs().max(upper.abs()) > i128::from(TIME_MAX) {
        return refuse(at, "a time bound of the join is too large", BOUNDS_HINT);
    }
    Ok((times, JoinKind::Interval { lower: lower as i64, upper: upper as i64 }))
}

/// Reads an inequality whose terms are constants and one time of each side.
fn time_bound<'e>(
    binder: &Binder<'_>,
    first: &'e Expr,
    comparison: Comparison,
    second: &'e Expr,
) -> Option<TimeBound<'e>> {
    let (smaller, larger) = match comparison {
        Comparison::Less | Comparison::LessOrEqual => (first, second),
        Comparison::Greater | Comparison::GreaterOrEqual => (second, first),
        Comparison::Equal | Comparison::NotEqual => return None,
    };
    // The condition is now: the sum of the terms, plus the constant, is at most zero.
    let mut sum = Sum { terms: Vec::new(), constant: 0 };
    let unit = if counts_days(binder, first) || counts_days(binder, second) { DAY } else { 1 };
    sum.add(binder, smaller, 1, unit);
    sum.add(binder, larger, -1, unit);
    sum.terms.sort_by_key(|(term, _)| binder.only_source(term));
    let [(left, left_sign), (right, right_sign)] = sum.terms[..] else { return None };
    let is_pair = binder.only_source(left) == Some(0) && binder.only_source(right) == Some(1);
    (is_pair && left_sign != right_sign).then(|| TimeBound {
        times: (left, right),
        is_upper: right_sign > 0,
        limit: -sum.constant * right_sign,
        is_temporal: first.nodes().chain(second.nodes()).any(|node| binder.is_time(node)),
    })
}

/// Terms with their signs, and a constant.
struct Sum<'e> {
    terms: Vec<(&'e Expr, i128)>,
    constant: i128,
}

impl<'e> Sum<'e> {
    /// `unit` is the number of milliseconds that a plain number stands for.
    fn add(&mut self, binder: &Binder<'_>, expr: &'e Expr, sign: i128, unit: i128) {
        let term = match without_time_cast(expr) {
            Expr::Typed(Operation::Cast(DataType::SmallInt | DataType::Int), checked)
                if checked[0].operator().is_some() && binder.type_of(&checked[0]).is_integer() =>
            {
                &checked[0]
            }
            term => term,
        };
        if let Some((Operator::Arithmetic(op @ (Arithmetic::Add | Arithmetic::Subtract)), both)) =
            term.operator()
        {
            let unit = if counts_days(binder, term) { DAY } else { 1 };
            self.add(binder, &both[0], sign, unit);
            return self.add(
                binder,
                &both[1],
                if op == Arithmetic::Add { sign } else { -sign },
                unit,
            );
        }
        let value = constant(term);
        let unit =
            if matches!(value, Some(Value::Interval(_) | Value::Date(_))) { 1 } else { unit };
        match value.and_then(|value| value.millis()) {
            Some(number) => self.constant += sign * unit * i128::from(number),
            None => self.terms.push((term, sign)),
        }
    }
}

/// Whether an expression is a date, or an integer that is computed from dates.
fn counts_days(binder: &Binder<'_>, expr: &Expr) -> bool {
    match binder.type_of(expr) {
        DataType::Date => true,
        own => own.is_integer() && expr.operands().iter().any(|one| counts_days(binder, one)),
    }
}
