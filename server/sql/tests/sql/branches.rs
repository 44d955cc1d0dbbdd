//! The branches of unions pass through every clause, and computations see only their values.

use sprawl_core::broker::log::Message;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::Offset;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::streams::{
    BRANCH_HEADER, BRANCH_VALUE, Environment, InputMessage, JSON_NULLS_HEADER, QueryRun,
};
use sprawl_core::time::WallTime;

use super::fixture::{Fixture, query};

const LONG: &str = r#"{"@branch":"long","@value":5}"#;

/// Runs a query over one message of the topic `t`, as a job writes it or else as a user does. In
/// the payload and the result, `LONG` stands for that wrapper.
fn run(sql: &str, payload: &str, is_from_job: bool) -> String {
    let header = is_from_job.then_some((BRANCH_HEADER, BRANCH_VALUE));
    run_over(sql, &[(payload, header)])
}

/// The same for several payloads, each with at most one header.
fn run_over(sql: &str, messages: &[(&str, Option<(&str, &'static str)>)]) -> String {
    let view = View { level: SAFE_DEFAULTS_LEVEL, ..View::default() };
    let env = Environment::new(&view, &Fixture);
    let mut run = QueryRun::once(query(sql).plan, Vec::new(), 100);
    for (offset, (payload, header)) in (0..).map(Offset).zip(messages) {
        let header = header.map(|(name, value)| (name.to_owned(), Some(value.into())));
        let message = Message {
            payload: Some(payload.replace("LONG", LONG).into()),
            headers: header.into_iter().collect(),
            ..Message::default()
        };
        let topic = "t".parse().expect("a name");
        let input = InputMessage { topic, partition: 0, offset, stored: WallTime(0), message };
        run.push(&input, &env).expect("a small state");
    }
    let rows = run.finish(&env).rows;
    assert_eq!(run.first_error(), None, "{sql}");
    String::from_utf8_lossy(&rows.concat()).replace(LONG, "LONG")
}

fn check(cases: &[(&str, &str)]) {
    let row = r#"{"n":LONG,"j":{"n":LONG,"list":[1,LONG]}}"#;
    for (expression, value) in cases {
        let found = run(&format!("SELECT {expression} AS v FROM t"), row, true);
        assert_eq!(found, format!(r#"{{"v":{value}}}"#), "{expression}");
    }
}

#[test]
fn value_that_is_passed_on_keeps_its_branch() {
    check(&[
        ("n", "LONG"),
        ("COALESCE(absent, n)", "LONG"),
        ("CASE absent IS NULL WHEN true THEN n END", "LONG"),
        ("NULLIF(n, 6)", "LONG"),
        ("GREATEST(1, n)", "LONG"),
        ("n::jsonb", "LONG"),
        ("j", r#"{"n":LONG,"list":[1,LONG]}"#),
        ("j -> 'list' -> 1", "LONG"),
        ("JSON_BUILD_OBJECT('a', n, 'b', j.list)", r#"{"a":LONG,"b":[1,LONG]}"#),
        ("JSON_BUILD_ARRAY(n)", "[LONG]"),
        (r#"j::jsonb || '{"list":0}'"#, r#"{"n":LONG,"list":0}"#),
        ("j.list::jsonb || n::jsonb", "[1,LONG,LONG]"),
        ("_payload -> 'n'", "LONG"),
    ]);
}

#[test]
fn aggregates_that_show_a_value_keep_its_branch() {
    check(&[
        ("MIN(n)", "LONG"),
        ("MAX(j.n) FILTER (WHERE n > 1)", "LONG"),
        ("MAX(j.list)", "[1,LONG]"),
        ("JSONB_AGG(n)", "[LONG]"),
        ("ARRAY_AGG(DISTINCT j.list)", "[[1,LONG]]"),
    ]);
}

#[test]
fn computation_sees_only_the_value() {
    check(&[
        ("n + 1", "6"),
        ("n::int", "5"),
        ("j ->> 'n'", r#""5""#),
        ("j::text", r#""{\"n\":5,\"list\":[1,5]}""#),
        ("5 = ANY(j.list)", "true"),
        ("j.list = '[1, 5]'", "true"),
        ("SUM(n)", "5"),
        ("STRING_AGG(n, '')", r#""5""#),
    ]);
}

#[test]
fn clauses_keep_branches() {
    let row = r#"{"n":LONG,"list":[LONG,2]}"#;
    for (sql, rows) in [
        ("SELECT * FROM t WHERE n = 5", row),
        ("SELECT *, n AS m FROM t", r#"{"n":LONG,"list":[LONG,2],"m":LONG}"#),
        ("SELECT n, list FROM t GROUP BY n, list", row),
        ("SELECT DISTINCT n FROM t", r#"{"n":LONG}"#),
        ("SELECT one FROM t, UNNEST(t.list) u(one)", r#"{"one":LONG}{"one":2}"#),
    ] {
        assert_eq!(run(sql, row, true), rows, "{sql}");
    }
}

#[test]
fn object_of_a_user_is_never_a_branch() {
    for object in [LONG, r#"{"@branch" :"json","@value":null}"#] {
        let sql = "SELECT j, j IS NULL AS absent, j ->> '@branch' IS NULL AS bare FROM t";
        let expected = format!(r#"{{"j":{object},"absent":false,"bare":false}}"#);
        assert_eq!(
            run(sql, &format!(r#"{{"j":{object}}}"#), false),
            expected.replace(LONG, "LONG")
        );
    }
}

/// Returns the number of different values of `v`, which every way of counting must agree on.
fn distinct_values(messages: &[(&str, Option<(&str, &'static str)>)]) -> usize {
    let rows = |sql| run_over(sql, messages).matches(r#""one":1"#).count();
    let groups = rows("SELECT 1 AS one FROM t GROUP BY v");
    assert_eq!(rows("SELECT DISTINCT v, 1 AS one FROM t"), groups);
    assert_eq!(rows("SELECT DISTINCT ON (v) 1 AS one FROM t"), groups);
    groups
}

#[test]
fn branches_keep_values_apart_unless_they_are_numbers() {
    let header = Some((BRANCH_HEADER, BRANCH_VALUE));
    let bytes = r#"{"@branch":"bytes","@value":"YWJj"}"#;
    for (tagged, plain, count) in [
        (bytes.to_owned(), r#""YWJj""#, 2),
        (format!("[{bytes}]"), r#"["YWJj"]"#, 2),
        (LONG.to_owned(), "5", 1),
    ] {
        let tagged = format!(r#"{{"v":{tagged}}}"#);
        let plain = format!(r#"{{"v":{plain}}}"#);
        let messages = [(tagged.as_str(), header), (&plain, None), (&tagged, header)];
        assert_eq!(distinct_values(&messages), count, "{tagged}");
        let sql = "SELECT COUNT(DISTINCT v) AS a, CARDINALITY(ARRAY_AGG(DISTINCT v)) AS b FROM t";
        assert_eq!(run_over(sql, &messages), format!(r#"{{"a":{count},"b":{count}}}"#));
    }
}

#[test]
fn json_null_is_a_value_of_its_own() {
    let null = r#"{"v":null}"#;
    let header = Some((JSON_NULLS_HEADER, r#"["v"]"#));
    let messages = [(null, header), (null, None), (null, header), (r#"{"v":"null"}"#, None)];
    assert_eq!(distinct_values(&messages), 3);
    assert_eq!(run_over("SELECT COUNT(DISTINCT v) AS n FROM t", &messages), r#"{"n":2}"#);
}
