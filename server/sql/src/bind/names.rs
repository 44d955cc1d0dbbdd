//! Resolves the names in expressions: fields, metadata columns, window bounds and aliases.

use sprawl_core::streams::expression::{Function, Operation, Operator};
use sprawl_core::streams::plan::Column;
use sprawl_core::streams::{Expr, Value};
use sprawl_core::wire;
use sqlparser::ast::{self, AccessExpr, Ident, Subscript};
use sqlparser::tokenizer::Location;

use super::{Binder, Clause, Slot};
use crate::error::{Result, quoted, refuse, shortened};
use crate::syntax::too_deep;
use crate::{DEPTH_MAX, PLAN_BYTES_MAX, plan_too_large};

const METADATA: [(&str, Column); 4] = [
    ("_key", Column::DecodedKey),
    ("_timestamp", Column::Timestamp),
    ("_partition", Column::Partition),
    ("_offset", Column::Offset),
];

impl Binder<'_> {
    /// Makes the aliases of the SELECT list visible to the other clauses. An alias does not hide a
    /// field that the list reads.
    pub(crate) fn set_aliases(&mut self, mut aliases: Vec<(String, Expr)>) {
        let is_field = |name: &str| {
            let reads =
                |slot: &Slot| matches!(slot, Slot::Input(0, one) if one.field_name() == Some(name));
            self.slots.iter().any(reads)
        };
        aliases.retain(|(name, _)| self.qualifiers.len() > 1 || !is_field(name));
        self.aliases = aliases;
    }

    /// Makes `name` and `qualifier.name` stand for a value, before any field.
    pub(crate) fn define(&mut self, qualifier: &str, name: &str, value: Expr) {
        self.defined.push((qualifier.to_owned(), name.to_owned(), value));
    }

    /// Copies an expression of the SELECT list into another clause.
    pub(crate) fn copy(&mut self, expr: &Expr, at: Location) -> Result<Expr> {
        self.copied_bytes += wire::length(expr);
        if self.copied_bytes > PLAN_BYTES_MAX {
            return Err(plan_too_large(at));
        }
        Ok(if let Expr::Typed(Operation::Shortest, number) = expr { &number[0] } else { expr }
            .clone())
    }

    /// The sources that `*` or `qualifier.*` stands for.
    pub(crate) fn sources_of(&self, qualifier: Option<&str>, at: Location) -> Result<Vec<usize>> {
        let is_meant =
            |source: &usize| qualifier.is_none_or(|name| name == self.qualifiers[*source]);
        let sources: Vec<_> = (0..self.qualifiers.len()).filter(is_meant).collect();
        if sources.is_empty() {
            let message = format!("{} is not a source", quoted(qualifier.unwrap_or_default()));
            let hint = format!("write {}.*; list nested fields one by one", self.qualifiers[0]);
            return refuse(at, message, hint);
        }
        Ok(sources)
    }

    /// Binds `a.b[0].c`.
    pub(super) fn access(&mut self, root: &ast::Expr, chain: &[AccessExpr]) -> Result<Expr> {
        let (value, rest) = if let ast::Expr::Identifier(first) = root {
            let names: Vec<_> = [first].into_iter().chain(chain.iter().map_while(field)).collect();
            (self.path(&names)?, &chain[names.len() - 1..])
        } else {
            (self.expression(root)?, chain)
        };
        let steps = rest.iter().map(|step| match (field(step), step) {
            (Some(name), _) => Ok(text(name)),
            (_, AccessExpr::Subscript(Subscript::Index { index })) => self.expression(index),
            _ => refuse(self.at, "this access is not supported", "write a.b, a[0] or a['b']"),
        });
        Ok(member(value, steps.collect::<Result<_>>()?))
    }

    /// Binds names that are separated by dots. There is at least one.
    pub(super) fn path(&mut self, names: &[&Ident]) -> Result<Expr> {
        for (qualifier, name, value) in &self.defined {
            let rest = match names {
                [first, second, rest @ ..] if spells(first, qualifier) && spells(second, name) => {
                    rest
                }
                [first, rest @ ..] if spells(first, name) => rest,
                _ => continue,
            };
            return Ok(member(value.clone(), rest.iter().copied().map(text).collect()));
        }
        let folded =
            self.qualifiers.iter().position(|one| names.len() > 1 && spells(names[0], one));
        let folded = folded.filter(|source| self.known_field(*source, names[0]).is_none());
        if let Some(source) = folded
            && self.sources[source].is_open
            && self.qualifiers.len() == 1
            && self.qualifiers[0] != names[0].value
        {
            // In the untyped topic `order`, only the row tells what `Order.id` means.
            let mut reading = |names: &[&Ident]| {
                let value = self.column(source, names[0])?;
                self.typed(member(value, names[1..].iter().copied().map(text).collect()))
            };
            return Ok(Expr::Operator(
                Operator::Coalesce,
                vec![reading(names)?, reading(&names[1..])?],
            ));
        }
        let qualified = self.qualifiers.iter().enumerate().filter_map(|(source, qualifier)| {
            qualifier_length(qualifier, names).map(|length| (length, source))
        });
        let (value, rest) = match qualified.max().or(folded.map(|source| (1, source))) {
            Some((length, source)) => (self.column(source, names[length])?, &names[length + 1..]),
            None => (self.unqualified(names[0])?, &names[1..]),
        };
        Ok(member(value, rest.iter().copied().map(text).collect()))
    }

    fn unqualified(&mut self, name: &Ident) -> Result<Expr> {
        let sees_groups = matches!(self.clause, Clause::Select | Clause::Having | Clause::OrderBy);
        if let Some(bound) = window_bound(name)
            && self.has_window
            && sees_groups
        {
            return Ok(self.refer(bound));
        }
        let alias = self.aliases.iter().find(|(alias, _)| *alias == name.value);
        let folded = self.aliases.iter().find(|(alias, _)| spells(name, alias));
        // As in PostgreSQL, a column of the input comes before an alias.
        let has = [0, 1].map(|source| self.known_field(source, name).is_some());
        let is_read = |slot: &Slot| match slot {
            Slot::Input(_, column) => column.field_name() == Some(name.value.as_str()),
            _ => false,
        };
        let may_fold =
            !matches!(self.clause, Clause::On | Clause::Where) && !self.slots.iter().any(is_read);
        let folded = if may_fold { folded } else { None };
        let alias = if has == [false; 2] { alias.or(folded) } else { None };
        if let Some((_, expr)) = alias
            && self.clause != Clause::Aggregate
        {
            if matches!(self.clause, Clause::On | Clause::Where) {
                let message = format!("WHERE and ON cannot use the alias {}", quoted(&name.value));
                let hint = format!(
                    "repeat its expression, use HAVING for an aggregate, or write {} for the field",
                    self.qualify(name)
                );
                return refuse(self.at, message, hint);
            }
            if self.depth - 1 + depth(expr) > DEPTH_MAX {
                return Err(too_deep(self.at));
            }
            return self.copy(&expr.clone(), self.at);
        }
        if let [left, right] = self.qualifiers[..] {
            let is_only =
                |own: &usize| has[*own] && !has[1 - own] && !self.sources[1 - own].is_open;
            if let Some(source) = (0..2).find(is_only) {
                return self.column(source, name);
            }
            let message =
                format!("in a join, {} needs the name of its source", quoted(&name.value));
            let hint = format!("start it with {left} or {right}, as in {}", self.qualify(name));
            return refuse(self.at, message, hint);
        }
        self.column(0, name)
    }

    fn column(&mut self, source: usize, name: &Ident) -> Result<Expr> {
        let metadata = if name.quote_style.is_none() { metadata_column(&name.value) } else { None };
        if metadata.is_some() && source == 0 && self.scans_table {
            let message = format!("the rows of a table have no {}", name.value);
            let hint = "select it under another name in CREATE TABLE, or add EMIT CHANGES";
            return refuse(self.at, message, hint);
        }
        match metadata {
            Some(column) => Ok(self.refer(Slot::Input(source, column))),
            None => self.named_field(source, name),
        }
    }

    fn qualify(&self, name: &Ident) -> String {
        format!("{}.{}", self.qualifiers[0], shortened(&name.value, 100))
    }
}

/// The slot of `window_start` or `window_end`.
pub(crate) fn window_bound(name: &Ident) -> Option<Slot> {
    let bounds = [("window_start", Slot::WindowStart), ("window_end", Slot::WindowEnd)];
    bounds.into_iter().find(|(word, _)| name.value.eq_ignore_ascii_case(word)).map(|(_, slot)| slot)
}

/// The metadata column of this name, in any case.
pub(crate) fn metadata_column(name: &str) -> Option<Column> {
    METADATA.into_iter().find(|(word, _)| name.eq_ignore_ascii_case(word)).map(|(_, column)| column)
}

/// Whether an identifier means a name that the statement has introduced.
fn spells(written: &Ident, name: &str) -> bool {
    let folds = written.quote_style.is_none();
    written.value == name || folds && written.value.eq_ignore_ascii_case(name)
}

/// The number of names that spell the qualifier, if a column follows them.
fn qualifier_length(mut qualifier: &str, names: &[&Ident]) -> Option<usize> {
    for (index, name) in names[..names.len() - 1].iter().enumerate() {
        match qualifier.strip_prefix(&name.value)? {
            "" => return Some(index + 1),
            rest => qualifier = rest.strip_prefix('.')?,
        }
    }
    None
}

fn field(step: &AccessExpr) -> Option<&Ident> {
    if let AccessExpr::Dot(ast::Expr::Identifier(name)) = step { Some(name) } else { None }
}

fn text(name: &Ident) -> Expr {
    Expr::Literal(Value::Text(name.value.clone()))
}

/// Follows a path into a value. Consecutive paths merge, so that all spellings of one are equal.
pub(super) fn member(value: Expr, path: Vec<Expr>) -> Expr {
    let mut arguments = match value {
        value if path.is_empty() => return value,
        Expr::Function(Function::Member, arguments)
        | Expr::Typed(Operation::Function(Function::Member), arguments) => arguments,
        value => vec![value],
    };
    arguments.extend(path);
    Expr::Function(Function::Member, arguments)
}

fn depth(expr: &Expr) -> usize {
    1 + expr.operands().iter().map(depth).max().unwrap_or(0)
}
