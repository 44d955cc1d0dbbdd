//! The plans of accepted statements.

use std::time::Duration;

use sprawl_core::streams::plan::{Column, JoinKind, Window};
use sprawl_core::streams::{DataType, Expr, Field, Value};
use sprawl_sql::{JobKind, Listing, Start, Statement, custom_functions, is_builtin_function};

use super::fixture::{job, query, run, statement};

const ORDERS: [&str; 4] = [
    r#"{"id":1,"who":"a","amount":10,"ts":0}"#,
    r#"{"id":2,"who":"B","amount":30,"ts":"1970-01-01T00:00:30Z"}"#,
    r#"{"id":3,"who":"b","amount":30,"ts":61000}"#,
    r#"{"id":4,"who":"a","ts":62000}"#,
];

fn field(name: &str) -> Column {
    Column::Typed(Field::new(name, DataType::Any))
}

#[test]
fn commands_are_recognized() {
    let drop = |kind, if_exists| Statement::Drop { name: "a.b".to_owned(), kind, if_exists };
    for (sql, expected) in [
        ("show jobs;", Statement::Show(Listing::Jobs)),
        ("SHOW STREAMS -- all", Statement::Show(Listing::Streams)),
        ("/* all */ SHOW TABLES", Statement::Show(Listing::Tables)),
        ("-- all\rSHOW TABLES", Statement::Show(Listing::Tables)),
        ("SHOW FUNCTIONS", Statement::Show(Listing::Functions)),
        ("DESCRIBE Big", Statement::Describe("Big".to_owned())),
        ("PAUSE JOB \"a-b\"", Statement::Pause("a-b".to_owned())),
        ("RESUME JOB a", Statement::Resume("a".to_owned())),
        ("DROP JOB a.b", drop(None, false)),
        ("DROP TABLE IF EXISTS a.b", drop(Some(JobKind::Table), true)),
        ("DROP STREAM `a.b`", drop(Some(JobKind::Stream), false)),
    ] {
        assert_eq!(statement(sql), expected);
    }
    let explained = Statement::Explain(Box::new(statement("SELECT * FROM t")));
    assert_eq!(statement("EXPLAIN SELECT * FROM t"), explained);
}

#[test]
fn options_have_defaults() {
    let job = job("CREATE STREAM big AS SELECT * FROM orders");
    let options = &job.options;
    assert_eq!((options.topic.as_str(), options.errors_topic.as_str()), ("big", "big.errors"));
    assert_eq!(
        (options.partitions, options.parallelism, options.start),
        (None, 1, Start::Earliest)
    );
    assert_eq!((options.idle_timeout.as_secs(), options.retention), (10, Duration::MAX));
    assert!(!options.accepts_data_loss);
    assert_eq!(
        (options.state_limit, job.plan.grace),
        (sprawl_core::tasks::jobs::LARGE_STATE_BYTES_MAX, 0)
    );
    assert!(job.plan.key.is_empty() && !job.if_not_exists);
}

#[test]
fn options_are_read() {
    let job =
        job("CREATE TABLE IF NOT EXISTS x WITH (topic = 'o', errors_topic = e, partitions = 3,
        PARALLELISM = '2', start = latest, grace = '1m30s', idle_timeout = 2,
        retention = '0.5 days', state_limit = '2MiB', key = 'b, id')
        AS SELECT *, a AS b FROM orders");
    let options = &job.options;
    assert_eq!((options.topic.as_str(), options.errors_topic.as_str()), ("o", "e"));
    assert_eq!(
        (options.partitions, options.parallelism, options.start),
        (Some(3), 2, Start::Latest)
    );
    assert_eq!(options.idle_timeout, Duration::from_secs(2));
    assert_eq!((options.retention.as_secs(), options.state_limit), (43_200, 2 << 20));
    assert!(job.if_not_exists && job.plan.grace == 90_000);
    assert_eq!(job.plan.source.columns, [Column::Payload, field("a"), field("id")]);
    assert_eq!(job.plan.key, [Expr::Column(1), Expr::Column(2)]);
}

#[test]
fn sources_have_dotted_or_quoted_names_and_metadata() {
    let sql = r#"SELECT shop.eu._key, _timestamp, _partition, _OFFSET, "_key" AS k FROM shop.eu"#;
    let metadata = [Column::DecodedKey, Column::Timestamp, Column::Partition, Column::Offset];
    let columns = query(sql).plan.source.columns;
    assert_eq!((&columns[..4], &columns[4]), (&metadata[..], &field("_key")));
    let source = |name| query(&format!("SELECT c.* FROM {name} AS c")).plan.source.topic;
    assert_eq!(source("\"customer-changes\"").as_str(), "customer-changes");
    assert_eq!(source("totals").as_str(), "totals.out");
}

#[test]
fn columns_are_named_and_sorted() {
    assert_eq!(
        run("SELECT o.id, amount*2, UPPER(who), UPPER('x') FROM orders o WHERE id = 1", &ORDERS),
        [r#"{"id":1,"amount * 2":20,"upper":"A","UPPER('x')":"X"}"#]
    );
    let ids =
        |order| run(&format!("SELECT -id AS id FROM orders ORDER BY {order}"), &ORDERS).concat();
    assert_eq!(ids("id LIMIT 2"), r#"{"id":-4}{"id":-3}"#);
    assert_eq!(ids("amount NULLS FIRST LIMIT 1"), r#"{"id":-4}"#);
    assert_eq!(ids("amount DESC, 1 ASC LIMIT 2"), r#"{"id":-4}{"id":-3}"#);
    assert_eq!(ids("amount DESC NULLS LAST, 1 ASC LIMIT 2"), r#"{"id":-3}{"id":-2}"#);
}

#[test]
fn groups_are_named_by_expression_alias_or_position() {
    for key in ["LOWER(who)", "lower(orders.who)", "name", "1"] {
        let sql = format!(
            "SELECT LOWER(who) AS name, COUNT(*), COUNT(DISTINCT amount) AS kinds,
                SUM(id) FILTER (WHERE id > 1) + 1 AS total
            FROM orders GROUP BY {key} HAVING total > 0 AND MAX(id) < 9 ORDER BY AVG(amount) DESC"
        );
        let expected = [
            r#"{"name":"b","count":2,"kinds":1,"total":6}"#,
            r#"{"name":"a","count":2,"kinds":1,"total":5}"#,
        ];
        assert_eq!(run(&sql, &ORDERS), expected);
    }
    assert_eq!(run("SELECT LOWER(who) AS who FROM orders GROUP BY who", &ORDERS).len(), 3);
    assert_eq!(run("SELECT MIN(id) AS low FROM orders", &ORDERS), [r#"{"low":1}"#]);
}

#[test]
fn windows_have_bounds_and_keys() {
    let sql = "SELECT window_start, window_end - 1 AS last, COUNT(*) AS n FROM orders
        GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE) ORDER BY window_start";
    let expected = [
        r#"{"window_start":0,"last":59999,"n":2}"#,
        r#"{"window_start":60000,"last":119999,"n":2}"#,
    ];
    assert_eq!(run(sql, &ORDERS), expected);
    let plan = |kind, window| {
        job(&format!("CREATE {kind} w AS SELECT COUNT(*) FROM t GROUP BY {window}, who")).plan
    };
    let hopping = plan("STREAM", "HOP(_timestamp, INTERVAL '1' SECOND, 5000)");
    assert_eq!(hopping.window(), Some(Window::Hopping { size: 5_000, slide: 1_000 }));
    assert_eq!((hopping.source.time, hopping.key), (Some(Expr::Column(0)), vec![Expr::Column(0)]));
    let session = plan("TABLE", "session(ts, INTERVAL '2' HOUR)");
    assert_eq!(session.window(), Some(Window::Session { gap: 7_200_000 }));
    assert_eq!(session.key, [Expr::Column(0), Expr::Column(1)]);
}

#[test]
fn interval_join_takes_the_tightest_bounds_in_any_form() {
    for (bounds, lower, upper) in [
        ("p.ts BETWEEN o.ts AND o.ts + INTERVAL '5' SECOND", 0, 5_000),
        ("o.ts BETWEEN p.ts - INTERVAL '2' SECOND AND p.ts + 1000", -1_000, 2_000),
        ("p.ts > o.ts AND o.ts + 10 > p.ts", 0, 10),
        ("(p.ts - o.ts BETWEEN -5 AND 50 AND p.ts <= o.ts + 20)", -5, 20),
        ("p._timestamp BETWEEN o._timestamp AND o._timestamp + 7 AND p.n <> o.n", 0, 7),
        ("p.n BETWEEN o.n AND o.n + 1 AND p.ts - o.ts BETWEEN 0 AND INTERVAL '3s'", 0, 3_000),
        ("p.n BETWEEN o.n AND o.n + 1 AND p.ts BETWEEN o.ts AND o.ts + INTERVAL '3s'", 0, 3_000),
        ("p.ts BETWEEN o.ts AND o.deadline AND p.ts <= o.ts + 4", 0, 4),
    ] {
        let sql = format!("SELECT o.id FROM orders o JOIN payments p ON p.id = o.id AND {bounds}");
        let join = query(&sql).plan.join.expect("a join");
        assert_eq!(join.kind, JoinKind::Interval { lower, upper }, "{bounds}");
        assert!(join.condition.is_some(), "{bounds}");
    }
}

#[test]
fn joined_jobs_are_explained() {
    let interval = job("CREATE STREAM paid WITH (grace = '10s') AS
        SELECT o.customer, SUM(p.amount) AS total FROM orders o LEFT JOIN payments p
        ON p.order_id = o.id AND p.ts BETWEEN o.ts AND o.ts + INTERVAL '5' MINUTE AND p.ok
        WHERE o.user.tags[0] IS NOT NULL
        GROUP BY o.customer, TUMBLE(o.ts, INTERVAL '1' HOUR) HAVING COUNT(*) > 1");
    let expected = "Read topic orders from the beginning\n\
        Left join topic payments on left.id = right.order_id, with right.ts::TIMESTAMPTZ 0s to 5m \
        after left.ts::TIMESTAMPTZ, if (right.ts::TIMESTAMPTZ BETWEEN left.ts::TIMESTAMPTZ AND \
        (left.ts + INTERVAL '00:05:00')) AND right.ok\n\
        Keep rows where NOT (left.user.tags[0] IS NULL)\n\
        Group by left.customer in tumbling windows of 1h on left.ts::TIMESTAMPTZ\n\
        Keep groups where COUNT(*) > 1\n\
        Select left.customer AS customer, SUM(right.amount) AS total\n\
        Accept rows up to 10s late; a partition is idle after 10s\n\
        Write to topic paid, keyed by left.customer\n\
        Write late and failed rows to topic paid.errors\n\
        Run as 1 task";
    assert_eq!(interval.explanation, expected);
    let table = job("CREATE STREAM named WITH (parallelism = 2) AS
        SELECT totals.total, o.* FROM orders o JOIN totals ON totals.who = LOWER(o.customer)");
    let expected = "Read topic orders from the beginning\n\
        Join the newest row of each key of topic totals.out on LOWER(left.customer)::TEXT = \
        right.who::TEXT\n\
        Select right.total AS total, left.*\n\
        Write to topic named, keyed by the message key\n\
        Write late and failed rows to topic named.errors\n\
        Run as 2 tasks";
    assert_eq!(table.explanation, expected);
}

#[test]
fn where_narrows_the_key_range_of_a_table() {
    let range = |sql: &str| query(sql).table.map(|table| (table.from, table.to));
    for (condition, from, to) in [
        ("id = 3", Some(3), Some(3)),
        ("id > 1 AND 9 >= id AND id < 2 * 4 AND name = 'a'", Some(1), Some(8)),
        ("id BETWEEN -1 AND 5", Some(-1), Some(5)),
        ("id IN (4, 2, 7)", Some(2), Some(7)),
        ("5 < id", Some(5), None),
        ("5 BETWEEN id AND other", None, Some(5)),
        ("id = 1 OR id = 2", None, None),
        (
            "id <> 1 AND id NOT IN (2) AND id = other AND id IN (1, other) AND id + 1 = 2",
            None,
            None,
        ),
    ] {
        let expected = Some((from.map(Value::Int), to.map(Value::Int)));
        assert_eq!(
            range(&format!("SELECT * FROM users WHERE {condition}")),
            expected,
            "{condition}"
        );
    }
    let ada = Some(Value::Text("ada".to_owned()));
    assert_eq!(range("SELECT * FROM totals WHERE who = 'ada'"), Some((ada.clone(), ada)));
    assert_eq!(range("SELECT * FROM totals WHERE customer = 'ada'"), Some((None, None)));
    assert_eq!(range("SELECT * FROM totals EMIT CHANGES"), None);
    assert_eq!(range("SELECT * FROM customers"), None);
}

#[test]
fn live_query_has_a_limit_and_a_grace_period() {
    for tail in
        ["LIMIT 3 EMIT CHANGES WITH (grace = 2)", "EMIT CHANGES WITH (grace = '2s') LIMIT 3"]
    {
        let query = query(&format!("SELECT who, COUNT(*) FROM orders GROUP BY who {tail}"));
        assert_eq!((query.is_live, query.limit, query.plan.grace), (true, Some(3), 2_000));
    }
}

#[test]
fn custom_functions_are_found_in_every_clause() {
    for sql in [
        "SELECT twice(a) FROM t",
        "SELECT a FROM t WHERE twice(a) > 1",
        "SELECT a FROM t ORDER BY twice(a)",
        "SELECT SUM(twice(a)) FROM t",
        "SELECT 1 FROM t GROUP BY twice(a)",
        "SELECT 1 FROM t GROUP BY TUMBLE(twice(a), 1)",
        "SELECT 1 FROM t HAVING twice(1) > 1",
        "SELECT 1 FROM t JOIN users u ON t.a = twice(u.a)",
    ] {
        assert_eq!(Vec::from_iter(custom_functions(&query(sql).plan)), ["twice"], "{sql}");
    }
    assert!(["lower", "Count", "cast", "tumble"].into_iter().all(is_builtin_function));
    assert!(!is_builtin_function("twice"));
}
