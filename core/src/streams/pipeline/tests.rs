//! Compares tables that follow changes with a query over the final rows.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::broker::log::Message;
use crate::cluster::metadata::View;
use crate::ids::Offset;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::streams::JSON_NULLS_HEADER;
use crate::streams::expression::{Comparison, Operator};
use crate::streams::memory_rows::MemoryRows;
use crate::streams::{
    Aggregate, AggregateFunction, Aggregation, Column, Distinct, Expr, Join, NoExtensions,
    QueryRun, Selected, Value,
};
use crate::time::WallTime;

const KEYS: u8 = 8;
const TABLE: Mode = Mode::Table { retention: 0 };

/// The fields `k` and `v`; `None` for a tombstone.
type Row = Option<(Option<i64>, Option<i64>)>;

/// A table's task, with what a reader of its topic has.
struct Task {
    pipeline: Pipeline,
    state: MemoryRows,
    topic: BTreeMap<Option<Bytes>, Option<Bytes>>,
}

impl Task {
    fn new(plan: Plan) -> Self {
        let state = MemoryRows::default();
        let pipeline = Pipeline::new(Arc::new(plan), TABLE, Share::ALL, &state);
        Self { pipeline, state, topic: BTreeMap::new() }
    }

    fn push(&mut self, input: &InputMessage, env: &Environment<'_>) {
        assert!(self.pipeline.push(input, false, &self.state, env));
    }

    /// Does up to `units` of the work that is due, and commits.
    fn commit(&mut self, units: usize, env: &Environment<'_>) {
        for _ in 0..units {
            if !self.pipeline.close_one(&self.state, env) {
                break;
            }
        }
        self.pipeline.flush(&self.state, env);
        assert!(!env.has_damaged_state());
        let output = self.pipeline.take_output();
        assert!(output.rejected.is_empty(), "{:?}", output.rejected);
        self.topic.extend(output.results.into_iter().map(|row| (row.message_key(), row.json)));
        self.state.apply(self.pipeline.take_changes());
    }

    fn fail_over(&mut self) {
        self.pipeline =
            Pipeline::new(Arc::clone(&self.pipeline.plan), TABLE, Share::ALL, &self.state);
    }

    fn rows(&self) -> Vec<Bytes> {
        let mut rows: Vec<Bytes> = self.topic.values().flatten().cloned().collect();
        rows.sort();
        rows
    }

    fn has_state(&self) -> bool {
        Section::PAGED.iter().any(|prefix| self.state.seek(prefix, prefix).is_some())
    }
}

fn message(is_left: bool, key: u8, row: Row) -> InputMessage {
    let payload = row.map(|(k, v)| Bytes::from(serde_json::json!({"k": k, "v": v}).to_string()));
    let key = Some(Bytes::from(key.to_string()));
    let message = Message { key, payload, ..Message::default() };
    let topic = source(is_left).topic;
    InputMessage { topic, partition: 0, offset: Offset(0), stored: WallTime(0), message }
}

fn source(is_left: bool) -> Source {
    let topic = if is_left { "left" } else { "right" }.parse().expect("a name");
    let columns = vec![Column::Field("k".to_owned()), Column::Field("v".to_owned())];
    Source { topic, columns, time: None }
}

fn above(column: u32, limit: i64) -> Expr {
    let operands = vec![Expr::Column(column), Expr::Literal(Value::Int(limit))];
    Expr::Operator(Operator::Compare(Comparison::Greater), operands)
}

/// A table by `k` over the last source's `v`: all aggregates, or the row with the largest value.
fn plan(left_join: Option<bool>, [is_filtered, is_grouped, has_having]: [bool; 3]) -> Plan {
    use AggregateFunction::{Avg, Count, CountDistinct, Max, Min, Sum};
    let join = left_join.map(|is_left| Join {
        source: source(false),
        kind: JoinKind::Table,
        is_left,
        left_key: vec![Expr::Column(1)],
        right_key: vec![Expr::Column(0)],
        condition: None,
    });
    let key = vec![Expr::Column(0)];
    let value = if join.is_some() { 3 } else { 1 };
    let call = |function| Aggregate { function, argument: Expr::Column(value) };
    let aggregation = is_grouped.then(|| Aggregation {
        keys: key.clone(),
        window: None,
        aggregates: [Count, CountDistinct, Sum, Avg, Min, Max].map(call).to_vec(),
        having: has_having.then(|| above(3, 1)),
    });
    let columns = if is_grouped { vec![0, 3, 4, 5, 6, 7, 8] } else { vec![0, value] };
    let named = |index: u32| Selected::Named(format!("c{index}"), Expr::Column(index));
    let select = columns.into_iter().map(named).collect();
    let filter = is_filtered.then(|| above(value, 0));
    let mut plan = Plan { join, filter, aggregation, select, key, ..Plan::of_source(source(true)) };
    if !is_grouped {
        let on = plan.key.clone();
        let order = vec![(Expr::Column(value), true)];
        plan.distinct = Some(Distinct { on, order });
    }
    plan
}

/// Runs a plan over rows that never change. The right side sorts first, as it must.
fn recompute(plan: Plan, rows: &BTreeMap<(bool, u8), Row>, env: &Environment<'_>) -> Vec<Bytes> {
    let mut query = QueryRun::once(plan, Vec::new(), 100);
    for (&(is_left, key), &row) in rows {
        query.push(&message(is_left, key, row), env).expect("a small state");
    }
    let mut rows = query.finish(env).rows;
    rows.sort();
    rows
}

/// The side, the key and the row of each message, and a number that decides what follows it.
fn histories() -> impl Strategy<Value = Vec<(bool, u8, Row, usize)>> {
    let value = || prop::option::weighted(0.85, 0..4_i64);
    let row = prop::option::weighted(0.75, (value(), value()));
    prop::collection::vec((prop::bool::weighted(0.7), 0..KEYS, row, 0..12_usize), 0..60)
}

proptest! {
    #[test]
    fn table_over_changes_equals_recomputation(
        left_join in any::<Option<bool>>(),
        shape in any::<[bool; 3]>(),
        history in histories(),
    ) {
        let view = View::default();
        let env = Environment::new(&view, &NoExtensions);
        let mut following = plan(left_join, shape);
        following.follows_changes = true;
        let mut task = Task::new(following);
        let mut current = BTreeMap::new();
        for (is_left, key, row, next) in history {
            task.push(&message(is_left, key, row), &env);
            current.insert((is_left, key), row);
            if next < 4 {
                task.commit(next, &env);
            }
            if next < 2 {
                task.fail_over();
            }
        }
        task.commit(usize::MAX, &env);
        prop_assert_eq!(task.rows(), recompute(plan(left_join, shape), &current, &env));

        for (is_left, key) in current.into_keys() {
            task.push(&message(is_left, key, None), &env);
        }
        task.commit(usize::MAX, &env);
        prop_assert!(task.rows().is_empty() && !task.has_state());
    }
}

#[test]
fn keys_expire_with_all_of_their_state() {
    let view = View::default();
    let env = Environment::new(&view, &NoExtensions);
    for (is_grouped, has_changes) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut plan = plan(None, [false, is_grouped, false]);
        plan.state_ttl = Some(100);
        if has_changes {
            plan.follows_changes = true;
        }
        let mut task = Task::new(plan);
        for (now, key) in [(0, 1_u8), (0, 2), (50, 1)] {
            task.pipeline.set_clock(now);
            task.push(&message(true, key, Some((Some(i64::from(key)), Some(now)))), &env);
            task.commit(usize::MAX, &env);
        }
        for (now, rows) in [(99, 2), (100, 1), (149, 1), (150, 0)] {
            task.fail_over();
            task.pipeline.set_clock(now);
            task.commit(usize::MAX, &env);
            assert_eq!((task.rows().len(), task.has_state()), (rows, rows > 0), "at {now}");
        }
    }
}

#[test]
fn row_with_more_matches_than_fit_a_step_is_joined() {
    let view = View::default();
    let env = Environment::new(&view, &NoExtensions);
    let order = |id: i64, row: Row| {
        let mut input = message(false, 0, row);
        input.message.key = Some(Bytes::from(id.to_string()));
        input
    };
    let count = |rows: Vec<Bytes>| {
        serde_json::from_slice::<serde_json::Value>(&rows[0]).expect("JSON")["c3"].as_i64()
    };
    let appending = plan(Some(true), [false, true, false]);
    let mut following = appending.clone();
    following.follows_changes = true;
    let mut query = QueryRun::once(following.clone(), Vec::new(), 1);
    let mut tasks = [Task::new(appending), Task::new(following)];
    let orders = (0..2_100).map(|id| order(id, Some((Some(7), Some(id)))));
    for input in orders.chain([message(true, 1, Some((Some(1), Some(7))))]) {
        tasks.iter_mut().for_each(|task| task.push(&input, &env));
        query.push(&input, &env).expect("a small state");
    }
    assert_eq!(count(query.finish(&env).rows), Some(2_100));
    for task in &mut tasks {
        while task.pipeline.has_backlog(&task.state) {
            task.commit(100, &env);
            task.fail_over();
        }
        assert_eq!(count(task.rows()), Some(2_100));
    }

    // A change of one order does not visit the others.
    let [_, mut task] = tasks;
    task.push(&order(5, None), &env);
    task.commit(4, &env);
    assert!(!task.pipeline.has_backlog(&task.state));
    assert_eq!(count(task.rows()), Some(2_099));
}

#[test]
fn undecodable_state_is_reported() {
    let view = View::default();
    for section in [
        Section::Table,
        Section::Group,
        Section::Value,
        Section::Input,
        Section::Right,
        Section::Progress,
    ] {
        let env = Environment::new(&view, &NoExtensions);
        // With HAVING, groups are stored apart from the table.
        let mut plan = plan(Some(false), [false, true, section == Section::Group]);
        plan.follows_changes = true;
        let mut task = Task::new(plan);
        task.push(&message(false, 1, Some((Some(7), Some(3)))), &env);
        task.push(&message(true, 1, Some((Some(1), Some(7)))), &env);
        task.commit(usize::MAX, &env);
        assert!(!Pipeline::has_damaged_progress(&task.state));

        let prefix = section.key(&[]);
        let (key, _) = task.state.seek(&prefix, &prefix).expect("a stored row");
        task.state.apply(vec![(key, Some(Bytes::from_static(b"damaged")))]);
        if section == Section::Progress {
            assert!(Pipeline::has_damaged_progress(&task.state));
        } else {
            task.push(&message(true, 1, Some((Some(2), Some(7)))), &env);
            assert!(env.has_damaged_state(), "{section:?}");
        }
    }
}

/// A message of the left side whose `k` is 1, with any JSON as `v`.
fn message_with(key: u8, value: &str) -> InputMessage {
    let mut input = message(true, key, None);
    input.message.payload = Some(format!(r#"{{"k":1,"v":{value}}}"#).into());
    input
}

#[test]
fn table_over_changes_never_ranks_values_by_their_type() {
    let view = View::default();
    let env = Environment::new(&view, &NoExtensions);
    let mut grouped = plan(None, [false, true, false]);
    let aggregation = grouped.aggregation.as_mut().expect("an aggregation");
    aggregation.aggregates.retain(|one| one.function == AggregateFunction::Max);
    grouped.select = vec![Selected::Named("c1".to_owned(), Expr::Column(3))];
    let text = r#""unavailable""#;
    // Each step has the key, its value, the largest value afterwards, and the rejections so far.
    let of_max = [(1, text, text, 0), (2, "21", "21", 1), (3, "30", "30", 1)];
    let retractions = [(3, "null", "21", 1), (2, "null", text, 1)];
    let of_distinct =
        [(1, text, text, 0), (1, "21", "21", 0), (2, text, "21", 1), (2, "30", "30", 1)];
    for (plan, steps) in [
        (grouped, [&of_max[..], &retractions].concat()),
        (plan(None, [false; 3]), of_distinct.to_vec()),
    ] {
        let mut task = Task::new(Plan { follows_changes: true, ..plan });
        for (key, value, largest, failed) in steps {
            task.push(&message_with(key, value), &env);
            task.pipeline.flush(&task.state, &env);
            task.pipeline.output.rejected.clear();
            task.commit(usize::MAX, &env);
            task.fail_over();
            let row: serde_json::Value = serde_json::from_slice(&task.rows()[0]).expect("JSON");
            assert_eq!(row["c1"].to_string(), largest, "after {value}");
            assert_eq!(task.pipeline.counters().rows_failed, failed, "after {value}");
        }
    }
}

#[test]
fn open_window_is_explained() {
    const NOW: i64 = 1_800_000_000_000;
    let view = View::default();
    let env = Environment::new(&view, &NoExtensions);
    let hold = |rows: &[(u32, i64, i64)]| {
        let mut plan = plan(None, [false, true, false]);
        plan.source.time = Some(Expr::Column(1));
        plan.clock_tolerance = Some(60_000);
        let aggregation = plan.aggregation.as_mut().expect("an aggregation");
        aggregation.window = Some(crate::streams::Window::Hopping { size: 1000, slide: 1000 });
        let mut task = Task::new(plan);
        task.pipeline.set_partitions(&source(true).topic, 2);
        for &(partition, stored, time) in rows {
            let input = message_with(0, &time.to_string());
            task.push(&InputMessage { partition, stored: WallTime(stored as u64), ..input }, &env);
        }
        task.commit(usize::MAX, &env);
        task.pipeline.watermark_hold(NOW, &task.state)
    };
    let timely = |partition, time| (partition, time, time);
    let fast = |partition, time| (partition, time, time + 3_600_000);
    let held =
        |behind| WatermarkHold::Partition { topic: source(true).topic, partition: 1, behind };
    assert_eq!(hold(&[]), None);
    assert_eq!(hold(&[fast(0, NOW)]), Some(WatermarkHold::FastClocks));
    let turned_fast = [timely(0, NOW), fast(0, NOW), fast(1, NOW), fast(0, NOW + 10_000)];
    assert_eq!(hold(&turned_fast), Some(WatermarkHold::FastClocks));
    assert_eq!(hold(&turned_fast[..3]), Some(WatermarkHold::NoLaterRow(NOW + 1000)));
    assert_eq!(hold(&[(0, NOW, NOW / 1000)]), Some(WatermarkHold::TimeInSeconds));
    assert_eq!(hold(&[timely(0, NOW), timely(0, NOW + 5000)]), Some(held(None)));
    assert_eq!(hold(&[timely(1, NOW), timely(0, NOW + 5000)]), Some(held(Some(5000))));
}

#[test]
fn json_null_survives_a_join_and_a_failover() {
    let result = |level: u32| {
        let view = View { level, ..View::default() };
        let env = Environment::new(&view, &NoExtensions);
        let mut plan = plan(Some(false), [false; 3]);
        let named = |name: &str, index| Selected::Named(name.to_owned(), Expr::Column(index));
        plan.select = vec![named("absent", 0), named("document", 3)];
        plan.distinct = None;
        let mut task = Task::new(plan);
        let mut right = message(false, 0, Some((Some(1), None)));
        let names = Some(Bytes::from_static(br#"["v"]"#));
        right.message.headers.push((JSON_NULLS_HEADER.to_owned(), names));
        task.push(&right, &env);
        task.commit(usize::MAX, &env);
        task.fail_over();
        task.push(&message(true, 0, Some((None, Some(1)))), &env);
        let row = task.pipeline.take_output().results.pop().expect("a result");
        assert_eq!(row.json.expect("a row"), r#"{"absent":null,"document":null}"#);
        row.headers
    };
    let header = (JSON_NULLS_HEADER.to_owned(), Some(Bytes::from(r#"["document"]"#)));
    assert_eq!(result(SAFE_DEFAULTS_LEVEL), [header]);
    assert_eq!(result(SAFE_DEFAULTS_LEVEL - 1), []);
}

/// A message whose fields `k` and `v` are this JSON; without it, a tombstone.
fn keyed(is_left: bool, key: u8, json: Option<&str>) -> InputMessage {
    let mut input = message(is_left, key, None);
    input.message.payload = json.map(|json| format!(r#"{{"k":{json},"v":{json}}}"#).into());
    input
}

fn left_join() -> Plan {
    Plan { distinct: None, has_typed_keys: true, ..plan(Some(true), [false; 3]) }
}

#[test]
fn join_keys_that_differ_only_in_type_fail_in_any_number_of_tasks() {
    let view = View::default();
    let env = Environment::new(&view, &NoExtensions);
    let mut inputs = Vec::new();
    for key in 0..KEYS {
        let spellings = [key.to_string(), format!("\"{key}\"")];
        inputs.push(keyed(false, key, Some(&spellings[usize::from(key % 2)])));
        inputs.extend(spellings.iter().map(|json| keyed(true, key, Some(json))));
    }
    for count in 1..=4 {
        let mut total = Counters::default();
        for index in 0..count {
            let state = MemoryRows::default();
            let share = Share { index, count };
            let mut pipeline = Pipeline::new(Arc::new(left_join()), Mode::Stream, share, &state);
            inputs.iter().for_each(|input| assert!(pipeline.push(input, false, &state, &env)));
            total.rows_failed += pipeline.counters().rows_failed;
            total.rows_out += pipeline.counters().rows_out;
        }
        assert_eq!([total.rows_failed, total.rows_out], [u64::from(KEYS); 2], "{count} tasks");
    }
}

#[test]
fn row_of_a_table_fails_while_a_later_partner_differs_only_in_type() {
    let view = View::default();
    let env = Environment::new(&view, &NoExtensions);
    let mut task = Task::new(Plan { follows_changes: true, ..left_join() });
    let unmatched = r#"{"c0":2,"c3":null}"#;
    task.push(&keyed(true, 0, Some("2")), &env);
    task.commit(usize::MAX, &env);
    assert_eq!(task.rows(), [unmatched]);

    task.push(&keyed(false, 0, Some(r#""2""#)), &env);
    while task.pipeline.close_one(&task.state, &env) {}
    assert_eq!(std::mem::take(&mut task.pipeline.output.rejected).len(), 1);
    task.commit(usize::MAX, &env);
    assert!(task.rows().is_empty());

    task.fail_over();
    task.push(&keyed(false, 0, None), &env);
    task.commit(usize::MAX, &env);
    assert_eq!(task.rows(), [unmatched]);
}
