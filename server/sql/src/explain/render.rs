//! Writes the expressions of a plan in the notation of SQL.

use sprawl_core::streams::expression::{Function, Operation, Operator};
use sprawl_core::streams::plan::Column;
use sprawl_core::streams::{Expr, Value};

use crate::error::shortened;

/// The name of a column in SQL.
pub(crate) fn column_name(column: &Column) -> &str {
    match column {
        Column::Field(name) => name,
        Column::Payload => "*",
        Column::Typed(field) => &field.name,
        Column::Element => "element",
        Column::Ordinal => "ordinality",
        Column::Key | Column::DecodedKey => "_key",
        Column::Timestamp => "_timestamp",
        Column::Partition => "_partition",
        Column::Offset => "_offset",
    }
}

/// Writes a name, in quotes unless it is a word.
pub(super) fn identifier(name: &str) -> String {
    let name = shortened(name, 200);
    if is_word(&name) { name } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

/// Writes an expression over a row whose columns have these names.
pub(super) fn render(expr: &Expr, names: &[String]) -> String {
    match expr {
        Expr::Literal(Value::Text(text)) => format!("'{}'", text.replace('\'', "''")),
        Expr::Literal(value @ (Value::Null | Value::Bool(_))) => value.to_text().to_uppercase(),
        Expr::Literal(value @ Value::Date(_)) => format!("DATE '{}'", value.to_sql_text()),
        Expr::Literal(value @ Value::Timestamp(_)) => {
            format!("TIMESTAMP '{}'", value.to_sql_text())
        }
        Expr::Literal(Value::Interval(interval)) => format!("INTERVAL '{interval}'"),
        Expr::Literal(value) => value.to_text(),
        Expr::Column(index) => names[*index as usize].clone(),
        Expr::Operator(operator, operands) => operation(*operator, operands, names),
        Expr::Function(function, arguments) => call(*function, arguments, names),
        Expr::Typed(typed, operands) => typed_operation(*typed, operands, names),
        Expr::Custom(name, arguments) => format!("{name}({})", render_list(arguments, names)),
    }
}

/// Writes expressions with commas between them.
pub(super) fn render_list(all: &[Expr], names: &[String]) -> String {
    all.iter().map(|expr| render(expr, names)).collect::<Vec<_>>().join(", ")
}

fn typed_operation(typed: Operation, operands: &[Expr], names: &[String]) -> String {
    let first = || operand(&operands[0], names);
    match typed {
        Operation::Operator(operator) => operation(operator, operands, names),
        Operation::Function(function) => call(function, operands, names),
        Operation::Cast(target) => format!("{}::{target}", first()),
        Operation::TryCast(target) => format!("TRY_CAST({} AS {target})", first()),
        Operation::Negate => format!("-{}", first()),
        Operation::AtTimeZone => infix(" AT TIME ZONE ", operands, names),
        Operation::Merge | Operation::Contains => {
            infix(&format!(" {} ", typed.name()), operands, names)
        }
        Operation::Any(comparison) | Operation::All(comparison) => {
            let array = render(&operands[1], names);
            format!("{} {} {}({array})", first(), comparison.symbol(), typed.name())
        }
        Operation::ListElement { is_distinct } => list(is_distinct, operands, names),
        Operation::ToArray(_) | Operation::Shortest => first(),
        Operation::Element => format!("{}[{}]", first(), render(&operands[1], names)),
        other => format!("{}({})", other.name(), render_list(operands, names)),
    }
}

fn list(is_distinct: bool, operands: &[Expr], names: &[String]) -> String {
    let is_true = |flag: &Expr| *flag == Expr::Literal(Value::Bool(true));
    let distinct = if is_distinct { "DISTINCT " } else { "" };
    let mut call = format!("ARRAY_AGG({distinct}{}", render(&operands[1], names));
    for (index, [key, descends, _]) in operands[2..].as_chunks::<3>().0.iter().enumerate() {
        call += if index == 0 { " ORDER BY " } else { ", " };
        call += &render(key, names);
        call += if is_true(descends) { " DESC" } else { "" };
    }
    if is_true(&operands[0]) {
        return call + ")";
    }
    format!("{call}) FILTER (WHERE {})", render(&operands[0], names))
}

fn operation(operator: Operator, operands: &[Expr], names: &[String]) -> String {
    let part = |index: usize| operand(&operands[index], names);
    match operator {
        Operator::Not => format!("NOT {}", part(0)),
        Operator::And => infix(" AND ", operands, names),
        Operator::Or => infix(" OR ", operands, names),
        Operator::Compare(comparison) => format!("{} {} {}", part(0), comparison.symbol(), part(1)),
        Operator::Arithmetic(operator) => format!("{} {} {}", part(0), operator.symbol(), part(1)),
        Operator::Is if matches!(operands[1], Expr::Literal(Value::Null | Value::Bool(_))) => {
            infix(" IS ", operands, names)
        }
        Operator::Is => infix(" IS NOT DISTINCT FROM ", operands, names),
        Operator::In => format!("{} IN ({})", part(0), render_list(&operands[1..], names)),
        Operator::Between => format!("{} BETWEEN {} AND {}", part(0), part(1), part(2)),
        Operator::Case => format!("CASE{}", branches(operands, names)),
        Operator::CaseOf => format!("CASE {}{}", part(0), branches(&operands[1..], names)),
        Operator::Coalesce => format!("COALESCE({})", render_list(operands, names)),
        Operator::Cast(target) => format!("{}::{}", part(0), target.name()),
        Operator::TryCast(target) => format!("TRY_CAST({} AS {})", part(0), target.name()),
    }
}

fn call(function: Function, arguments: &[Expr], names: &[String]) -> String {
    let name = function.name();
    match (function, arguments) {
        (Function::Member, [value, path @ ..]) => {
            let steps = path.iter().map(|step| match step {
                Expr::Literal(Value::Text(field)) => format!(".{}", identifier(field)),
                index => format!("[{}]", render(index, names)),
            });
            operand(value, names) + &steps.collect::<String>()
        }
        (Function::Like | Function::ILike, [_, _, escape]) => {
            format!("{} ESCAPE {}", call(function, &arguments[..2], names), operand(escape, names))
        }
        _ if is_infix(function) => infix(&format!(" {name} "), arguments, names),
        (Function::DateTrunc(field) | Function::Extract(field), _) => {
            let field = format!("{field:?}").to_lowercase();
            let time = render_list(arguments, names);
            let name = if matches!(function, Function::Extract(_)) { "DATE_PART" } else { name };
            format!("{name}('{field}', {time})")
        }
        _ => format!("{name}({})", render_list(arguments, names)),
    }
}

fn branches(operands: &[Expr], names: &[String]) -> String {
    let (pairs, otherwise) = operands.as_chunks();
    let pairs = pairs.iter().map(|[test, result]| {
        format!(" WHEN {} THEN {}", render(test, names), render(result, names))
    });
    format!("{} ELSE {} END", pairs.collect::<String>(), render_list(otherwise, names))
}

fn infix(separator: &str, operands: &[Expr], names: &[String]) -> String {
    operands.iter().map(|expr| operand(expr, names)).collect::<Vec<_>>().join(separator)
}

/// Writes an expression, in parentheses if it has an operator of its own.
fn operand(expr: &Expr, names: &[String]) -> String {
    let is_compound = match expr {
        Expr::Operator(operator, _) | Expr::Typed(Operation::Operator(operator), _) => {
            *operator != Operator::Coalesce
        }
        Expr::Function(function, _) | Expr::Typed(Operation::Function(function), _) => {
            is_infix(*function)
        }
        Expr::Typed(typed, _) => matches!(
            typed,
            Operation::Negate | Operation::AtTimeZone | Operation::Merge | Operation::Contains
        ),
        Expr::Literal(_) | Expr::Column(_) | Expr::Custom(..) => false,
    };
    if is_compound { format!("({})", render(expr, names)) } else { render(expr, names) }
}

fn is_infix(function: Function) -> bool {
    matches!(function, Function::Append | Function::Like | Function::ILike | Function::MemberText)
}

fn is_word(name: &str) -> bool {
    name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_alphanumeric() || c == '_')
}
