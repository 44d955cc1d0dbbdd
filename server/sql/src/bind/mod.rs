//! Turns parsed expressions into the expressions of a plan.
//!
//! The rows of a plan are known only once all expressions are read: until then, `Expr::Column`
//! holds the index of a [`Slot`]. Each operation is first bound as it is written, and then typed by
//! `coercion`.

mod aggregates;
mod arrays;
mod builtins;
mod call;
mod coercion;
mod columns;
mod counts;
mod expression;
mod inference;
mod json;
mod literal;
mod names;
mod source_types;
mod times;
mod typed_call;

use sprawl_core::streams::plan::{Aggregate, Column};
use sprawl_core::streams::{Expr, RowType};
use sqlparser::ast;
use sqlparser::tokenizer::Location;

pub(crate) use self::aggregates::is_list;
pub use self::builtins::is_builtin_function;
pub(crate) use self::call::{function_name, plain_arguments};
pub(crate) use self::literal::constant;
pub(crate) use self::names::{metadata_column, window_bound};
pub(crate) use self::times::without_time_cast;
use crate::catalog::Catalog;
use crate::error::{Result, START};
use crate::syntax::Expression;

/// A value that expressions refer to.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Slot {
    /// A column of a source: 0 for the one after FROM, and 1 for the joined one.
    Input(usize, Column),
    WindowStart,
    WindowEnd,
    Aggregate(Aggregate),
}

/// The place of an expression, which decides the names that it can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clause {
    Select,
    On,
    Where,
    GroupBy,
    Having,
    OrderBy,
    /// The argument or the filter of an aggregate function.
    Aggregate,
}

/// The names in scope, and the slots that the expressions so far refer to.
pub(crate) struct Binder<'a> {
    catalog: &'a dyn Catalog,
    /// The name that qualifies each source's columns.
    qualifiers: Vec<&'a str>,
    /// The columns of the first source and of the joined one.
    sources: [RowType; 2],
    /// The names that `UNNEST` adds, each with its qualifier.
    defined: Vec<(String, String, Expr)>,
    /// The array of `UNNEST`, once it is bound.
    unnested: Option<Expr>,
    has_window: bool,
    /// Whether the first source is a table's rows, which are not messages.
    scans_table: bool,
    slots: Vec<Slot>,
    aliases: Vec<(String, Expr)>,
    /// The members that `->` takes from the JSON of a PostgreSQL table. They stay JSON.
    json_members: Vec<Expr>,
    /// The encoded size of the expressions that were copied for aliases and positions.
    copied_bytes: usize,
    clause: Clause,
    /// The position of the innermost expression that has one.
    at: Location,
    depth: usize,
}

impl<'a> Binder<'a> {
    pub(crate) fn new(
        catalog: &'a dyn Catalog,
        qualifiers: Vec<&'a str>,
        has_window: bool,
        scans_table: bool,
    ) -> Self {
        Self {
            catalog,
            qualifiers,
            sources: [(); 2].map(|()| RowType::new(Vec::new(), true)),
            defined: Vec::new(),
            unnested: None,
            has_window,
            scans_table,
            slots: Vec::new(),
            aliases: Vec::new(),
            json_members: Vec::new(),
            copied_bytes: 0,
            clause: Clause::Select,
            at: START,
            depth: 0,
        }
    }

    /// Binds a whole expression of a clause.
    pub(crate) fn bind(&mut self, expression: &Expression, clause: Clause) -> Result<Expr> {
        self.bind_part(&expression.value, expression.at, clause)
    }

    /// Binds an expression inside the one that starts at `at`.
    pub(crate) fn bind_part(
        &mut self,
        expr: &ast::Expr,
        at: Location,
        clause: Clause,
    ) -> Result<Expr> {
        self.at = at;
        self.clause = clause;
        let mut bound = self.expression(expr)?;
        times::drop_offsets(&mut bound);
        Ok(match clause {
            Clause::Where | Clause::Having => coercion::scalar(bound),
            Clause::Select => times::for_output(bound),
            _ => bound,
        })
    }

    /// Returns a reference to a slot, which is added if it is new.
    pub(crate) fn refer(&mut self, slot: Slot) -> Expr {
        if let Slot::Input(source, Column::Payload) = slot {
            let fields = self.sources[source].fields.clone();
            for field in fields.into_iter().filter(|field| field.completes_payload) {
                self.refer(Slot::Input(source, Column::Typed(field)));
            }
        }
        let index = self.slots.iter().position(|known| *known == slot).unwrap_or_else(|| {
            self.slots.push(slot);
            self.slots.len() - 1
        });
        Expr::Column(index as u32)
    }

    /// Records the array whose elements `UNNEST` yields.
    pub(crate) fn set_unnested(&mut self, array: Option<Expr>) {
        self.unnested = array;
    }

    pub(crate) fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// The slot that an expression consists of.
    pub(crate) fn slot(&self, expr: &Expr) -> Option<&Slot> {
        if let Expr::Column(index) = expr { self.slots.get(*index as usize) } else { None }
    }

    /// The slots that an expression refers to.
    pub(crate) fn slots_in(&self, expr: &Expr) -> impl Iterator<Item = &Slot> {
        expr.nodes().filter_map(|node| self.slot(node))
    }

    /// The source of an expression's columns, if it has columns of exactly one.
    pub(crate) fn only_source(&self, expr: &Expr) -> Option<usize> {
        let mut sources = self
            .slots_in(expr)
            .map(|slot| if let Slot::Input(source, _) = slot { Some(*source) } else { None });
        let first = sources.next().flatten()?;
        sources.all(|source| source == Some(first)).then_some(first)
    }
}
