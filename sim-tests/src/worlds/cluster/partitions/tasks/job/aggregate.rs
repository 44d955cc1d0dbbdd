//! Generated calls of aggregate functions, and their values over all rows of a group.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::expression::{Datum, Expr, Joined, Scope, Type};
use crate::plan::SimRng;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) struct Aggregate {
    function: Function,
    argument: Expr,
    filter: Option<Expr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Function {
    Rows,
    Count,
    CountDistinct,
    Sum,
    Avg,
    Variance,
    Min,
    Max,
    BoolOr,
    Array,
    DistinctTexts,
}

impl Aggregate {
    pub(super) fn sample(scope: Scope, rng: &mut SimRng) -> Self {
        use Function as F;
        let usual = [F::Rows, F::Count, F::Sum, F::Avg, F::Min, F::Max];
        let others = [F::CountDistinct, F::Variance, F::BoolOr, F::Array, F::DistinctTexts];
        let function = if rng.percent(65) { rng.pick(&usual) } else { rng.pick(&others) };
        let argument = match function {
            F::Sum | F::Avg | F::Variance => scope.sample(Type::Int, rng.pick(&[0, 1]), rng),
            F::BoolOr => scope.sample(Type::Bool, 0, rng),
            F::DistinctTexts => scope.sample(Type::Text, 0, rng),
            _ => scope.value(rng),
        };
        let filter = rng.percent(20).then(|| scope.sample(Type::Bool, 0, rng));
        Self { function, argument, filter }
    }

    pub(super) fn reads_fields(&self) -> bool {
        self.function != Function::Rows || self.filter.is_some()
    }

    pub(super) fn sql(&self) -> String {
        let template = match self.function {
            Function::Rows => "COUNT(*)",
            Function::Count => "COUNT(?)",
            Function::CountDistinct => "COUNT(DISTINCT ?)",
            Function::Sum => "SUM(?)",
            Function::Avg => "AVG(?)",
            Function::Variance => "VAR_POP(?)",
            Function::Min => "MIN(?)",
            Function::Max => "MAX(?)",
            Function::BoolOr => "BOOL_OR(?)",
            Function::Array => "ARRAY_AGG(? ORDER BY ? DESC)",
            Function::DistinctTexts => "STRING_AGG(DISTINCT ?, '-')",
        };
        let call = template.replace('?', &self.argument.sql());
        match &self.filter {
            Some(filter) => format!("{call} FILTER (WHERE {})", filter.sql()),
            None => call,
        }
    }

    pub(super) fn value(&self, rows: &[Joined<'_>]) -> Value {
        let rows = rows.iter().filter(|row| self.filter.iter().all(|test| test.holds(**row)));
        let mut all: Vec<Datum> = rows.map(|row| self.argument.value(*row)).collect();
        all.sort();
        let present = &all[..all.partition_point(|value| *value != Datum::Null)];
        let mut distinct = present.to_vec();
        distinct.dedup();
        let count = present.len() as f64;
        let numbers = present.iter().filter_map(|value| json!(value).as_f64());
        let sum: f64 = numbers.clone().sum();
        match self.function {
            Function::Rows => json!(all.len()),
            Function::Count => json!(present.len()),
            Function::CountDistinct => json!(distinct.len()),
            Function::Array if !all.is_empty() => json!(all.iter().rev().collect::<Vec<_>>()),
            Function::Array => Value::Null,
            _ if present.is_empty() => Value::Null,
            Function::Sum => json!(sum),
            Function::Avg => json!(sum / count),
            Function::Variance => {
                let squares: f64 = numbers.map(|number| (number - sum / count).powi(2)).sum();
                json!(squares / count)
            }
            Function::Min => json!(present.first()),
            Function::Max | Function::BoolOr => json!(present.last()),
            Function::DistinctTexts => {
                json!(distinct.iter().map(Datum::text).collect::<Vec<_>>().join("-"))
            }
        }
    }
}
