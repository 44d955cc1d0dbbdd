//! Integers whose schema says that they count days, microseconds or another unit of time.

use super::fixture::{refusal, run};

/// The topic `counts` gives these fields their units, also below `after` and in the array `all`.
const FIELDS: &str =
    r#""micros":1767225600123456,"millis":1767225600123,"day":20454,"tod":120000000"#;

fn rows(sql: &str) -> String {
    run(sql, &[&format!(r#"{{{FIELDS},"after":{{{FIELDS}}},"all":[{{{FIELDS}}}]}}"#)]).concat()
}

#[test]
fn count_is_converted_where_it_is_used_as_a_time() {
    let instant = r#""2026-01-01 00:00:00.123456""#;
    for (expression, value) in [
        ("micros::timestamp::text", instant),
        ("TRY_CAST(after.micros AS TIMESTAMP)::text", instant),
        ("(COALESCE(absent, after) ->> 'micros')::timestamp::text", instant),
        ("MAX(micros)::timestamp::text", instant),
        ("day::date", r#""2026-01-01""#),
        ("tod::time", r#""00:02:00""#),
        ("micros < TIMESTAMP '2026-06-01'", "true"),
        ("micros BETWEEN '2026-01-01' AND '2026-01-02'", "true"),
        ("after.day > DATE '2025-01-01'", "true"),
        ("tod = '00:02:00'", "true"),
        ("micros - millis < INTERVAL '1' SECOND", "true"),
        ("(micros + INTERVAL '1' DAY)::date", r#""2026-01-02""#),
        ("EXTRACT(YEAR FROM day)", "2026"),
        ("DATE_TRUNC('day', micros)", "1767225600000"),
        ("DATE_BIN(INTERVAL '1' HOUR, micros, TIMESTAMP '2000-01-01')", "1767225600000"),
        ("FORMAT_TIMESTAMP(micros, '%Y')", r#""2026""#),
        ("EXTRACT(HOUR FROM micros AT TIME ZONE 'Europe/Berlin')", "23"),
        ("COALESCE(after.micros, _timestamp)", "1767225600123.456"),
        ("CASE WHEN true THEN micros ELSE millis END", "1767225600123.456"),
    ] {
        let found = rows(&format!("SELECT {expression} AS v FROM counts"));
        assert_eq!(found, format!(r#"{{"v":{value}}}"#), "{expression}");
    }
}

#[test]
fn count_stays_a_number_beside_numbers() {
    for (expression, value) in [
        ("micros", "1767225600123456"),
        ("(micros::bigint / 1000)::timestamp", "1767225600123"),
        ("micros - after.micros", "0"),
        ("day + 1", "20455"),
        ("CASE 'a' WHEN '1-2' THEN 0 ELSE day END", "20454"),
    ] {
        let found = rows(&format!("SELECT {expression} AS v FROM counts"));
        assert_eq!(found, format!(r#"{{"v":{value}}}"#), "{expression}");
    }
}

#[test]
fn window_and_element_have_the_unit_of_their_count() {
    let window = "SELECT window_start AS v FROM counts GROUP BY TUMBLE(micros, INTERVAL '1' HOUR)";
    assert_eq!(rows(window), r#"{"v":1767225600000}"#);
    let element = r#"SELECT one.day::date AS v FROM counts c, UNNEST(c."all") u(one)"#;
    assert_eq!(rows(element), r#"{"v":"2026-01-01"}"#);
}

#[test]
fn count_cannot_be_declared_as_a_time() {
    let error = refusal("SELECT micros FROM counts (micros TIMESTAMP)");
    assert!(error.message.contains("another unit than milliseconds"), "{error}");
    assert_eq!(rows("SELECT millis FROM counts (millis TIMESTAMP)"), r#"{"millis":1767225600123}"#);
}
