//! The columns `_payload` and `_headers`, and the functions on arrays and groups.

use sprawl_core::broker::log::Message;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::Offset;
use sprawl_core::streams::{Environment, InputMessage, QueryRun};
use sprawl_core::time::WallTime;
use sprawl_sql::{Statement, compile};

use super::fixture::Fixture;

/// Returns the values of an expression over messages with these payloads, or the first error.
fn values(expression: &str, payloads: &[&'static str]) -> Result<String, String> {
    let sql = format!("SELECT {expression} AS v FROM t");
    let statement = compile(&sql, &Fixture).map_err(|error| error.message)?;
    let Statement::Select(query) = statement else { panic!("not a query") };
    let topic = query.plan.source.topic.clone();
    let view = View::default();
    let env = Environment::new(&view, &Fixture);
    let mut run = QueryRun::once(query.plan, Vec::new(), 10);
    for payload in payloads {
        let message = Message {
            key: Some("sensors/7/heat".into()),
            headers: vec![("unit".to_owned(), Some("C".into()))],
            payload: Some((*payload).into()),
            ..Message::default()
        };
        let topic = topic.clone();
        let input =
            InputMessage { topic, partition: 0, offset: Offset(0), stored: WallTime(0), message };
        run.push(&input, &env).expect("a small state");
    }
    let rows = run.finish(&env).rows;
    if let Some(error) = run.first_error() {
        return Err(error.to_owned());
    }
    let start = r#"{"v":"#.len();
    let values = rows.iter().map(|row| String::from_utf8_lossy(&row[start..row.len() - 1]));
    Ok(values.collect::<Vec<_>>().join(" "))
}

/// Checks lines of the form `expression => values or error`.
fn check(payloads: &[&'static str], cases: &str) {
    let mut wrong = Vec::new();
    for case in cases.trim().lines() {
        let (expression, expected) = case.trim().split_once(" => ").expect("a case");
        let found = values(expression, payloads).unwrap_or_else(|error| error);
        if found != expected {
            wrong.push(format!("{expression} => {found}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn scalar_payloads_and_headers_are_columns() {
    let cases = r#"
        AVG(_payload) = 21 => true
        SPLIT_PART(_key, '/', 2) || ':' || _payload || (_headers ->> 'unit') => "7:21.5C" "7:20.5C"
        a => the payload is not a JSON object; read it as _payload"#;
    check(&["21.5", " 20.5\n"], cases);
    check(&["on", "[1]", r#"{"a":1}"#, r#"{"_payload":2}"#], r#"_payload => "on" [1] {"a":1} 2"#);
}

#[test]
fn scalar_functions_follow_postgresql() {
    let cases = r#"
        MD5('abc') => "900150983cd24fb0d6963f7d28e17f72"
        MD5(1) => MD5 needs text
        n = ANY(ARRAY[1, 2]) => true
        n = ANY('{1,NULL}') => null
        n > ALL(list) => false
        n <> ALL('{}') => true
        n = ANY(absent) => null
        ARRAY[1, n::INT] @> '{2}' => true
        (ARRAY[n, 5])[1] => 2
        ARRAY_TO_STRING(list, '-') => "1-3"
        DATE_BIN('15 minutes', time, '2030-01-01 00:05')::TEXT => "2026-01-31 11:50:00+00"
        DATE_BIN('1 month', time, 0) => DATE_BIN: the stride must be positive, and have no months"#;
    check(&[r#"{"n":2,"list":[1,null,3],"time":"2026-01-31T12:04:00Z"}"#], cases);
}

#[test]
fn aggregates_follow_postgresql() {
    let cases = r#"
        STRING_AGG(s, ',' ORDER BY n DESC) => "b,a,b"
        STRING_AGG(DISTINCT s, '') => "ab"
        STRING_AGG(absent, ',') => null
        ARRAY_AGG(n ORDER BY s DESC, n) => [null,1,3,2]
        (ARRAY_AGG(n ORDER BY n DESC NULLS LAST))[1] => 3
        JSONB_AGG(s) FILTER (WHERE n < 3) => ["a","b"]
        BOOL_OR(n > 2) => true
        BOOL_AND(n > 2) => false
        STDDEV(n) = 1 => true
        ROUND(VAR_POP(n), 4) => 0.6667
        VARIANCE(n) FILTER (WHERE n = 1) => null
        STRING_AGG(s, s) => the separator of STRING_AGG must be constant text"#;
    check(&[r#"{"n":1,"s":"b"}"#, r#"{"n":2,"s":"a"}"#, r#"{"n":3,"s":"b"}"#, "{}"], cases);
}

#[test]
fn payload_that_only_starts_like_an_object_is_text() {
    let cases = r#"
        _payload => "{\"a\":nan}" "{main} started"
        COALESCE(a, LENGTH(_payload)) => 9 14"#;
    check(&[r#"{"a":nan}"#, "{main} started"], cases);
}

#[test]
fn statement_that_needs_no_payload_reads_every_message() {
    let cases = r#"
        COUNT(*) => 5
        COUNT(_key) + MAX(_offset) => 5
        COUNT(_headers ->> 'unit') => 5"#;
    check(&["{}", "21.5", "ON", "{broken", "\0\0\0\0\x07binary"], cases);
}
