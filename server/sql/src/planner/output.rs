//! The SELECT list: the names of its columns, and the references to them from other clauses.

use sprawl_core::streams::Expr;
use sprawl_core::streams::plan::Column;
use sqlparser::ast::{self, AccessExpr};

use super::inputs::unnest_columns;
use crate::COLUMNS_MAX;
use crate::bind::{Binder, Clause, Slot, function_name, metadata_column};
use crate::error::{Result, SqlError, error, quoted, refuse, suggest};
use crate::syntax::{Expression, Item, Located, Name, Select};

/// The bound SELECT list.
pub(super) struct Output {
    pub(super) columns: Vec<OutputColumn>,
}

/// One column, or without a name all fields of a payload.
pub(super) struct OutputColumn {
    pub(super) name: Option<String>,
    pub(super) expr: Located<Expr>,
}

impl Output {
    /// Binds the list, and gives the binder its aliases. After UNION ALL, the columns get `names`.
    pub(super) fn bind(
        binder: &mut Binder<'_>,
        select: &Select,
        names: Option<&[Option<String>]>,
        is_job: bool,
    ) -> Result<Self> {
        let mut output = Self { columns: Vec::new() };
        let mut aliases = Vec::new();
        for item in &select.items {
            match item {
                Item::AllFields(qualifier) => output.push_all(binder, select, qualifier)?,
                Item::Expression(expression, alias) => {
                    let value = binder.bind(expression, Clause::Select)?;
                    aliases
                        .extend(alias.as_ref().map(|alias| (alias.value.clone(), value.clone())));
                    let is_name = matches!(
                        expression.value,
                        ast::Expr::Identifier(_) | ast::Expr::CompoundIdentifier(_)
                    );
                    let name = match (names, alias, binder.column_name(&value)) {
                        (Some(names), ..) => {
                            let name = names.get(output.columns.len()).cloned().flatten();
                            name.ok_or_else(|| other_columns(select))?
                        }
                        (None, Some(alias), _) => alias.value.clone(),
                        (None, None, Some(name)) if is_name => name.to_owned(),
                        (None, None, _) => output.default_name(expression, is_job)?,
                    };
                    output.push(Some(name), Located { at: expression.at, value })?;
                }
            }
        }
        if names.is_some_and(|names| output.columns.iter().map(|column| &column.name).ne(names)) {
            return Err(other_columns(select));
        }
        binder.set_aliases(aliases);
        Ok(output)
    }

    pub(super) fn has_all_fields(&self) -> bool {
        self.columns.iter().any(|column| column.name.is_none())
    }

    /// Binds an item of GROUP BY or ORDER BY, in which a whole number is a position in the list.
    pub(super) fn bind_key(
        &self,
        binder: &mut Binder<'_>,
        item: &Expression,
        clause: Clause,
    ) -> Result<Expr> {
        let ast::Expr::Value(literal) = &item.value else { return binder.bind(item, clause) };
        let ast::Value::Number(digits, _) = &literal.value else {
            let hint = "write a column's name without quotes, or in double quotes";
            return refuse(item.at, "a constant cannot be a key for grouping or sorting", hint);
        };
        let named = self.columns.iter().take_while(|column| column.name.is_some());
        let Some((_, column)) =
            named.enumerate().find(|(index, _)| digits.parse() == Ok(index + 1))
        else {
            let message = format!("the SELECT list has no column at position {}", quoted(digits));
            return refuse(item.at, message, "positions count from 1, and end before a *");
        };
        binder.copy(&column.expr.value, item.at)
    }

    /// Binds an item of ORDER BY. A name by itself is first that of an output column.
    pub(super) fn sort_key(
        &self,
        binder: &mut Binder<'_>,
        item: &Expression,
    ) -> Result<Located<Expr>> {
        let value = if let ast::Expr::Identifier(name) = &item.value
            && let Some(expr) = self.named(&name.value).or_else(|| self.named_in_any_case(name))
        {
            binder.copy(expr, item.at)?
        } else {
            self.bind_key(binder, item, Clause::OrderBy)?
        };
        Ok(Located { at: item.at, value })
    }

    /// Binds the option `key`: names of output columns, separated by commas.
    pub(super) fn key(&self, binder: &mut Binder<'_>, names: &Name) -> Result<Vec<Located<Expr>>> {
        let at = names.at;
        let payloads = self.columns.iter().filter(|column| column.name.is_none());
        let sources: Vec<_> =
            payloads.filter_map(|all| binder.only_source(&all.expr.value)).collect();
        let bind = |name: &str| {
            let value = match (self.named(name), &sources[..]) {
                (Some(expr), _) => binder.copy(expr, at)?,
                (None, [source]) if !name.is_empty() && metadata_column(name).is_none() => {
                    binder.field(*source, name, at)?
                }
                (None, _) => {
                    let known = self.columns.iter().filter_map(|column| column.name.as_deref());
                    let hint = suggest(name, known, "add a column of this name to the SELECT list");
                    let message = format!("the key {} is not an output column", quoted(name));
                    return refuse(at, message, hint);
                }
            };
            Ok(Located { at, value })
        };
        names.value.split(',').map(str::trim).map(bind).collect()
    }

    fn named(&self, name: &str) -> Option<&Expr> {
        let column = self.columns.iter().find(|column| column.name.as_deref() == Some(name))?;
        Some(&column.expr.value)
    }

    fn named_in_any_case(&self, name: &ast::Ident) -> Option<&Expr> {
        let mut names = self.columns.iter().filter_map(|column| column.name.as_deref());
        self.named(
            names
                .find(|one| name.quote_style.is_none() && one.eq_ignore_ascii_case(&name.value))?,
        )
    }

    /// Adds the columns that `*` or `qualifier.*` stands for.
    fn push_all(
        &mut self,
        binder: &mut Binder<'_>,
        select: &Select,
        qualifier: &Located<Option<String>>,
    ) -> Result<()> {
        let at = qualifier.at;
        let qualifier = qualifier.value.as_deref();
        let unnest =
            select.unnest.as_ref().filter(|one| qualifier.is_none_or(|name| name == one.alias));
        if qualifier.is_none() || unnest.is_none() {
            for source in binder.sources_of(qualifier, at)? {
                let value = binder.refer(Slot::Input(source, Column::Payload));
                self.push(None, Located { at, value })?;
            }
        }
        for (name, value) in unnest.map(|one| unnest_columns(binder, one)).unwrap_or_default() {
            self.push(Some(name.to_owned()), Located { at, value })?;
        }
        Ok(())
    }

    fn push(&mut self, name: Option<String>, expr: Located<Expr>) -> Result<()> {
        if self.columns.len() == COLUMNS_MAX {
            let message = format!("the SELECT list has more than {COLUMNS_MAX} items");
            return refuse(expr.at, message, "use * to keep all fields");
        }
        let is_same = |known: &OutputColumn| {
            known.name == name && (name.is_some() || known.expr.value == expr.value)
        };
        if self.columns.iter().any(is_same) {
            let message =
                format!("the output has {} twice", quoted(name.as_deref().unwrap_or("*")));
            return refuse(expr.at, message, "remove one, or give it another name with AS");
        }
        self.columns.push(OutputColumn { name, expr });
        Ok(())
    }

    /// Names a column after its field or its function. A query falls back on the text.
    fn default_name(&self, expression: &Expression, is_job: bool) -> Result<String> {
        let name = match &expression.value {
            ast::Expr::Identifier(name) => Some(name.value.clone()),
            ast::Expr::CompoundIdentifier(names) => names.last().map(|name| name.value.clone()),
            ast::Expr::CompoundFieldAccess { access_chain, .. } => match access_chain.last() {
                Some(AccessExpr::Dot(ast::Expr::Identifier(name))) => Some(name.value.clone()),
                _ => None,
            },
            ast::Expr::Function(call) => Some(function_name(call).to_ascii_lowercase())
                .filter(|name| is_job || self.named(name).is_none()),
            _ => None,
        };
        match name {
            Some(name) => Ok(name),
            None if is_job => refuse(expression.at, "this column needs a name", "add AS name"),
            None => Ok(expression.value.to_string()),
        }
    }
}

fn other_columns(select: &Select) -> SqlError {
    let message = "each SELECT of UNION ALL must have the same number of columns";
    error(
        select.at,
        message,
        "list the columns in the order of the first, and * only where that has it",
    )
}
