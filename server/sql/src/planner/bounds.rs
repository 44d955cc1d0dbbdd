//! Finds the comparisons that a condition implies, and from them the key range of a table.

use sprawl_core::streams::expression::{Comparison, Operator, parse_time};
use sprawl_core::streams::plan::{Column, Selected};
use sprawl_core::streams::{DataType, Expr, Plan, Value};

use crate::bind::constant;

/// The inclusive bounds that a query's WHERE puts on the first key column of the table it reads.
pub(super) fn key_bounds(query: &Plan, table: &Plan) -> (Option<Value>, Option<Value>) {
    let Some(name) = key_column(table) else { return (None, None) };
    let index = query.source.columns.iter().position(|column| column.field_name() == Some(name));
    let (Some(index), Some(filter)) = (index, &query.filter) else { return (None, None) };
    let key = Expr::Column(index as u32);
    let stored = key_type(table);
    let Column::Typed(field) = &query.source.columns[index] else { return (None, None) };
    let constant = |expr: &Expr| {
        constant(expr).filter(|value| field.data_type == stored && is_bound(stored, value))
    };
    let mut lower = Vec::new();
    let mut upper = Vec::new();
    for conjunct in conjuncts(filter) {
        if let Some((Operator::In, operands)) = conjunct.operator()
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

/// The type of the first value of a table's key.
#[must_use]
pub fn key_type(table: &Plan) -> DataType {
    let field = table.row_type.as_ref().and_then(|row| row.field(key_column(table)?));
    field.map_or(DataType::Any, |field| field.data_type)
}

/// Whether keys of a type compare with a constant as they sort with it, so without a conversion.
fn is_bound(key: DataType, value: &Value) -> bool {
    use DataType as T;
    match (key, value) {
        (T::Any, Value::Text(text)) => {
            let text = text.trim();
            let is_time = text.get(.."1970-01-01".len()).and_then(parse_time).is_some();
            let is_flag = ["true", "false", "t", "f"].contains(&&*text.to_ascii_lowercase());
            !is_time
                && !is_flag
                && !text.starts_with(['{', '['])
                && Value::parse_number(text).is_none()
        }
        (T::Text | T::Uuid | T::Time | T::Other, Value::Text(_))
        | (T::Any | T::Bool, Value::Bool(_))
        | (T::Date, Value::Date(_))
        | (T::Timestamp | T::TimestampTz, Value::Timestamp(_) | Value::Int(_)) => true,
        (_, Value::Int(_) | Value::Decimal(_)) => {
            key.is_integer() || matches!(key, T::Any | T::Decimal(_))
        }
        _ => false,
    }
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
    match condition.operator() {
        Some((Operator::Compare(comparison), [left, right])) => {
            vec![(left, comparison, right)]
        }
        Some((Operator::Between, [value, low, high])) => {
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
    let field = field.and_then(Column::field_name);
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
