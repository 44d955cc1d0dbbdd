//! The errors of refused statements.

use super::fixture::refusal;

/// Checks lines of the form `statement => part of the message or the hint`. The statement has a
/// `§` at the position of the error.
fn check(prefix: &str, cases: &str) {
    let mut failures = Vec::new();
    for case in cases.trim().lines() {
        let (marked, expected) = case.trim().split_once(" => ").expect("a case");
        let marked = format!("{prefix}{marked}");
        let column = marked.chars().position(|c| c == '§').expect("a position") as u64 + 1;
        let error = refusal(&marked.replace('§', ""));
        let text = format!("{}: {}", error.message, error.hint);
        if !text.contains(expected) || (error.line, error.column) != (1, column) {
            failures.push(format!("{marked}\n    column {}, not {column}: {text}", error.column));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn position_counts_lines_and_characters() {
    let error = refusal("SELECT a,\n  'ü' || lowr(b)\nFROM t");
    assert_eq!(error.to_string(), r#"line 2, column 10: function "lowr" does not exist"#);
    assert_eq!(error.hint, r#"did you mean "LOWER"?"#);
}

#[test]
fn errors_quote_no_control_characters_or_long_names() {
    let error = refusal(&format!("SELECT * FROM \"\u{1b}[2J{}\"", "x".repeat(9_000)));
    assert!(!error.message.contains('\u{1b}') && error.message.len() < 200, "{error}");
}

#[test]
fn malformed_statements_are_refused() {
    check(
        "",
        r#"§ => expected a statement, found the end
        §INSERT INTO t VALUES (1) => publish messages
        SELECT §FROM t => expected an expression, found FROM
        SELECT a, §FROM t => expected an expression
        SELECT a b §c FROM t => expected FROM
        SELECT 1§ => expected FROM
        SELECT §'a FROM t => unterminated string
        SELECT a FROM t WHERE a >§ => found the end of the statement
        SELECT CASE WHEN a §b END FROM t => expected THEN
        SELECT (a §FROM t => expected )
        SELECT a FROM t; §SELECT 1 => one statement at a time
        SELECT a FROM t LIMIT 1 §WHERE a => the order of clauses
        SELECT a FROM t LIMIT §-1 => a number of rows
        SELECT * FROM customer§-changes => double quotes
        EXPLAIN §SHOW JOBS => DESCRIBE
        SHOW §TOPICS => JOBS, STREAMS
        CREATE §VIEW v AS SELECT * FROM t => STREAM or TABLE
        CREATE TABLE x §(a INT) => expected AS
        DROP JOB §_x => not a valid job name
        CREATE STREAM §"a b" AS SELECT * FROM t => not a valid job name"#,
    );
}

#[test]
fn unsupported_clauses_are_refused() {
    check(
        "",
        "§WITH x AS (SELECT a FROM t) SELECT a FROM x => common table expressions
        SELECT a FROM (§SELECT a FROM t) => subqueries
        SELECT a FROM t WHERE a IN (§SELECT a FROM t) => subqueries
        SELECT a FROM t §UNION SELECT a FROM t => UNION is not supported
        SELECT * §EXCEPT (a) FROM t => EXCEPT is not supported
        SELECT §SUM(a) OVER () FROM t => OVER
        SELECT a §INTO b FROM t => CREATE STREAM
        SELECT a §ISNULL FROM t => IS NULL
        SELECT a FROM t LIMIT 1 §OFFSET 2 => OFFSET is not supported
        SELECT a FROM t §QUALIFY a => QUALIFY is not supported
        SELECT a FROM t GROUP BY §ROLLUP (a) => ROLLUP
        SELECT a FROM §TUMBLE(t, ts, 1) => goes into GROUP BY
        SELECT a FROM t ORDER BY §a EMIT CHANGES => cannot be sorted
        SELECT a FROM t EMIT CHANGES WITH (§key = 'a') => options here are: grace",
    );
}

#[test]
fn unsupported_expressions_are_refused() {
    check(
        "SELECT a FROM t WHERE a AND ",
        r#"§a & 1 => the operator "&"
        §a SIMILAR TO 'x' => LIKE
        §a AT TIME ZONE 'Mars' => not a time zone
        CAST(§a AS DECIMAL(9, 12)) => the scale is out of range
        CAST(§a AS BYTEA) => lists the types
        §1e999 => out of range
        a = §$1 => the literal
        §a[1:2] => this access
        §a -> '$.b' => JSON paths
        §NOW() > a => _timestamp
        §CURRENT_TIMESTAMP > a => _timestamp
        §twise(a) => did you mean "twice"
        §twice(a, a) => twice takes 1 argument, but has 2
        §ROUND() => 1 to 2 arguments
        §LOWER(DISTINCT a) => only an aggregate
        §LOWER(a) FILTER (WHERE a) => only an aggregate
        §CONCAT(a ORDER BY a) => a clause that is not supported
        §JSON_OBJECT('a') => a value for each name
        §DATE_TRUNC(a, a) => constant text
        §DATE_TRUNC('dow', a) => not a supported part
        EXTRACT(CENTURY FROM §a) => not a supported part
        a > INTERVAL §'5' => the unit is missing
        a > INTERVAL §'999999999999' DAY => too long
        a > INTERVAL §'1:30' HOUR TO MINUTE => this form
        a > TIMESTAMP §'2023-02-30' => cannot convert the text
        §_timestamp > 'yesterday' => cannot convert the text
        §COUNT(*) > 1 => not allowed here"#,
    );
}

#[test]
fn bad_names_are_refused() {
    check(
        "SELECT ",
        r#"* FROM §ordres => did you mean "orders"
        * FROM §Orders => did you mean "orders"
        * FROM §nothing => create the topic first
        * FROM §_sys.x => internal
        §x.* FROM t => not a source
        a, §b AS a FROM t => "a" twice
        *, §t.* FROM t => "*" twice
        a + 1 AS b FROM t WHERE §b > 1 => t.b for the field
        §_key FROM users => no _key
        a FROM t ORDER BY §2 => no column at position
        *, a FROM t ORDER BY §2 => no column at position
        a FROM t ORDER BY §'a' => a constant"#,
    );
}

#[test]
fn bad_groups_are_refused() {
    check(
        "SELECT ",
        r#"a, §b + 1 FROM t GROUP BY a => column "b" must be in GROUP BY
        §a, COUNT(*) FROM t => column "a" must be
        a FROM t GROUP BY a HAVING §b => column "b" must be
        a FROM t GROUP BY a ORDER BY §b => column "b" must be
        §window_start FROM t GROUP BY a => need a window
        §* FROM t GROUP BY a => * cannot be used
        SUM(§MAX(a)) FROM t => do not nest
        §SUM(DISTINCT a) FROM t => only COUNT
        §SUM(*) FROM t => only COUNT(*)
        §MAX(a, b) FROM t => GREATEST
        COUNT(*) AS n FROM t GROUP BY §n => cannot use an aggregate
        COUNT(*) FROM t GROUP BY §1 => cannot use an aggregate
        1 FROM t GROUP BY §window_start, TUMBLE(ts, 1) => window already separates
        §TUMBLE(ts, 1) FROM t => an item of GROUP BY
        1 FROM t GROUP BY TUMBLE(ts, 1), §SESSION(ts, 1) => only one window
        1 FROM t GROUP BY §TUMBLE() => wrong number of arguments
        1 FROM t GROUP BY §TUMBLE(ts, 0) => positive
        1 FROM t GROUP BY §TUMBLE(ts, INTERVAL '1' MONTH) => positive interval
        1 FROM t GROUP BY §TUMBLE(ts, INTERVAL '0.5 ms') => positive interval
        1 FROM t GROUP BY §TUMBLE(ts, a) => constant
        1 FROM t GROUP BY §TUMBLE(ts, 9007199254740993) => positive interval
        1 FROM t GROUP BY §TUMBLE(5, 1) => time of a window
        1 FROM t GROUP BY §HOP(ts, 10, 5) => the slide comes first
        1 FROM t GROUP BY §HOP(ts, 1, 101) => 1 to 100 times"#,
    );
}

#[test]
fn bad_joins_are_refused() {
    check(
        "SELECT 1 FROM t ",
        "§RIGHT JOIN users u ON t.a = u.a => swap the sides
        §FULL OUTER JOIN users u ON t.a = u.a => FULL JOIN is not supported
        §CROSS JOIN users => CROSS JOIN is not supported
        §ANTI JOIN users u ON t.a = u.a => ANTI JOIN is not supported
        §, users => cross join
        JOIN users §USING (a) => USING is not supported
        JOIN users u ON t.a = u.a §JOIN totals ON t.a = totals.a => only one join
        JOIN §t ON t.a = t.a => alias
        JOIN users u ON t.a = §a => start it with t or u
        JOIN users u ON §t.a = u.a OR t.b = u.b => needs an equality
        JOIN orders o ON §t.a = o.a => lower and an upper bound
        JOIN orders o ON §t.a = o.a AND o.ts >= t.ts => lower and an upper bound
        JOIN orders o ON §t.a = o.a AND o.ts >= t.ts AND o.at <= t.ts => lower and an upper bound
        JOIN orders o ON §t.a = o.a AND o.ts + t.ts BETWEEN 0 AND 1 => lower and an upper bound
        JOIN orders o ON §t.a = o.a AND o.ts > t.ts + 1 AND o.ts < t.ts => no two rows
        JOIN orders o ON §t.a = o.a AND o.ts - t.ts BETWEEN 0 AND 9007199254740993 => too large
        JOIN t o ON t.a = o.a AND o.c - t.c BETWEEN 0 AND 1 GROUP BY §TUMBLE(t.d, 1) => same time
        JOIN users u ON t.a = u.a GROUP BY §TUMBLE(u.ts, 1) => source after FROM",
    );
    check("SELECT 1 FROM users a ", "JOIN §users b ON a.id = b.id => with itself");
}

#[test]
fn jobs_that_cannot_run_are_refused() {
    check(
        "CREATE ",
        "STREAM x AS SELECT a FROM t GROUP BY §a => CREATE TABLE
        STREAM §x AS SELECT COUNT(*) FROM t => within a window
        STREAM x AS SELECT a FROM t ORDER BY §a => cannot have ORDER BY
        TABLE x AS SELECT a FROM t §LIMIT 1 => cannot have LIMIT
        STREAM x AS SELECT §a + 1 FROM t => AS name
        STREAM x AS SELECT a FROM t EMIT CHANGES WITH (§grace = 1) => before AS
        TABLE x WITH (§key = 'a') AS SELECT a FROM t GROUP BY a => cannot have the option key
        TABLE x AS SELECT t.a FROM t JOIN §users u ON t.a = u.a => needs a key
        TABLE §customers AS SELECT * FROM customers => its own source
        TABLE §orders AS SELECT * FROM t => not compacted",
    );
    let join = "AS SELECT t.a FROM t JOIN users u ON t.a = u.a";
    let window = "GROUP BY t.a, TUMBLE(t.ts, 1)";
    check("", &format!("CREATE TABLE x WITH (key = a, parallelism = §2) {join} => = 1"));
    check("", &format!("CREATE STREAM x WITH (parallelism = §2) {join} {window} => = 1"));
}

#[test]
fn bad_options_are_refused() {
    let cases = r#"§paralelism = 2) => did you mean "parallelism"
        grace = 1, §GRACE = 2) => set twice
        grace = §'soon') => such as '500ms'
        grace = §'-1s') => invalid grace
        grace = §'99999999999d') => too long
        idle_timeout = §0) => positive
        parallelism = §17) => from 1 to 16
        partitions = §0) => from 1 to 1024
        start = §'now') => 'earliest' or 'latest'
        state_limit = §'5GiB') => from '1KiB'
        topic = §'_sys.y') => starts with _
        topic = §'a b') => only ASCII
        errors_topic = §'x') => both the results and the errors
        errors_topic = §'t') => its own source
        errors_topic = §'customers') => compacted
        key = §'nme') => did you mean "name"
        key = §'') => not an output column"#;
    check("CREATE STREAM x WITH (", &cases.replace(") => ", ") AS SELECT name FROM t => "));
}
