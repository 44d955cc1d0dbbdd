//! A small catalog, and ways to compile and run statements against it.

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::plan::{Column, Selected};
use sprawl_core::streams::{
    DataType, Environment, Extensions, Field, FunctionError, QueryRun, RowType, Value,
};
use sprawl_sql::{
    Catalog, CreateJob, Direction, JobEntry, Query, SqlError, Statement, Step, TimeCount,
    TopicEntry, compile,
};

const STREAMS: [&str; 6] = ["orders", "payments", "t", "shop.eu", "customer-changes", "_sys.x"];
const COMPACTED: [&str; 3] = ["customers", "totals.out", "users"];
const TABLES: [(&str, &str); 2] = [
    ("totals", "AS SELECT SUM(amount) AS total, customer AS who FROM orders GROUP BY customer"),
    ("users", "WITH (key = 'id') AS SELECT * FROM t"),
];

/// The topics and tables above, and the custom function `twice`.
#[derive(Debug)]
pub(crate) struct Fixture;

impl Catalog for Fixture {
    fn topic(&self, name: &TopicName) -> Option<TopicEntry> {
        let is_compacted = COMPACTED.contains(&name.as_str());
        let exists = is_compacted || STREAMS.contains(&name.as_str()) || name.as_str() == "counts";
        exists.then_some(TopicEntry { is_compacted })
    }

    fn columns(&self, topic: &TopicName) -> Option<RowType> {
        let fields =
            ["micros", "millis", "day", "tod"].map(|name| Field::new(name, DataType::BigInt));
        (topic.as_str() == "counts").then(|| RowType::new(fields.to_vec(), true))
    }

    fn time_count(&self, topic: &TopicName, path: &[Step<'_>]) -> Option<TimeCount> {
        let ([Step::Member(field)]
        | [Step::Member("after"), Step::Member(field)]
        | [Step::Member("all"), Step::Item, Step::Member(field)]) = path
        else {
            return None;
        };
        match (topic.as_str(), *field) {
            ("counts", "micros") => Some(TimeCount::Timestamp { per_milli: 1_000 }),
            ("counts", "millis") => Some(TimeCount::MILLISECONDS),
            ("counts", "day") => Some(TimeCount::Date),
            ("counts", "tod") => Some(TimeCount::TimeOfDay { per_milli: 1_000 }),
            _ => None,
        }
    }

    fn job(&self, name: &str) -> Option<JobEntry> {
        let (_, definition) = TABLES.iter().find(|(table, _)| *table == name)?;
        let output = if name == "totals" { "totals.out" } else { name }.parse().expect("a name");
        let plan = job(&format!("CREATE TABLE {name} {definition}")).plan;
        Some(JobEntry { output, is_table: true, plan })
    }

    fn function_arity(&self, name: &str) -> Option<usize> {
        (name == "twice").then_some(1)
    }

    fn source_names(&self) -> Vec<String> {
        STREAMS.iter().chain(&COMPACTED).map(|name| (*name).to_owned()).collect()
    }

    fn function_names(&self) -> Vec<String> {
        vec!["twice".to_owned()]
    }
}

impl Extensions for Fixture {
    fn call(
        &self,
        _: &View,
        name: &str,
        arguments: &[Value],
    ) -> (Result<Value, FunctionError>, u64) {
        match arguments {
            [Value::Int(number)] => (Ok(Value::Int(number * 2)), 1),
            _ => (Err(FunctionError::Failed(format!("{name} trapped"))), 1),
        }
    }
}

pub(crate) fn statement(sql: &str) -> Statement {
    compile(sql, &Fixture).unwrap_or_else(|error| panic!("{sql}: {error}"))
}

pub(crate) fn refusal(sql: &str) -> SqlError {
    compile(sql, &Fixture).err().unwrap_or_else(|| panic!("accepted: {sql}"))
}

pub(crate) fn job(sql: &str) -> CreateJob {
    let Statement::Create(job) = statement(sql) else { panic!("not a job: {sql}") };
    *job
}

pub(crate) fn query(sql: &str) -> Query {
    let Statement::Select(query) = statement(sql) else { panic!("not a query: {sql}") };
    *query
}

/// Evaluates an expression over fields that are given as JSON. Returns its value as JSON, or the
/// reason why it is refused or fails.
pub(crate) fn evaluate(expression: &str, fields: &[(&str, &str)]) -> Result<String, String> {
    let sql = format!("SELECT {expression} AS result FROM t");
    let statement = compile(&sql, &Fixture).map_err(|error| error.message)?;
    let (plan, _) = statement.plan().expect("a plan");
    let value = |column: &Column| {
        let field = fields.iter().find(|(name, _)| column.field_name() == Some(*name));
        field.map_or(Value::Null, |(_, json)| Value::read(json, DataType::Any).expect("JSON"))
    };
    let row: Vec<_> = plan.source.columns.iter().map(value).collect();
    let [Selected::Named(_, expr)] = &plan.select[..] else { panic!("not one column") };
    Ok(expr.evaluate(&row, &Environment::new(&View::default(), &Fixture))?.to_json())
}

/// Runs a one-off query over payloads, and returns its rows.
pub(crate) fn run(sql: &str, payloads: &[&str]) -> Vec<String> {
    let query = query(sql);
    let view = View::default();
    let env = Environment::new(&view, &Fixture);
    let descending = query.order.iter().map(|order| *order == Direction::Descending).collect();
    let mut run = QueryRun::once(query.plan, descending, query.limit.unwrap_or(100) as usize);
    for payload in payloads {
        run.push_row((*payload).to_owned().into(), &env).expect("a small state");
    }
    let rows = run.finish(&env).rows;
    assert_eq!(run.first_error(), None, "{sql}");
    rows.iter().map(|row| String::from_utf8_lossy(row).into_owned()).collect()
}
