//! Orders and keys over values that have no common order.

use sprawl_core::broker::log::Message;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::Offset;
use sprawl_core::streams::{Environment, InputMessage, QueryRun};
use sprawl_core::time::WallTime;
use sprawl_sql::Direction;

use super::fixture::{Fixture, query};

/// Runs a query over topics and payloads. Returns its rows and the number of failed rows, or its
/// error.
fn run(sql: &str, messages: &[(&str, String)]) -> Result<(String, u64), String> {
    let query = query(sql);
    let view = View::default();
    let env = Environment::new(&view, &Fixture);
    let descending = query.order.iter().map(|order| *order == Direction::Descending).collect();
    let mut run = QueryRun::once(query.plan, descending, query.limit.unwrap_or(100) as usize);
    for (index, (topic, payload)) in messages.iter().enumerate() {
        let message = Message {
            key: Some(index.to_string().into()),
            payload: Some(payload.clone().into()),
            ..Message::default()
        };
        let topic = topic.parse().expect("a name");
        let input =
            InputMessage { topic, partition: 0, offset: Offset(0), stored: WallTime(0), message };
        run.push(&input, &env).expect("a small state");
    }
    let rows = run.finish(&env).rows;
    if let Some(error) = run.order_error() {
        assert!(rows.is_empty());
        return Err(error.to_owned());
    }
    Ok((String::from_utf8_lossy(&rows.concat()).into_owned(), run.skipped()))
}

/// Runs a query over rows of the topic `t` with these values as `v`, and their positions as `n`.
fn over(sql: &str, values: &[&str]) -> Result<(String, u64), String> {
    let row = |(n, v)| ("t", format!(r#"{{"n":{n},"v":{v}}}"#));
    run(sql, &values.iter().enumerate().map(row).collect::<Vec<_>>())
}

#[test]
fn min_and_max_take_the_numbers_wherever_another_value_comes() {
    let windows = ["", "GROUP BY HOP(n + 100, 1, 10)", "GROUP BY SESSION(n, 1000)"];
    for other in [r#""unavailable""#, r#""99""#, "true", "[99]"] {
        for position in 0..3 {
            let mut values = vec!["30.5", "21"];
            values.insert(position, other);
            for window in windows {
                let select = "SELECT DISTINCT MIN(v) AS low, MAX(v) AS high FROM t";
                let sql = format!("{select} {window} HAVING COUNT(*) = 3");
                let (rows, failed) = over(&sql, &values).expect("a result");
                assert_eq!(rows, r#"{"low":21,"high":30.5}"#, "{sql} over {values:?}");
                assert!(failed > 0, "{sql} over {values:?}");
            }
        }
    }
    let alike = over("SELECT MAX(v) AS v FROM t", &["1", "null", "2.5", "1e50"]);
    assert_eq!(alike.map(|(_, failed)| failed), Ok(0));
}

#[test]
fn query_fails_if_its_order_depends_on_types() {
    let values = ["3", "1", "2", "4", "5", "6", r#""0""#];
    for end in ["", "DESC", "LIMIT 1", "DESC NULLS LAST LIMIT 1"] {
        let error = over(&format!("SELECT v FROM t ORDER BY v {end}"), &values).expect_err(end);
        assert!(error.starts_with("ORDER BY: cannot compare"), "{error}");
    }
    let without_ties = over("SELECT v FROM t ORDER BY n, v LIMIT 1", &values);
    assert_eq!(without_ties, Ok((r#"{"v":3}"#.to_owned(), 0)));
    let with_null = over("SELECT v FROM t ORDER BY v", &["null", "1"]);
    assert_eq!(with_null, Ok((r#"{"v":1}{"v":null}"#.to_owned(), 0)));
}

#[test]
fn distinct_on_rejects_a_rank_of_another_type() {
    for (direction, best) in [("DESC NULLS LAST", 30), ("ASC", 21)] {
        let sql = format!("SELECT DISTINCT ON (k) v FROM t ORDER BY k, v {direction}");
        let found = over(&sql, &["null", "21", r#""unavailable""#, "true", "30"]);
        assert_eq!(found, Ok((format!(r#"{{"v":{best}}}"#), 2)));
    }
}

#[test]
fn list_fails_if_its_order_depends_on_types() {
    let values = ["2", "null", r#""1""#];
    for direction in ["ASC", "DESC"] {
        let sql = format!("SELECT ARRAY_AGG(n ORDER BY v {direction}) AS a FROM t");
        assert_eq!(over(&sql, &values), Ok((String::new(), 1)));
        assert_eq!(over(&sql, &values[..2]).map(|(_, failed)| failed), Ok(0));
    }
    for (first, failed) in
        [("n / 3", 1), ("CONCAT('a', n / 3) DESC", 1), ("n", 0), ("n / 2 DESC", 0)]
    {
        let sql = format!("SELECT ARRAY_AGG(n ORDER BY {first}, v) AS a FROM t");
        assert_eq!(over(&sql, &values).map(|(_, failed)| failed), Ok(failed), "{sql}");
    }
    let unordered = over("SELECT JSONB_AGG(v) AS a FROM t", &values);
    assert_eq!(unordered, Ok((r#"{"a":[2,"1",null]}"#.to_owned(), 0)));
}

#[test]
fn join_rejects_a_key_that_differs_only_in_type() {
    let row = |topic, id: &str| (topic, format!(r#"{{"id":{id},"ts":1}}"#));
    // The right rows of an interval join miss their partners too.
    let interval = "AND b.ts BETWEEN a.ts AND a.ts + 1";
    for (right, bounds, failed) in [("customers", "", 2), ("payments", interval, 4)] {
        let sql = format!("SELECT a.id, b.ts FROM t a LEFT JOIN {right} b ON a.id = b.id {bounds}");
        let messages = [
            row(right, "1"),
            row(right, r#""2""#),
            row("t", r#""1""#),
            row("t", "2.0"),
            row("t", "3"),
        ];
        let unmatched = r#"{"id":3,"ts":null}"#.to_owned();
        assert_eq!(run(&sql, &messages), Ok((unmatched, failed)), "{sql}");
    }
}

#[test]
fn interval_join_counts_a_missed_partner_in_any_order() {
    let row = |topic, id: &str| (topic, format!(r#"{{"id":{id},"ts":1}}"#));
    let sql = "SELECT a.id, b.ts FROM t a LEFT JOIN payments b \
        ON a.id = b.id AND b.ts BETWEEN a.ts AND a.ts";
    let mut messages = [row("t", "2"), row("t", r#""2""#), row("payments", r#""2""#)];
    for _ in 0..messages.len() {
        let (rows, failed) = run(sql, &messages).expect("a result");
        assert_eq!(rows, r#"{"id":"2","ts":1}"#, "{messages:?}");
        assert!(failed > 0, "{messages:?}");
        messages.rotate_left(1);
    }
}

#[test]
fn join_notices_a_key_of_another_type_after_many_of_one() {
    let row = |topic, id: &str| (topic, format!(r#"{{"id":{id},"ts":1}}"#));
    let sql = "SELECT a.id FROM t a JOIN payments b ON a.id = b.id AND b.ts BETWEEN a.ts AND a.ts";
    let mut messages = vec![row("t", "1"), row("payments", "2"), row("t", "3")];
    assert_eq!(run(sql, &messages), Ok((String::new(), 0)));
    messages.extend([row("payments", r#""4""#), row("t", "4"), row("payments", r#""3""#)]);
    assert_eq!(run(sql, &messages), Ok((String::new(), 4)));
    messages.push(row("payments", "4"));
    assert_eq!(run(sql, &messages), Ok((r#"{"id":4}"#.to_owned(), 4)));
}

#[test]
fn logical_aggregates_take_only_booleans() {
    let sql = "SELECT BOOL_OR(v) AS some, BOOL_AND(v) AS each FROM t";
    let found = over(sql, &["false", "null", "1", "0.5", r#""yes""#]);
    assert_eq!(found, Ok((r#"{"some":false,"each":false}"#.to_owned(), 3)));
    assert_eq!(over(sql, &["true", "false"]), Ok((r#"{"some":true,"each":false}"#.to_owned(), 0)));
}

#[test]
fn expressions_reject_values_without_a_common_type() {
    let messages = [("t", r#"{"a":5,"text":"unavailable","flag":true,"list":[5]}"#.to_owned())];
    for other in ["text", "flag", "list"] {
        for template in [
            "a = ?",
            "a <> ?",
            "a < ?",
            "a IS DISTINCT FROM ?",
            "a IN (1, ?)",
            "a BETWEEN 1 AND ?",
            "? = ANY(ARRAY[1, 2])",
            "CASE a WHEN ? THEN 1 END",
            "NULLIF(a, ?)",
            "GREATEST(a, ?)",
            "LEAST(?, a)",
            "SUM(?)",
            "AVG(?)",
            "STDDEV(?)",
        ] {
            let sql =
                format!("SELECT {} AS v FROM t", template.replace('?', &format!("t.{other}")));
            assert_eq!(run(&sql, &messages).map(|(_, failed)| failed), Ok(1), "{sql}");
        }
    }
}
