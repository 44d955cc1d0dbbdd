//! Samples a plan from the statements that jobs accept, and whose results the input decides.

use super::aggregate::Aggregate;
use super::expression::{Expr, Field, Function, Scope, Type};
use super::input::{Body, DISORDER_MAX, Side, TIME_STEP, sample_messages};
use super::query::{Query, Shape, Source, Trap, Window};
use super::restatement::Restatement;
use super::trim::Trim;
use super::{JobPlan, Ttl};
use crate::plan::SimRng;

/// A grace period that keeps all windows open until the end of the input.
const ENDLESS_GRACE: i64 = 60_000;
/// The grace period that the manual gives as the default.
const DEFAULT_GRACE: i64 = 5_000;

pub(super) fn sample_plan(rng: &mut SimRng) -> JobPlan {
    let query = sample_query(rng);
    let is_plain_stream = !query.is_table && query.shape == Shape::Rows;
    let has_window = query.window().is_some();
    // Each task has its own watermark, and reports a late row only for its own groups.
    let spreads_late_rows = has_window && (query.left_changes || query.source != Source::Left);
    let is_single = spreads_late_rows || (query.has_join() && !is_plain_stream);
    let tasks = if is_single { 1 } else { rng.pick(&[1, 1, 2]) };
    let can_be_replaced = query.is_table || (tasks == 1 && !query.emits_changes());
    let replaced_at_ms = (can_be_replaced && rng.percent(20)).then(|| rng.range(1_000, 9_000));
    let copied = if query.joins_table() && !query.left_changes && rng.percent(30) {
        Some(Side::Right)
    } else {
        rng.percent(20).then(|| rng.pick(query.sides()))
    };
    let can_expire = query.is_table && !has_window && !query.has_join() && !query.has_one_group();
    let ttl = (can_expire && rng.percent(30)).then(|| rng.pick(&[Ttl::Short, Ttl::Long]));
    // The checker must learn of each late message, once, from the errors topic.
    let hides_lateness = replaced_at_ms.is_some() || copied.is_some() || query.has_join();
    let grace = if query.left_changes && (hides_lateness || query.trap.is_some()) {
        ENDLESS_GRACE
    } else if replaced_at_ms.is_some() {
        DISORDER_MAX
    } else {
        rng.pick(&[0, 0, 3, 10, 20]) * TIME_STEP
    };
    let mut plan = JobPlan {
        partitions: rng.pick(&[1, 2]),
        output_partitions: rng.pick(&[1, 1, 1, 2]),
        tasks,
        grace,
        omits_grace: false,
        has_former_retention: false,
        hides_errors: false,
        has_stray_values: false,
        created_at_ms: rng.pick(&[0, 0, 0, 4_000]),
        replaced_at_ms,
        copied,
        copy_paused_ms: 0,
        trim: None,
        restatement: None,
        ttl,
        deletes_all: query.left_changes && !has_window && ttl.is_none() && rng.percent(30),
        query,
        messages: Vec::new(),
    };
    plan.messages = sample_messages(&plan, rng);
    if plan.query.left_changes && has_window {
        // Such a message can be late too, but is reported only as undecodable.
        plan.messages.retain(|message| message.body != Body::Undecodable);
    }
    // Otherwise the table is nearly always complete before the join reads its first row.
    if plan.query.joins_table() && copied == Some(Side::Right) && rng.percent(70) {
        plan.copy_paused_ms = rng.range(1_000, 6_000);
    }
    if plan.reads_input_once() && rng.percent(30) {
        plan.trim = Some(Trim::sample(&plan, rng));
    }
    // A table without a window has the most kinds of replacement.
    let restated_percent = if plan.query.is_table && !has_window { 65 } else { 30 };
    if plan.can_be_restated() && ttl != Some(Ttl::Short) && rng.percent(restated_percent) {
        plan.restatement = Some(Restatement::sample(&plan, rng));
    }
    if plan.query.is_timed() && grace != ENDLESS_GRACE && rng.percent(20) {
        plan.omits_grace = true;
        plan.grace = DEFAULT_GRACE;
    }
    plan.has_former_retention = rng.percent(70);
    plan.hides_errors = plan.can_hide_errors() && rng.percent(50);
    if rng.percent(50) {
        let mut stray = JobPlan { partitions: 2, has_stray_values: true, ..plan.clone() };
        // A job that starts late finds the old and the new values in its first pages.
        stray.created_at_ms = rng.pick(&[0, 4_000, 4_000]);
        stray.messages.retain(|message| message.body != Body::Undecodable);
        if stray.can_have_stray_values() {
            return stray;
        }
    }
    plan
}

fn sample_query(rng: &mut SimRng) -> Query {
    loop {
        let left_changes = rng.percent(50);
        let is_table = rng.percent(60);
        let source = sample_source(left_changes && !is_table, rng);
        let scope = match source {
            Source::Left | Source::Union => Scope::Left,
            Source::Unnest { .. } => Scope::Unnest,
            Source::Join { .. } => Scope::Join,
        };
        let shape = sample_shape(scope, is_table, rng);
        let (key_count, value_count) = match shape {
            Shape::Rows => (0, 3),
            Shape::Keyed | Shape::Distinct { .. } => (rng.range(1, 2), 2),
            Shape::Groups { .. } => (rng.pick(&[0, 1, 1, 1, 2]), 0),
        };
        let mut keys: Vec<_> = (0..key_count).map(|_| scope.value(rng)).collect();
        // GROUP BY counts a repeated key once.
        keys.dedup();
        let mut values: Vec<_> = (0..value_count).map(|_| scope.value(rng)).collect();
        if shape == Shape::Rows && rng.percent(70) {
            values.insert(0, Expr::Field(Side::Left, Field::Id));
        }
        let filter = rng.percent(45).then(|| scope.sample(Type::Bool, rng.pick(&[0, 1, 2]), rng));
        let has_trap = !matches!(scope, Scope::Join) && rng.percent(30);
        let trap = has_trap.then(|| rng.pick(&[Trap::Division, Trap::Limit]));
        let is_typed = rng.percent(30);
        let query =
            Query { is_table, left_changes, is_typed, source, filter, keys, values, shape, trap };
        if is_supported(&query) {
            return query;
        }
    }
}

/// A change stream `needs_one_match`, so it joins the key of the table.
fn sample_source(needs_one_match: bool, rng: &mut SimRng) -> Source {
    let is_outer = rng.percent(50);
    let interval = match rng.range(0, 11) {
        0..3 => return Source::Left,
        3 => return Source::Union,
        4 => return Source::Unnest { is_outer },
        5..9 => None,
        _ => {
            let lower = rng.pick(&[-12, -12, -12, -3, 0, 0, 2]) * TIME_STEP;
            Some((lower, lower + rng.pick(&[0, 5, 20]) * TIME_STEP))
        }
    };
    let right = if interval.is_some() && rng.percent(25) { Side::Left } else { Side::Right };
    let right_key = if needs_one_match { Field::N } else { Field::K };
    let keys = vec![Expr::Field(Side::Left, Field::K), Expr::Field(Side::Right, right_key)];
    let mut on = Expr::Call(Function::Equal, keys);
    // With a further key, the two rows of one message could belong to different tasks.
    if right == Side::Right && rng.percent(30) {
        on = Expr::Call(Function::And, vec![on, Scope::Join.sample(Type::Bool, 0, rng)]);
    }
    Source::Join { is_outer, right, on, interval }
}

fn sample_shape(scope: Scope, is_table: bool, rng: &mut SimRng) -> Shape {
    let slide = rng.pick(&[3, 5, 10, 20]) * TIME_STEP;
    let window = match rng.range(0, 14) {
        0..3 => return Shape::Rows,
        3..5 => return Shape::Keyed,
        5..7 => {
            let descends = (is_table && rng.percent(70)).then(|| rng.percent(50));
            return Shape::Distinct { descends };
        }
        7..11 => None,
        11 => Some(Window::Hop { slide, size: slide }),
        12 => Some(Window::Hop { slide, size: slide + rng.pick(&[2, 5, 10]) * TIME_STEP }),
        _ => Some(Window::Session { gap: rng.pick(&[1, 3, 6]) * TIME_STEP }),
    };
    let aggregates = (0..rng.range(1, 5)).map(|_| Aggregate::sample(scope, rng)).collect();
    Shape::Groups { window, aggregates, rows_min: rng.pick(&[0, 0, 0, 2]) }
}

fn is_supported(query: &Query) -> bool {
    let Query { is_table, left_changes, .. } = *query;
    let is_plain = query.source == Source::Left;
    let has_interval = query.interval().is_some();
    match query.shape {
        _ if has_interval && left_changes => false,
        Shape::Rows if is_table => is_plain,
        Shape::Rows => !left_changes || is_plain || query.has_join(),
        Shape::Keyed => is_table && (left_changes || !query.has_join()),
        _ if query.source == Source::Union => false,
        Shape::Distinct { .. } => !has_interval && (is_table || !left_changes),
        Shape::Groups { window: None, .. } => is_table,
        Shape::Groups { window: Some(Window::Session { .. }), .. } => !left_changes,
        Shape::Groups { .. } => true,
    }
}
