//! Finds the comparisons that a condition implies, and from them the key range of a table.

use sprawl_core::streams::expression::{Comparison, Operator};
use sprawl_core::streams::plan::{Column, Selected};
use sprawl_core::streams::{Expr, Plan, Value};

use crate::bind::constant;

/// The inclusive bounds that a query's WHERE puts on the first key column of the table it reads.
pub(super) fn key_bounds(query: &Plan, table: &Plan) -> (Option<Value>, Option<Value>) {
    let field = key_column(table).map(|name| Column::Field(name.to_owned()));
    let index = query.source.columns.iter().position(|column| Some(column) == field.as_ref());
    let (Some(index), Some(filter)) = (index, &query.filter) else { return (None, None) };
    let key = Expr::Column(index as u32);
    let (mut lower, mut upper) = (Vec::new(), Vec::new());
    for conjunct in conjuncts(filter) {
        if let Expr::Operator(Operator::In, operands) = conjunct
            && operands[0] == key
            && let Some(values) = operands[1..].iter().map(constant).collect::<Option<Vec<_>>>()
        {
            lower.extend(values.iter().cloned().min_by(Value::total_cmp));
            upper.extend(values.into_iter().max_by(Value::total_cmp));
        }
        for (left, comparison, right) in comparisons(conjunct) {
            let is_key_first = *left == key;
            let other = if is_key_first { Some(right) } else { (*right == key).then_some(left) };
            let Some(value) = other.and_then(constant) else { continue };
            let is_less = matches!(comparison, Comparison::Less | Comparison::LessOrEqual);
            match comparison {
                Comparison::NotEqual => {}
                Comparison::Equal => {
                    lower.push(value.clone());
                    upper.push(value);
                }
                _ if is_less == is_key_first => upper.push(value),
                _ => lower.push(value),
            }
        }
    }
    (lower.into_iter().max_by(Value::total_cmp), upper.into_iter().min_by(Value::total_cmp))
}

/// The operands of an AND, or else the condition itself.
pub(super) fn conjuncts(condition: &Expr) -> &[Expr] {
    match condition {
        Expr::Operator(Operator::And, operands) => operands,
        other => std::slice::from_ref(other),
    }
}

/// The comparison that a condition is, or the two of a BETWEEN.
pub(super) fn comparisons(condition: &Expr) -> Vec<(&Expr, Comparison, &Expr)> {
    match (condition, condition.operands()) {
        (Expr::Operator(Operator::Compare(comparison), _), [left, right]) => {
            vec![(left, *comparison, right)]
        }
        (Expr::Operator(Operator::Between, _), [value, low, high]) => {
            vec![(value, Comparison::GreaterOrEqual, low), (value, Comparison::LessOrEqual, high)]
        }
        _ => Vec::new(),
    }
}

/// The output column that always holds the first value of a table's key.
fn key_column(table: &Plan) -> Option<&str> {
    let key = table.key.first()?;
    let field = match key {
        Expr::Column(index) if table.join.is_none() => table.source.columns.get(*index as usize),
        _ => None,
    };
    let field = if let Some(Column::Field(name)) = field { Some(name.as_str()) } else { None };
    let is_replaced = |item: &Selected| match item {
        Selected::Named(name, expr) => Some(name.as_str()) == field && expr != key,
        Selected::AllFields(_) => false,
    };
    // A later item replaces an earlier one of the same name, and * may have any name.
    for item in table.select.iter().rev() {
        match item {
            Selected::Named(name, expr) if expr == key => return Some(name),
            Selected::Named(..) => {}
            Selected::AllFields(_) if table.select.iter().any(is_replaced) => return None,
            Selected::AllFields(_) => return field,
        }
    }
    None
}
