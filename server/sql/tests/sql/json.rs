//! Constants and operators beside JSON values.

use sprawl_core::cluster::metadata::View;
use sprawl_core::streams::{Environment, QueryRun};
use sprawl_sql::{SqlError, Statement, compile};

use super::fixture::Fixture;

fn select(expression: &str) -> Result<String, SqlError> {
    let row = r#"{"j":{"s":"a"}}"#;
    let sql = format!("SELECT {expression} AS v FROM t (j JSONB, absent JSONB)");
    let Statement::Select(query) = compile(&sql, &Fixture)? else { panic!("not a query") };
    let view = View::default();
    let env = Environment::new(&view, &Fixture);
    let mut run = QueryRun::once(query.plan, Vec::new(), 1);
    run.push_row(row.to_owned().into(), &env).expect("a small state");
    let rows = run.finish(&env).rows;
    assert_eq!(run.first_error(), None, "{sql}");
    Ok(String::from_utf8_lossy(&rows[0]).into_owned())
}

#[test]
fn constant_beside_json_is_json() {
    for (expression, value) in [
        ("COALESCE(absent, '{}')", "{}"),
        ("COALESCE(absent, '5')", "5"),
        ("COALESCE(j -> 'list', '[]')", "[]"),
        ("CASE WHEN j IS NULL THEN j ELSE '[1]' END", "[1]"),
        (r#"NULLIF(j, '{"s": "a"}')"#, "null"),
        ("COALESCE(j ->> 'list', '[]')", r#""[]""#),
        ("COALESCE(j -> 'other', 'none')", r#""none""#),
        ("(j -> 's') || '1'", r#""a1""#),
    ] {
        let row = select(expression).expect(expression);
        assert_eq!(row, format!(r#"{{"v":{value}}}"#), "{expression}");
    }
}

#[test]
fn json_is_merged_and_searched() {
    for (expression, value) in [
        (r#"j || '{"n":1,"s":"b"}'"#, r#"{"s":"b","n":1}"#),
        ("'[1]' || j", r#"[1,{"s":"a"}]"#),
        ("j || j || '{}'", r#"{"s":"a"}"#),
        ("(j -> 's') || '[1]'", r#"["a",1]"#),
        ("absent || '{}'", "null"),
        ("COALESCE(absent, '[]') || '2'", "[2]"),
        (r#"j @> '{"s": "a"}'"#, "true"),
        (r#"j <@ '{"s": "b"}'"#, "false"),
        ("'[1, [2, 3.0]]'::jsonb @> '[[3]]'", "true"),
        ("'[1, [2]]'::jsonb @> '[2]'", "false"),
        ("'[1, 2]'::jsonb @> '2'", "true"),
    ] {
        let row = select(expression).expect(expression);
        assert_eq!(row, format!(r#"{{"v":{value}}}"#), "{expression}");
    }
}
