//! Reads a quoted constant as JSON where it meets a JSON value, as PostgreSQL does.

use sprawl_core::streams::expression::{Function, Operation, Operator};
use sprawl_core::streams::{DataType as T, Expr, Value};

use super::Binder;
use super::coercion::{cast, is_quoted};
use super::literal::evaluate;

impl Binder<'_> {
    /// Converts the constants among the alternative results of an operation on JSON.
    pub(super) fn read_json_constants(&self, all: &mut [&mut Expr]) {
        let Some(json) = all.iter().find(|one| self.is_json(one)) else { return };
        let json = Expr::clone(json);
        for one in all {
            if let Some(converted) = self.json_constant(one, &json) {
                **one = converted;
            }
        }
    }

    /// Returns whether PostgreSQL would merge the operands of `||`, and not join their texts.
    pub(super) fn merges_json(&self, left: &Expr, right: &Expr) -> bool {
        [(left, right), (right, left)].into_iter().any(|(one, other)| {
            let are_both_json = self.type_of(one) == T::Json && self.is_json(other);
            are_both_json || (self.is_json(one) && self.json_constant(other, one).is_some())
        })
    }

    /// Converts a quoted constant that meets `json`. A member is often a string, so beside a member
    /// only an object or an array counts.
    fn json_constant(&self, constant: &Expr, json: &Expr) -> Option<Expr> {
        if !is_quoted(constant) {
            return None;
        }
        let converted = cast(constant.clone(), T::Json);
        let is_container = matches!(evaluate(&converted).ok()?, Value::Json(_));
        (is_container || self.type_of(json) == T::Json).then_some(converted)
    }

    /// Returns whether an expression has the type JSON, or is a member of one that has.
    fn is_json(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Typed(Operation::Function(Function::Member), all) => self.is_json(&all[0]),
            Expr::Operator(Operator::Coalesce, all) => all.iter().all(|one| self.is_json(one)),
            _ => self.type_of(expr) == T::Json,
        }
    }
}
