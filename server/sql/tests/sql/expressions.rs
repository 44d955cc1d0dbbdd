//! The values of expressions.

use super::fixture::evaluate;

const FIELDS: [(&str, &str); 9] = [
    ("n", "7"),
    ("x", "-2.5"),
    ("s", r#""Grüße""#),
    ("Name", r#""upper""#),
    ("ts", r#""2024-02-29T13:45:10.250+01:00""#),
    ("user", r#"{"name": "Ada", "tags": ["a", {"k": 1}], "a\u0062": 1, "d": 1, "d": 2}"#),
    ("interval", "3"),
    ("timestamp", "4"),
    ("with space", "5"),
];

/// Checks lines of the form `expression => JSON`.
fn check(cases: &str) {
    let mut failures = Vec::new();
    for case in cases.trim().lines() {
        let (expression, expected) = case.trim().split_once(" => ").expect("a case");
        let found = evaluate(expression, &FIELDS).unwrap_or_else(|error| format!("! {error}"));
        let found = found.replace("; see docs/reference/limits.md", " (limit)");
        if found != expected {
            failures.push(format!("{expression} is {found}, not {expected}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn logic_has_three_values() {
    check(
        "NULL AND FALSE => false
        NULL AND TRUE => null
        NULL OR TRUE => true
        NULL OR FALSE => null
        NOT missing => null
        NOT n = 7 OR n = 7 AND FALSE => false
        missing = missing => null
        missing IS NULL AND n IS NOT NULL => true
        missing IS NOT TRUE AND missing IS NOT FALSE => true
        (n > 1) IS TRUE => true
        missing IS DISTINCT FROM 1 AND n IS NOT DISTINCT FROM 7.0 => true
        n IN (1, NULL, 7) => true
        n IN (1, NULL) => null
        n NOT IN (1, 2) => true
        n BETWEEN 7 AND 7 => true
        n BETWEEN NULL AND 3 => false
        n NOT BETWEEN NULL AND 9 => null
        9007199254740993 > 9007199254740992.0 => true
        'a' > 5 => ! cannot convert the text \"a\" to INTEGER
        'a' <> 'A' AND 'a' != 'b' AND 1 <= 1 AND 1 >= 1 AND 0 < 1 => true
        n AND TRUE => ! a condition must be a boolean, but is an integer",
    );
}

#[test]
fn conditional_expressions_evaluate_only_the_chosen_branch() {
    check(
        r#"CASE WHEN n < 0 THEN s + 1 WHEN missing THEN 2 ELSE 3 END => 3
        CASE n WHEN 1 THEN 'a' WHEN 7 THEN 'b' END => "b"
        CASE missing WHEN NULL THEN 1 END => null
        COALESCE(missing, n, s + 1) => 7
        IFNULL(missing, 1) + IF(n > 1, 10, s + 1) => 11
        FALSE AND s + 1 > 0 => false
        NULLIF(n, 7) => null
        NULLIF(n, NULL) => 7
        GREATEST(1, NULL, 2.5) => 2.5
        LEAST(n, x, NULL) => -2.5
        LEAST(NULL) => null"#,
    );
}

#[test]
fn arithmetic_follows_postgresql() {
    check(
        "1 + n * 2 - 3 => 12
        n -1 => 6
        -n / 2 => -3
        -n % 4 => -3
        n / 2.0 => 3.5000000000000000
        5.5 % 2 => 1.5
        n / 0 => ! /: division by zero
        n % 0 => ! %: division by zero
        x / 0.0 => ! /: division by zero
        n + missing => null
        9223372036854775807 + 1 => ! +: the value is out of range for BIGINT
        -9223372036854775808 => -9223372036854775808
        -9223372036854775808 / -1 => ! /: the value is out of range for BIGINT
        -9223372036854775808 % -1 => 0
        1e308 * 10 => ! *: the result is not a finite number
        s * 2 => ! *: expected a number, found text",
    );
}

#[test]
fn mathematical_functions_keep_integers() {
    check(
        "ABS(-n) => 7
        ABS(x) => 2.5
        ABS(-9223372036854775808) => ! ABS: the value is out of range for BIGINT
        SIGN(x) => -1
        ROUND(x) => -3
        ROUND(1.2345, 2) => 1.23
        ROUND(1.5, 4) => 1.5000
        ROUND(1.5::DOUBLE, 400) => 1.5
        ROUND(-1250, -2) => -1300
        ROUND(n, -9223372036854775808) => 0
        ROUND(1250.0, -2) => 1300
        CEIL(x) => -2
        FLOOR(x) => -3
        TRUNC(x) + CEILING(n) => 5
        MOD(5.5, 2) => 1.5
        MOD(n, 0) => ! %: division by zero
        POWER(2, 10) + SQRT(16) + LOG10(100) + LOG2(8) + LN(EXP(0)) => 1033.0
        SQRT(-1) => ! SQRT: the result is not a finite number
        ABS(s) => ! ABS: expected a number, found text",
    );
}

#[test]
fn text_functions_count_characters() {
    check(
        r#"UPPER(s) || LOWER('Ä') => "GRÜßEä"
        'n' || 1 + n || TRUE => "n8true"
        s || missing => null
        CONCAT(s, missing, 1.5) => "Grüße1.5"
        CONCAT_WS('-', 'a', NULL, n) => "a-7"
        CONCAT_WS(NULL, 'a') => null
        LENGTH(s) * 10 + OCTET_LENGTH(s) => 57
        SUBSTR(s, 3, 2) => "üß"
        SUBSTR(s, -2) => "Grüße"
        SUBSTR(s, 0, 2) => "G"
        SUBSTR(s, 3, -5) => ! SUBSTR: the length is negative
        SUBSTR(s, -9223372036854775808, -9223372036854775808) => ! SUBSTR: the length is negative
        SUBSTRING(s FROM 2 FOR 9223372036854775807) => "rüße"
        LEFT(s, 3) || RIGHT(s, 1) || LEFT(s, -4) || RIGHT(s, -3) => "GrüeGße"
        TRIM('  a ') || LTRIM('xxb', 'x') || RTRIM('c ') || TRIM('.d.', '.') => "abcd"
        TRIM(LEADING '0' FROM '0070') => "70"
        LPAD('7', 4, 'ab') || RPAD('xyz', 2) || RPAD('q', 2) => "aba7xyq "
        REPLACE('a.b.', '.', '--') || REPLACE('c', '', 'x') => "a--b--c"
        REVERSE(s) => "eßürG"
        POSITION('e' IN s) + STRPOS(s, 'z') + INSTR(s, 'G') => 6
        STARTS_WITH(s, 'Gr') AND NOT ENDS_WITH(s, 'Gr') => true
        SPLIT_PART('a/b/c', '/', 2) || SPLIT_PART('a/b/c', '/', -1) || SPLIT_PART(s, '/', 2) => "bc"
        'it''s \n' => "it's \\n"
        LOWER(n) => ! LOWER: expected text, found an integer
        LPAD(s, 9223372036854775807) => ! LPAD: the result is longer than 1 MiB (limit)
        REPLACE(LPAD('',2e3),' ',LPAD('',2e3)) => ! REPLACE: the result is longer than 1 MiB (limit)
        "#,
    );
}

#[test]
fn like_matches_whole_texts() {
    check(
        "s LIKE 'Gr_ß%' => true
        s LIKE 'gr%' => false
        s ILIKE 'gRÜ%' => true
        s NOT LIKE '%ü' => true
        '' LIKE '%%' AND '' NOT LIKE '_' => true
        'aXbXbc' LIKE 'a%b_' => true
        '5%' LIKE '5!%' ESCAPE '!' AND '55' NOT LIKE '5!%' ESCAPE '!' => true
        missing LIKE '%' => null
        LPAD('', 10000, 'a') LIKE '%a%a%a%a%a%a%a%a%a%a%a%a%a%a%a%a%b' => false
        s LIKE 'G!' ESCAPE '!' => ! LIKE: the pattern ends with its escape character
        s LIKE '%' ESCAPE 'ab' => ! LIKE: ESCAPE must be one character",
    );
}

#[test]
fn expensive_expression_fails_at_the_limit_of_work() {
    let copies = ["LPAD('', 1000000)"; 100].join(", ");
    let pattern = "LPAD('', 1000000) LIKE '%' || LPAD('b', 500000)";
    for expression in [&format!("GREATEST({copies})"), pattern] {
        let error = evaluate(expression, &[]).expect_err("too much work");
        assert!(error.contains("the expression processes more than 64 MiB; see docs"), "{error}");
    }
}

#[test]
fn casts_convert_or_fail() {
    check(
        r#"CAST(x AS INT) => -3
        CAST(' 9007199254740993 ' AS BIGINT) => 9007199254740993
        '1.5'::DOUBLE + TRUE::INT => 2.5
        CAST(n AS TEXT) => "7"
        CAST('TRUE' AS BOOLEAN) AND NOT CAST(0 AS BOOLEAN) => true
        CAST(' {"a": [1]}' AS JSON) -> 'a' => [1]
        CAST(missing AS INT) => null
        TRY_CAST(s AS INT) => null
        TRY_CAST('{' AS JSON) => null
        TRY_CAST('inf' AS DOUBLE) => "Infinity"
        TRY_CAST(s + 1 AS INT) => ! +: expected a number, found text
        CAST(s AS INT) => ! cannot convert the text "Grüße" to INTEGER
        CAST(LPAD('', 99) AS INT) => ! cannot convert a text of 99 bytes to INTEGER
        CAST(1e19 AS INT) => ! the value is out of range for INTEGER"#,
    );
}

#[test]
fn fields_are_found_by_exact_name_and_path() {
    check(
        r#"Name || t.Name => "upperupper"
        name => null
        interval + timestamp + "with space" => 12
        user.name => "Ada"
        t.user.tags[1].k + user.ab + user.d => 4
        user['tags'][-2] => "a"
        user.tags[2] IS NULL AND user.tags[-3] IS NULL AND user[0] IS NULL AND n.a IS NULL => true
        user -> 'tags' -> -1 -> 'k' * 2 => 2
        user -> 'tags' -> 1 => {"k": 1}
        user -> 'tags' ->> 1 => "{\"k\": 1}"
        JSON_ARRAY_LENGTH(user.tags) => 2
        JSON_OBJECT('a', JSON_ARRAY(n, NULL), 'b', s) => {"a":[7,null],"b":"Grüße"}
        TYPEOF(user) || TYPEOF(user.tags) || TYPEOF(x) || TYPEOF(missing) => "objectarrayfloatnull"
        user[1.5] => ! ->: expected a name or an index, found a decimal number
        TWICE(n) + twice(1) => 16
        twice(s) => ! twice trapped"#,
    );
}

#[test]
fn times_are_milliseconds_or_text() {
    check(
        r#"CAST(ts AS TIMESTAMP) => 1709210710250
        TIMESTAMP '1970-01-01 00:00:01.0019-00' => 1001.9
        TIMESTAMP '1970-01-01T05:30+0530' => 19800000
        TIMESTAMPTZ '1970-01-01T05:30+0530' => 0
        DATE '1969-12-31' => "1969-12-31"
        INTERVAL '1.5' SECOND + INTERVAL '1 hour 1ms' + INTERVAL 2 MINUTES => 3721501
        INTERVAL '-1' DAY => -86400000
        ts + INTERVAL '1' SECOND * 2 => 1709210712250
        ts > TIMESTAMP '2024-02-29 13:00:00' => false
        ts BETWEEN DATE '2024-02-29' AND '2024-03-01' => true
        ts - DATE '2024-02-29' => 45910250
        ts - '2024-02-29' > INTERVAL '12' HOUR => true
        FORMAT_TIMESTAMP(ts) => "2024-02-29T12:45:10.250Z"
        FORMAT_TIMESTAMP(-1) => "1969-12-31T23:59:59.999Z"
        FORMAT_TIMESTAMP(ts, '%j %V %u %w %s %%') => "060 09 4 4 1709210710 %"
        FORMAT_TIMESTAMP(DATE_TRUNC('week', ts)) => "2024-02-26T00:00:00.000Z"
        DATE_TRUNC('quarter', '2023-12-31') = '2023-10-01' => true
        DATE_TRUNC('year', ts) = '2024-01-01' AND DATE_TRUNC('month', ts) = '2024-02-01' => true
        DATE_TRUNC('hour', -1) => -3600000
        EXTRACT(WEEK FROM '2021-01-03') => 53
        EXTRACT(QUARTER FROM ts) + DATE_PART('minutes', ts) => 46.0
        EXTRACT(DOW FROM DATE '2024-03-03') => 0
        TRY_CAST('2023-02-29' AS TIMESTAMP) => null
        TRY_CAST('2023-00-10' AS TIMESTAMP) => null
        TRY_CAST('2023-02-01T24:00:00Z' AS TIMESTAMP) => null
        DATE_TRUNC('day', -1e17::BIGINT) => ! DATE_TRUNC: the value is out of range for TIMESTAMP
        FORMAT_TIMESTAMP(9223372036854775807) => ! the value is out of range for TIMESTAMP
        TRUE::TIMESTAMP => ! cannot convert a boolean to TIMESTAMP"#,
    );
}

#[test]
fn calendar_agrees_with_counting_days() {
    let mut days: i64 = -25_567;
    for year in 1900..=2400 {
        let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
        let lengths = [31, 28 + i64::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
        for (month, length) in (1..).zip(lengths) {
            days += length;
            let last = format!("{year}-{month:02}-{length}");
            let parsed = sprawl_core::streams::expression::parse_time(&last);
            assert_eq!(parsed, Some((days - 1) * 86_400_000), "{last}");
        }
    }
}
