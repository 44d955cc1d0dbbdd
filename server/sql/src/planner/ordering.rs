//! Binds ORDER BY and DISTINCT.

use sprawl_core::streams::expression::Operator;
use sprawl_core::streams::{Expr, Value};

use super::output::Output;
use super::select::Context;
use crate::bind::Binder;
use crate::error::{Result, refuse};
use crate::statement::Direction;
use crate::syntax::{Located, Select, SortKey};

/// The bound ORDER BY and DISTINCT clauses.
pub(super) struct Ordering {
    pub(super) keys: Vec<(Located<Expr>, Direction)>,
    /// The values that DISTINCT compares; empty without it.
    pub(super) distinct: Vec<Located<Expr>>,
    /// The keys that choose among the duplicates of DISTINCT ON.
    pub(super) ranking: Vec<(Located<Expr>, Direction)>,
}

impl Ordering {
    /// Binds one `SELECT` of a statement.
    pub(super) fn bind(
        binder: &mut Binder<'_>,
        output: &Output,
        select: &Select,
        context: Context<'_>,
    ) -> Result<Self> {
        let on = select.distinct.as_ref().map(|distinct| &distinct.value[..]);
        let distinct = match on {
            None => Vec::new(),
            Some([]) => output.columns.iter().map(|column| column.expr.clone()).collect(),
            Some(on) => on.iter().map(|one| output.sort_key(binder, one)).collect::<Result<_>>()?,
        };
        let mut ordering = Self { keys: Vec::new(), distinct, ranking: Vec::new() };
        let has = |all: &[Located<Expr>], key: &Expr| all.iter().any(|one| one.value == *key);
        let mut earlier = Vec::new();
        for sort in context.order_by {
            let key = output.sort_key(binder, &sort.by)?;
            if context.is_union {
                // Another branch may have plain text, or the labels of another enum.
                binder.check_order(&key.value)?;
            }
            let sorted = Located { at: key.at, value: binder.sortable(key.value.clone())? };
            let keys = with_null_order(sorted, sort);
            match on {
                None => {}
                Some(_) if has(&ordering.distinct, &key.value) => {}
                Some([]) if output.has_all_fields() => {}
                Some([]) => {
                    let message = "with DISTINCT, ORDER BY can use only the selected columns";
                    return refuse(key.at, message, "select it too, or write DISTINCT ON (…)");
                }
                Some(_) if ordering.distinct.iter().all(|one| has(&earlier, &one.value)) => {
                    ordering.ranking.extend(keys.clone());
                }
                Some(_) => {
                    let message = "ORDER BY must start with the expressions of DISTINCT ON";
                    return refuse(key.at, message, "write DISTINCT ON (a) … ORDER BY a, b DESC");
                }
            }
            ordering.keys.extend(keys);
            earlier.push(key);
        }
        Ok(ordering)
    }
}

/// Returns a key, after `key IS NULL` if NULL must go to the other end than by default.
fn with_null_order(key: Located<Expr>, sort: &SortKey) -> Vec<(Located<Expr>, Direction)> {
    let is_first_by_default = sort.direction == Direction::Descending;
    let moved =
        sort.nulls_first.filter(|is_first| *is_first != is_first_by_default).map(|is_first| {
            let value =
                Expr::Operator(Operator::Is, vec![key.value.clone(), Expr::Literal(Value::Null)]);
            let direction = if is_first { Direction::Descending } else { Direction::Ascending };
            (Located { at: key.at, value }, direction)
        });
    moved.into_iter().chain([(key, sort.direction)]).collect()
}
