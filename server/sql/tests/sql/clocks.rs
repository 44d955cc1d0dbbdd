//! Event times from a clock that is ahead.

use sprawl_core::broker::log::Message;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::Offset;
use sprawl_core::streams::{Environment, InputMessage, QueryRun};
use sprawl_core::time::WallTime;
use sprawl_sql::{Statement, compile};

use super::fixture::Fixture;

/// Takes the second at which each row was stored, and that of its event time. Returns the numbers
/// of closed windows and of late rows.
fn windows_and_late_rows(options: &str, rows: &[(u64, u64)]) -> (usize, u64) {
    let window = "TUMBLE(ts, INTERVAL '10' SECOND)";
    let sql = format!("SELECT COUNT(*) FROM t GROUP BY {window} EMIT CHANGES {options}");
    let Ok(Statement::Select(query)) = compile(&sql, &Fixture) else { panic!("refused: {sql}") };
    let topic = query.plan.source.topic.clone();
    let view = View::default();
    let env = Environment::new(&view, &Fixture);
    let mut run = QueryRun::live(query.plan);
    run.set_partitions(&topic, 1);
    for (stored, time) in rows {
        let payload = Some(format!(r#"{{"ts":{}}}"#, time * 1000).into());
        let input = InputMessage {
            topic: topic.clone(),
            partition: 0,
            offset: Offset(0),
            stored: WallTime(stored * 1000),
            message: Message { payload, ..Message::default() },
        };
        run.push(&input, &env).expect("a small state");
    }
    (run.poll(WallTime(0), &env).len(), run.skipped())
}

#[test]
fn fast_clock_makes_no_other_row_late() {
    let rows = [(1, 7201), (2, 2), (3, 7203), (4, 4), (15, 15)];
    assert_eq!(windows_and_late_rows("", &rows), (1, 0));
    assert_eq!(windows_and_late_rows("WITH (clock_tolerance = '3h')", &rows), (0, 3));
}

#[test]
fn input_with_only_fast_clocks_follows_the_time_of_storing() {
    assert_eq!(windows_and_late_rows("", &[(1, 7201), (7274, 14474)]), (0, 0));
    assert_eq!(windows_and_late_rows("", &[(1, 7201), (7275, 14475)]), (1, 0));
}

#[test]
fn row_that_is_five_seconds_late_counts_by_default() {
    let rows = [(1, 1), (14, 14), (14, 9), (15, 15), (15, 9)];
    assert_eq!(windows_and_late_rows("", &rows), (1, 1));
    assert_eq!(windows_and_late_rows("WITH (grace = 0)", &rows), (1, 2));
}
