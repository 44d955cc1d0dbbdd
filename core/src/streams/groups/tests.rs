//! Compares the closed windows with a computation over all rows at once.

use proptest::prelude::*;

use super::*;
use crate::cluster::metadata::View;
use crate::streams::memory_rows::MemoryRows;
use crate::streams::state::Changes;
use crate::streams::{
    Aggregate, AggregateFunction, Environment, Expr, Mode, NoExtensions, Plan, Source, Value,
};

/// The end, the key, the start and the number of rows of a window.
type Counted = (i64, i64, i64, i64);

/// A row's key, its delay behind the newest time, and whether a step ends after it.
type Arrival = (i64, i64, bool);

const GRACE: i64 = 12;

/// Returns the rows that entered a window as (key, time, watermark), and the windows in the order
/// of closing.
fn aggregate(window: Window, arrivals: &[Arrival]) -> (Vec<(i64, i64, i64)>, Vec<Counted>) {
    let count = Aggregate { function: AggregateFunction::Count, argument: Expr::Column(0) };
    let aggregation = Aggregation {
        keys: vec![Expr::Column(0)],
        window: Some(window),
        aggregates: vec![count],
        having: None,
    };
    let view = View::default();
    let env = Environment::new(&view, &NoExtensions);
    let source = Source { topic: "t".parse().expect("a name"), columns: Vec::new(), time: None };
    let aggregated = Some(aggregation.clone());
    let plan = Plan { aggregation: aggregated, ..Plan::of_source(source) };
    let mut groups = Groups::new(Form::of(&plan, Mode::Stream));
    let mut rows = MemoryRows::default();
    let mut changes = Changes::default();
    let mut accepted = Vec::new();
    let mut closed = Vec::new();
    for (index, &(key, delay, ends_step)) in arrivals.iter().enumerate() {
        let now = 2 * index as i64 - 40;
        let time = now - delay;
        let watermark = now - GRACE;
        let mut state = State::new(&rows, &mut changes, &env);
        if !is_late(window, time, watermark) || groups.has_open_window(time, watermark) {
            let row = Contribution::of(groups.form, &aggregation, &[Value::Int(key)], time, &env);
            groups.update(
                &aggregation,
                &row.expect("a small row"),
                Sign::Add,
                watermark,
                &mut state,
            );
            accepted.push((key, time, watermark));
        }
        if ends_step {
            let due = close_all(&mut groups, watermark, &mut state);
            assert!(due.iter().all(|(end, ..)| *end <= watermark));
            closed.extend(due);
            rows.apply(changes.take());
        }
    }
    closed.extend(close_all(&mut groups, i64::MAX, &mut State::new(&rows, &mut changes, &env)));
    rows.apply(changes.take());
    assert_eq!(rows.bytes(), 0, "closed windows leave no rows");
    (accepted, closed)
}

fn close_all(groups: &mut Groups, watermark: i64, state: &mut State<'_>) -> Vec<Counted> {
    groups.take_changed().into_iter().for_each(|(key, changed)| state.write(key, &changed.group));
    let mut closed = Vec::new();
    loop {
        match groups.close_one(watermark, state) {
            Closing::NothingDue => return closed,
            Closing::NoResult => {}
            Closing::Closed(group) => {
                let row = group.row();
                let [Value::Int(key), Value::Int(start), Value::Int(end), Value::Int(rows)] =
                    row[..]
                else {
                    panic!("{row:?}")
                };
                closed.push((end, key, start, rows));
            }
        }
    }
}

fn arrivals() -> impl Strategy<Value = Vec<Arrival>> {
    prop::collection::vec((0..3_i64, 0..2 * GRACE, prop::bool::weighted(0.3)), 0..80)
}

proptest! {
    #[test]
    fn hopping_windows_count_their_rows(slide in 1..9_i64, extra in 0..25_i64, rows in arrivals()) {
        let size = slide + extra;
        let (accepted, closed) = aggregate(Window::Hopping { size, slide }, &rows);
        let mut counts = BTreeMap::new();
        for (key, time, watermark) in accepted {
            for start in (time.max(watermark) - size + 1..=time).filter(|at| at % slide == 0) {
                *counts.entry((start + size, key, start)).or_insert(0) += 1;
            }
        }
        let expected = counts.into_iter().map(|((end, key, start), rows)| (end, key, start, rows));
        prop_assert_eq!(closed, expected.collect::<Vec<_>>());
    }

    #[test]
    fn sessions_count_their_rows(gap in 1..15_i64, rows in arrivals()) {
        let (mut accepted, closed) = aggregate(Window::Session { gap }, &rows);
        accepted.sort_unstable();
        let mut expected: Vec<Counted> = (accepted.chunk_by(|a, b| a.0 == b.0 && b.1 - a.1 < gap))
            .map(|run| (run[run.len() - 1].1 + gap, run[0].0, run[0].1, run.len() as i64))
            .collect();
        expected.sort_unstable();
        prop_assert_eq!(closed, expected);
    }
}
