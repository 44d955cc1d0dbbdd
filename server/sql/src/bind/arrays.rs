//! Binds `ARRAY[…]`, `ANY`, `ALL` and `@>`.

use sprawl_core::streams::expression::{Comparison, Function, Operation};
use sprawl_core::streams::{DataType as T, Expr};
use sqlparser::ast::{BinaryOperator, Expr as Ast};

use super::Binder;
use super::coercion::{CAST_HINT, is_quoted, scalar};
use super::expression::comparison;
use super::literal::evaluate;
use super::typed_call::is_array;
use crate::error::{Result, error, refuse};

impl Binder<'_> {
    pub(super) fn array(&mut self, elements: &[Ast]) -> Result<Expr> {
        let mut all: Vec<_> =
            self.all(elements)?.into_iter().map(|one| self.operand(one)).collect();
        self.unify(&mut all.iter_mut().collect::<Vec<_>>());
        let element = self.common_type(&all).unwrap_or(T::Any);
        Ok(array_of(element, Expr::Function(Function::JsonArray, all)))
    }

    /// Binds a comparison with `ANY(array)` or `ALL(array)`.
    pub(super) fn quantified(
        &mut self,
        quantifier: fn(Comparison) -> Operation,
        left: &Ast,
        operator: &BinaryOperator,
        array: &Ast,
    ) -> Result<Expr> {
        let Some(comparison) = comparison(operator) else {
            return refuse(self.at, "ANY and ALL need a comparison", "write a = ANY(array)");
        };
        let mut left = self.expression(left)?;
        if !matches!(comparison, Comparison::Equal | Comparison::NotEqual) {
            self.check_order(&left)?;
        }
        let array = self.expression(array)?;
        if self.type_of(&array) == T::NumberArray {
            left = scalar(left);
        }
        let array = self.container(array, T::TextArray)?;
        Ok(Expr::Typed(quantifier(comparison), vec![self.operand(left), array]))
    }

    /// Binds `whole @> part`.
    pub(super) fn containment(&mut self, whole: &Ast, part: &Ast) -> Result<Expr> {
        let all = self.all([whole, part])?;
        let array = all.iter().map(|one| self.type_of(one)).find(|own| is_array(*own));
        let all = all.into_iter().map(|one| self.container(one, array.unwrap_or(T::Json)));
        Ok(Expr::Typed(Operation::Contains, all.collect::<Result<_>>()?))
    }

    /// Converts an SQL array or a JSON value to JSON. A quoted constant has the type `of_constant`.
    pub(super) fn container(&self, value: Expr, of_constant: T) -> Result<Expr> {
        let own = self.type_of(&value);
        if is_array(own) || matches!(own, T::Any | T::Json) {
            return Ok(self.to_array(value));
        }
        if !is_quoted(&value) {
            return refuse(self.at, format!("expected an array or JSON, found {own}"), CAST_HINT);
        }
        let conversion = if is_array(of_constant) { Operation::ToArray } else { Operation::Cast };
        let converted = evaluate(&Expr::Typed(conversion(of_constant), vec![value]));
        converted.map(Expr::Literal).map_err(|reason| error(self.at, reason, CAST_HINT))
    }
}

/// Makes an SQL array, whose indexes start at 1, of a JSON array with elements of this type.
pub(super) fn array_of(element: T, json: Expr) -> Expr {
    let own = match element {
        T::Text | T::Uuid => T::TextArray,
        _ if element.is_number() => T::NumberArray,
        _ => T::Json,
    };
    Expr::Typed(Operation::ToArray(own), vec![json])
}
