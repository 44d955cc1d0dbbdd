//! The types of PostgreSQL that rows hold as text, but that order or print differently.

use sprawl_core::streams::expression::{Function, Operation, Operator};
use sprawl_core::streams::plan::Column;
use sprawl_core::streams::{DataType as T, Expr, Value};

use super::coercion::{CAST_HINT, is_quoted};
use super::literal::evaluate;
use super::{Binder, Slot};
use crate::error::{Result, error, refuse};

impl Binder<'_> {
    /// Returns an expression that sorts as PostgreSQL sorts this one.
    pub(crate) fn sortable(&self, expr: Expr) -> Result<Expr> {
        if let Some(labels) = self.enum_labels(&expr) {
            return Ok(Expr::Typed(Operation::EnumRank, vec![expr, labels]));
        }
        self.check_order(&expr)?;
        Ok(expr)
    }

    /// Replaces the values of an enum by their ranks. Returns its labels, or `None` if no value is
    /// of an enum.
    pub(super) fn rank_labels(&self, all: &mut [Expr]) -> Result<Option<Expr>> {
        let Some(labels) = all.iter().find_map(|one| self.enum_labels(one)) else {
            return Ok(None);
        };
        for one in all.iter_mut().filter(|one| **one != Expr::Literal(Value::Null)) {
            let rank = Expr::Typed(Operation::EnumRank, vec![one.clone(), labels.clone()]);
            if is_quoted(one) {
                let number = evaluate(&rank).map_err(|reason| error(self.at, reason, CAST_HINT))?;
                *one = Expr::Literal(number);
            } else if self.enum_labels(one).as_ref() == Some(&labels) {
                *one = rank;
            } else {
                return refuse(self.at, "an enum can be ordered only with its labels", CAST_HINT);
            }
        }
        Ok(Some(labels))
    }

    /// Adds the netmask that an `inet` has once it is converted to text. Rows omit that of a host.
    pub(super) fn with_netmask(&self, expr: Expr) -> Expr {
        if self.source_type(&expr).as_deref() != Some("inet") {
            return expr;
        }
        let call = |function, text: &str| {
            let operands = vec![expr.clone(), Expr::Literal(Value::Text(text.to_owned()))];
            Expr::Typed(Operation::Function(function), operands)
        };
        let branches = vec![
            call(Function::Like, "%/%"),
            call(Function::Append, ""),
            call(Function::Like, "%:%"),
            call(Function::Append, "/128"),
            call(Function::Append, "/32"),
        ];
        Expr::Operator(Operator::Case, branches)
    }

    /// Returns the type in PostgreSQL of a column that is `JSON`, or that is read as text.
    pub(super) fn source_type(&self, expr: &Expr) -> Option<String> {
        let Slot::Input(source, Column::Typed(field)) = self.slot(expr)? else { return None };
        if !matches!(field.data_type, T::Other | T::Json) {
            return None;
        }
        self.catalog.source_type(self.sources[*source].inherits.first()?, &field.name)
    }

    fn enum_labels(&self, expr: &Expr) -> Option<Expr> {
        if let Expr::Typed(Operation::EnumLabel, all) = expr {
            return all.last().cloned();
        }
        let labels = self.source_type(expr)?.strip_prefix("enum ")?.to_owned();
        Some(Expr::Literal(Value::Json(labels)))
    }
}

/// Reverses [`Binder::rank_labels`].
pub(super) fn label_of(rank: Expr, labels: Expr) -> Expr {
    Expr::Typed(Operation::EnumLabel, vec![rank, labels])
}
