//! Places the binder's slots in the rows of a plan, and rewrites expressions to match.

use sprawl_core::streams::Expr;
use sprawl_core::streams::expression::{Function, Operation};
use sprawl_core::streams::plan::{Aggregate, Column};
use sqlparser::tokenizer::Location;

use crate::bind::{Binder, Slot};
use crate::error::{Result, quoted, refuse};
use crate::explain::column_name;

/// The position of each slot.
pub(super) struct Layout<'a> {
    slots: &'a [Slot],
    /// For each slot, its index among the columns of its source, or among the aggregates.
    ranks: Vec<u32>,
    /// The number of columns of the first source.
    left_width: u32,
}

impl<'a> Layout<'a> {
    pub(super) fn new(binder: &'a Binder<'_>) -> Self {
        let mut widths = [0; 2];
        let mut aggregates = 0;
        let rank = |slot: &Slot| {
            let count = match slot {
                Slot::Input(source, _) => &mut widths[*source],
                Slot::Aggregate(_) => &mut aggregates,
                Slot::WindowStart | Slot::WindowEnd => return 0,
            };
            *count += 1;
            *count - 1
        };
        let ranks = binder.slots().iter().map(rank).collect();
        Self { slots: binder.slots(), ranks, left_width: widths[0] }
    }

    /// The columns of a source.
    pub(super) fn columns(&self, source: usize) -> Vec<Column> {
        let column = |slot: &Slot| match slot {
            Slot::Input(owner, column) if *owner == source => Some(column.clone()),
            _ => None,
        };
        self.slots.iter().filter_map(column).collect()
    }

    /// The aggregates, with their arguments over the input row.
    pub(super) fn aggregates(&self) -> Vec<Aggregate> {
        let aggregate = |slot: &Slot| {
            let Slot::Aggregate(mut aggregate) = slot.clone() else { return None };
            self.over_input(&mut aggregate.argument);
            Some(aggregate)
        };
        self.slots.iter().filter_map(aggregate).collect()
    }

    /// Rewrites an expression of one source's columns for that source's own row.
    pub(super) fn over_source(&self, expr: &mut Expr) {
        self.renumber(expr, 0);
    }

    /// Rewrites an expression of columns for the input row.
    pub(super) fn over_input(&self, expr: &mut Expr) {
        self.renumber(expr, self.left_width);
    }

    /// Rewrites an expression for the group row. Fails if it uses a column outside the keys and the
    /// aggregates.
    pub(super) fn over_group(&self, expr: &mut Expr, keys: &[Expr], at: Location) -> Result<()> {
        if let Some(index) = keys.iter().position(|key| key == expr) {
            *expr = Expr::Column(index as u32);
            return Ok(());
        }
        // A group has only the value of a member that it is keyed by.
        if let Expr::Typed(Operation::JsonText, path) = expr {
            let member = Expr::Typed(Operation::Function(Function::Member), path.clone());
            if keys.contains(&member) {
                *path = vec![member];
            }
        }
        let Expr::Column(index) = expr else {
            return expr.operands_mut().iter_mut().try_for_each(|e| self.over_group(e, keys, at));
        };
        let after_keys = match &self.slots[*index as usize] {
            Slot::WindowStart => 0,
            Slot::WindowEnd => 1,
            Slot::Aggregate(_) => 2 + self.ranks[*index as usize],
            Slot::Input(_, Column::Payload) => {
                let hint = "list the keys of GROUP BY and the aggregates";
                return refuse(at, "* cannot be used with GROUP BY or aggregates", hint);
            }
            Slot::Input(_, column) => {
                let name = quoted(column_name(column));
                let message = format!("column {name} must be in GROUP BY or in an aggregate");
                let hint = "group by it, or take MIN or MAX of it; window_start and window_end \
                            need a window in GROUP BY";
                return refuse(at, message, hint);
            }
        };
        *index = keys.len() as u32 + after_keys;
        Ok(())
    }

    fn renumber(&self, expr: &mut Expr, right_offset: u32) {
        if let Expr::Column(index) = expr {
            let is_right = matches!(self.slots[*index as usize], Slot::Input(1, _));
            *index = self.ranks[*index as usize] + if is_right { right_offset } else { 0 };
        }
        expr.operands_mut().iter_mut().for_each(|operand| self.renumber(operand, right_offset));
    }
}
