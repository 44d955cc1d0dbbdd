//! Statements at and beyond the limits, and damaged statements.

use std::time::Duration;

use sprawl_core::cluster::metadata::FEATURE_LEVEL;
use sprawl_core::cluster::metadata::View;
use sprawl_core::streams::{Environment, Plan, QueryRun};
use sprawl_core::tasks::jobs::JobDefinition;
use sprawl_core::time::WallTime;
use sprawl_core::wire;
use sprawl_sql::{COLUMNS_MAX, DEPTH_MAX, PLAN_BYTES_MAX, SQL_BYTES_MAX, compile};

use super::fixture::{Fixture, evaluate, job, query, refusal};

/// Runs a test on a quarter of the stack that a thread has by default.
fn on_small_stack(test: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new().stack_size(512 << 10).spawn(test);
    thread.expect("a thread").join().expect("the test passes");
}

fn nested(opening: &str, closing: &str, count: usize) -> String {
    format!("{}a{}", opening.repeat(count), closing.repeat(count))
}

fn assert_refused(sql: &str, reason: &str) {
    let error = refusal(sql);
    assert!(error.message.contains(reason), "{}: {error}", &sql[..40]);
}

#[test]
fn size_of_a_statement_is_limited() {
    let padded = |bytes| format!("{:bytes$}", "SELECT a FROM t");
    assert_eq!(query(&padded(SQL_BYTES_MAX)), query(&padded(0)));
    assert_refused(&padded(SQL_BYTES_MAX + 1), "longer than 16 KiB");
    let columns = |count| (0..count).map(|n| format!("c{n}")).collect::<Vec<_>>().join(",");
    let select = |count| format!("SELECT {} FROM t", columns(count));
    assert_eq!(query(&select(COLUMNS_MAX)).plan.select.len(), COLUMNS_MAX);
    assert_refused(&select(COLUMNS_MAX + 1), "more than 256 items");
}

#[test]
fn depth_of_an_expression_is_limited() {
    on_small_stack(|| {
        for (opening, closing, value) in [
            ("ABS(", ")", "1"),
            ("", "*1", "1"),
            ("(1*", ")", "1"),
            ("CASE WHEN TRUE THEN ", " END", "1"),
            ("CAST(", " AS INT)", "1"),
            ("", " IS NOT NULL", "true"),
            ("(", " NOT BETWEEN NULL AND NULL)", "null"),
        ] {
            let deepest = nested(opening, closing, DEPTH_MAX - 1);
            assert_eq!(evaluate(&deepest, &[("a", "1")]).as_deref(), Ok(value), "{deepest}");
            let plan = query(&format!("SELECT {deepest} FROM t")).plan;
            assert_eq!(wire::tagged::decode(&wire::tagged::encode(&plan)), Ok(plan.clone()));
            assert_eq!(wire::decode::<Plan>(&wire::encode(&plan)), Ok(plan));
            let longest = (SQL_BYTES_MAX - 20) / (opening.len() + closing.len());
            for count in [DEPTH_MAX, longest] {
                let sql = format!("SELECT {} FROM t", nested(opening, closing, count));
                assert_refused(&sql, "more than 64 levels");
            }
        }
        let half = nested("ABS(", ")", 40);
        let sql = format!("SELECT {} AS a FROM t ORDER BY {half}", half.replace('a', "b"));
        assert_refused(&sql, "more than 64 levels");
    });
}

#[test]
fn long_runs_of_and_or_are_one_level() {
    on_small_stack(|| {
        for operator in [" OR ", " AND "] {
            let run = vec!["a"; 2_700].join(operator);
            assert_eq!(evaluate(&run, &[("a", "true")]).as_deref(), Ok("true"));
            assert_refused(&format!("SELECT {run} +"), "expected an expression");
        }
        assert_refused(&format!("SELECT a{} FROM", "+a".repeat(8_000)), "name of a topic");
    });
}

#[test]
fn backtracking_in_the_parser_is_limited() {
    for (opening, closing) in [("POSITION(", ",a)"), ("CEIL(", ",a)"), ("a IN ((", "))"), ("(", "")]
    {
        let sql = format!("SELECT {} FROM t", nested(opening, closing, 100));
        assert!(!refusal(&sql).hint.is_empty());
    }
}

#[test]
fn aliases_cannot_multiply_a_plan() {
    let long = format!("SELECT a || '{}' AS b FROM t", "x".repeat(8_000));
    assert_refused(&format!("{long} ORDER BY 1{}", ",1".repeat(3_000)), "plan is larger");
    assert_refused(&format!("{long} GROUP BY b HAVING b{}", " OR b".repeat(999)), "plan is larger");
    assert_refused(&format!("SELECT a IN (.1{}) FROM t", ",.1".repeat(5_000)), "plan is larger");
}

#[test]
fn largest_job_fits_in_a_setting() {
    let list = ",.1".repeat(700);
    let sql = format!(
        "CREATE TABLE x AS SELECT SUM(IF(t.a IN (1{list}), 1, 0)) FROM t JOIN users u
        ON t.a = u.a AND t.b IN (1{list}) WHERE t.c IN (1{list})
        GROUP BY TUMBLE(t.ts, 1), t.d IN (1{list})"
    );
    let job = job(&sql);
    let spare = PLAN_BYTES_MAX - wire::length(&job.plan);
    let definition = JobDefinition {
        sql: format!("{sql:SQL_BYTES_MAX$}"),
        explanation: job.explanation,
        plan: job.plan,
        is_table: true,
        output: job.options.topic,
        errors: job.options.errors_topic,
        idle_timeout: Duration::MAX,
        retention: Duration::MAX,
        starts: Vec::new(),
        created: WallTime(0),
    };
    assert!(wire::length(&definition) + spare < 60 << 10);
    let (_, tagged) = definition.to_update(&definition.output, FEATURE_LEVEL);
    assert!(wire::length(&tagged) < wire::length(&definition));
}

const VALID: [&str; 5] = [
    "CREATE TABLE x WITH ( key = 'b' , grace = '1s' ) AS SELECT * , a . b [ 0 ] AS b FROM t",
    "SELECT a , COUNT ( DISTINCT b ) FILTER ( WHERE c ) AS n , window_end FROM t GROUP BY 1 , \
     HOP ( ts , INTERVAL '1' SECOND , 2000 ) HAVING n > 0 ORDER BY n DESC LIMIT 5",
    "CREATE STREAM x AS SELECT o . * , p . a FROM t o LEFT JOIN orders p ON o . a = p . a AND \
     p . ts BETWEEN o . ts - 1 AND o . ts + INTERVAL '5' MINUTE WHERE o . b IS NOT NULL",
    "SELECT CASE a WHEN 1 THEN SUBSTR ( b , 2 , - 1 ) ELSE CAST ( a AS TEXT ) END , \
     EXTRACT ( DAY FROM ts ) , TRIM ( b ) || twice ( a ) FROM t WHERE b NOT LIKE 'a%' ESCAPE '!'",
    "EXPLAIN SELECT d -> 'k' ->> 0 , ROUND ( a / 3 , 1 ) FROM users WHERE id IN ( 1 , 2 ) OR c",
];
const EXTRA: &str = "' \" ` ; é \0 \\ /* -- :: { } ? @ . 9223372036854775807 -9223372036854775808 \
                     1e308 0x1 NULL VALUES ARRAY EXISTS EMIT CHANGES _key '' \"\" U&'\\ E'\\u $a$";

#[test]
fn damaged_statements_never_panic() {
    let words: Vec<_> = VALID.iter().chain([&EXTRA]).flat_map(|sql| sql.split(' ')).collect();
    let mut state = 1_u64;
    let mut below = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % bound
    };
    let view = View::default();
    let mut accepted = 0;
    let env = Environment::new(&view, &Fixture);
    let is_long_tier = std::env::var_os("NEXTEST_PROFILE").is_some_and(|name| name == "long");
    let accepted_min = if is_long_tier { 500 } else { 200 };
    for round in 0..20_000 {
        // Only `make test-all` runs every round.
        if !is_long_tier && accepted > accepted_min {
            break;
        }
        let mut tokens: Vec<_> = VALID[round % VALID.len()].split(' ').collect();
        for _ in 0..=below(2) {
            let at = below(tokens.len());
            let word = words[below(words.len())];
            match below(4) {
                0 => drop(tokens.remove(at)),
                1 => tokens.insert(at, word),
                _ => tokens[at] = word,
            }
        }
        let sql = tokens.join(" ");
        match compile(&sql, &Fixture) {
            Ok(statement) => {
                let (plan, _) = statement.plan().expect("a plan");
                let mut run = QueryRun::once(plan.clone(), Vec::new(), 10);
                let row = r#"{"a":1,"b":"xy","c":true,"d":{"k":[1]},"id":1,"ts":5}"#;
                run.push_row(row.into(), &env).expect("a small state");
                run.finish(&env);
                let error = run.first_error().unwrap_or_default();
                assert!(!error.contains("no column") && !error.contains("wrong number"), "{sql}");
                accepted += 1;
            }
            Err(error) => {
                let is_inside = error.line == 1 && error.column <= sql.len() as u64 + 1;
                assert!(is_inside && !error.hint.is_empty(), "{sql}: {error}");
            }
        }
    }
    assert!(accepted > accepted_min, "only {accepted} statements were accepted");
}
