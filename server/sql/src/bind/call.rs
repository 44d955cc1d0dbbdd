//! Binds calls of built-in, aggregate and custom functions.

use std::ops::RangeInclusive;

use sprawl_core::streams::expression::{Function, Operation, Operator};
use sprawl_core::streams::plan::{Aggregate, AggregateFunction};
use sprawl_core::streams::{DataType, Expr, Value};
use sqlparser::ast::{self, DuplicateTreatment, FunctionArg, FunctionArgExpr, FunctionArguments};
use sqlparser::tokenizer::Location;

use super::builtins::{self, Builtin};
use super::coercion::{cast, scalar};
use super::source_types::label_of;
use super::{Binder, Clause, Slot, literal};
use crate::error::{FLINK_HINT, Result, SqlError, error, quoted, refuse, suggest};

const UNSUPPORTED_CLAUSE: &str = "the call has a clause that is not supported";
const CALL_HINT: &str = "write the function's name, then its arguments in parentheses";

impl Binder<'_> {
    pub(super) fn call(&mut self, call: &ast::Function) -> Result<Expr> {
        if call.over.is_some() {
            return refuse(self.at, "window functions (OVER) are not supported", FLINK_HINT);
        }
        let name = function_name(call);
        let upper = name.to_ascii_uppercase();
        let is_custom = || {
            [&name, &name.to_ascii_lowercase()]
                .iter()
                .any(|one| self.catalog.function_arity(one).is_some())
        };
        let overridable = builtins::find_overridable(&upper).filter(|_| !is_custom());
        let Some((builtin, arity)) = overridable.or_else(|| builtins::find(&upper)) else {
            return self.custom(call, &name);
        };
        let bind_arguments = |binder: &mut Self| binder.arguments(call, &upper, &arity);
        Ok(match builtin {
            Builtin::Aggregate(function) => self.aggregate(call, function, &upper)?,
            Builtin::Derived(derived) => self.derived_aggregate(call, derived, &upper, &arity)?,
            Builtin::Operation(operation) => {
                bind_arguments(self).and_then(|all| self.extended_call(operation, all))?
            }
            Builtin::Operator(operator) => Expr::Operator(operator, bind_arguments(self)?),
            Builtin::Function(function) => {
                let arguments = bind_arguments(self)?;
                if function == Function::JsonObject && arguments.len() % 2 == 1 {
                    let hint = "write JSON_OBJECT('name', value, …)";
                    return refuse(self.at, "JSON_OBJECT needs a value for each name", hint);
                }
                Expr::Function(function, arguments)
            }
            Builtin::Regex(function) => {
                let arguments = bind_arguments(self)?;
                self.checked(Operation::Regex(function), arguments)?
            }
            Builtin::Timezone => {
                let arguments = bind_arguments(self)?.into_iter().rev().collect();
                self.checked(Operation::AtTimeZone, arguments)?
            }
            Builtin::ToTimestamp => {
                bind_arguments(self).and_then(|all| self.time_of_seconds(all))?
            }
            Builtin::ToChar => bind_arguments(self).and_then(|all| self.formatted_time(all))?,
            Builtin::Date => {
                let time = bind_arguments(self)?.remove(0);
                self.typed_cast(self.count_as_time(time), DataType::Date)?
            }
            Builtin::DateTrunc | Builtin::DatePart => {
                let mut arguments = bind_arguments(self)?;
                let Expr::Literal(Value::Text(unit)) = arguments.remove(0) else {
                    let message = format!("the first argument of {upper} must be constant text");
                    return refuse(self.at, message, format!("write {upper}('hour', time)"));
                };
                let is_unit = matches!(builtin, Builtin::DateTrunc);
                let function = if is_unit { Function::DateTrunc } else { Function::Extract };
                let field = literal::time_field(&unit, is_unit, self.at)?;
                let part = Expr::Function(function(field), arguments);
                if is_unit { part } else { cast(self.typed(part)?, DataType::Double) }
            }
        })
    }

    fn arguments(
        &mut self,
        call: &ast::Function,
        name: &str,
        arity: &RangeInclusive<usize>,
    ) -> Result<Vec<Expr>> {
        let arguments = plain_arguments(call, self.at)?;
        if !arity.contains(&arguments.len()) {
            return Err(wrong_arity(name, arity, arguments.len(), self.at));
        }
        self.all(arguments)
    }

    fn custom(&mut self, call: &ast::Function, name: &str) -> Result<Expr> {
        let upper = name.to_ascii_uppercase();
        if ["TUMBLE", "HOP", "SESSION"].contains(&upper.as_str()) {
            let message = format!("{upper} can only be an item of GROUP BY");
            return refuse(
                self.at,
                message,
                "select a window's bounds as window_start, window_end",
            );
        }
        for name in [name.to_owned(), name.to_ascii_lowercase()] {
            if let Some(arity) = self.catalog.function_arity(&name) {
                let arguments = self.arguments(call, &name, &(arity..=arity))?;
                return Ok(Expr::Custom(name, arguments.into_iter().map(scalar).collect()));
            }
        }
        let hint = builtins::alternative(&upper).map_or_else(
            || {
                let custom = self.catalog.function_names();
                let names = builtins::names().chain(custom.iter().map(String::as_str));
                suggest(
                    name,
                    names,
                    "see docs/reference/sql-functions.md, and SHOW FUNCTIONS for custom ones",
                )
            },
            str::to_owned,
        );
        refuse(self.at, format!("function {} does not exist", quoted(name)), hint)
    }

    fn aggregate(
        &mut self,
        call: &ast::Function,
        mut function: AggregateFunction,
        name: &str,
    ) -> Result<Expr> {
        self.check_aggregate_is_allowed(name)?;
        let list = argument_list(call, self.at)?;
        let is_distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
        let is_count = function == AggregateFunction::Count;
        if is_distinct && is_count {
            function = AggregateFunction::CountDistinct;
        } else if is_distinct && matches!(function, AggregateFunction::Sum | AggregateFunction::Avg)
        {
            let message = format!("{name}(DISTINCT …) is not supported");
            return refuse(self.at, message, "only COUNT can skip duplicates");
        }
        let outer = std::mem::replace(&mut self.clause, Clause::Aggregate);
        let mut argument = match &list.args[..] {
            [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)] if is_count && !is_distinct => {
                Expr::Literal(Value::Int(1))
            }
            [argument] => self.expression(plain(argument, self.at)?)?,
            all => return Err(wrong_arity(name, &(1..=1), all.len(), self.at)),
        };
        let labels = match function {
            AggregateFunction::Min | AggregateFunction::Max => {
                self.rank_labels(std::slice::from_mut(&mut argument))?
            }
            _ => None,
        };
        let (mut argument, result_type) = self.aggregated(function, argument)?;
        if let Some(filter) = &call.filter {
            let operands =
                vec![scalar(self.expression(filter)?), argument, Expr::Literal(Value::Null)];
            argument = Expr::Operator(Operator::Case, operands);
        }
        self.clause = outer;
        let result = self.refer(Slot::Aggregate(Aggregate { function, argument }));
        if let Some(labels) = labels {
            return Ok(label_of(result, labels));
        }
        Ok(result_type.into_iter().fold(result, cast))
    }
}

/// The name in a call, as it is written but without quotes.
pub(crate) fn function_name(call: &ast::Function) -> String {
    let parts = call.name.0.iter().filter_map(|part| Some(part.as_ident()?.value.as_str()));
    parts.collect::<Vec<_>>().join(".")
}

/// The arguments of a call that has no other clauses.
pub(crate) fn plain_arguments(call: &ast::Function, at: Location) -> Result<Vec<&ast::Expr>> {
    let list = argument_list(call, at)?;
    if call.filter.is_some() || list.duplicate_treatment.is_some() {
        return refuse(at, "only an aggregate function can have DISTINCT or FILTER", CALL_HINT);
    }
    list.args.iter().map(|argument| plain(argument, at)).collect()
}

fn argument_list(call: &ast::Function, at: Location) -> Result<&ast::FunctionArgumentList> {
    let (list, []) = ordered_arguments(call, at)? else {
        return refuse(at, UNSUPPORTED_CLAUSE, CALL_HINT);
    };
    Ok(list)
}

/// The arguments of a call, and the ORDER BY among them.
pub(super) fn ordered_arguments(
    call: &ast::Function,
    at: Location,
) -> Result<(&ast::FunctionArgumentList, &[ast::OrderByExpr])> {
    match call {
        ast::Function {
            name: _,
            filter: _,
            args: FunctionArguments::List(list),
            uses_odbc_syntax: false,
            parameters: FunctionArguments::None,
            within_group,
            null_treatment: None,
            over: None,
        } if within_group.is_empty() => match &list.clauses[..] {
            [] => Ok((list, &[][..])),
            [ast::FunctionArgumentClause::OrderBy(order)] => Ok((list, order.as_slice())),
            _ => refuse(at, UNSUPPORTED_CLAUSE, CALL_HINT),
        },
        _ => refuse(at, UNSUPPORTED_CLAUSE, CALL_HINT),
    }
}

pub(super) fn plain(argument: &FunctionArg, at: Location) -> Result<&ast::Expr> {
    match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Ok(expr),
        FunctionArg::Unnamed(_) => {
            refuse(at, "only COUNT(*) can have * as its argument", CALL_HINT)
        }
        _ => refuse(at, "named arguments are not supported", CALL_HINT),
    }
}

pub(super) fn wrong_arity(
    name: &str,
    arity: &RangeInclusive<usize>,
    found: usize,
    at: Location,
) -> SqlError {
    let expected = match (*arity.start(), *arity.end()) {
        (1, 1) => "1 argument".to_owned(),
        (least, most) if least == most => format!("{least} arguments"),
        (least, most) => format!("{least} to {most} arguments"),
    };
    let hint = match name {
        "MIN" | "MAX" => "to compare values of one row, use LEAST or GREATEST",
        _ => "see docs/reference/sql-functions.md, and SHOW FUNCTIONS for custom functions",
    };
    error(at, format!("{name} takes {expected}, but has {found}"), hint)
}
