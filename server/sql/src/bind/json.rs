//! Keeps JSON apart from the SQL values that rows hold it as, where PostgreSQL tells them apart.
//!
//! A JSON string is held as text, and `null` as NULL. [`Operation::JsonText`] reads the original.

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
            let is_typed = self.type_of(one) == T::Json || self.json_members.contains(one);
            let are_both_json = is_typed && self.is_json(other);
            are_both_json || (self.is_json(one) && self.json_constant(other, one).is_some())
        })
    }

    /// Remembers the result of `->`, if it reads a column of a PostgreSQL table.
    pub(super) fn record_member(&mut self, member: &Expr) {
        if let Expr::Typed(Operation::Function(Function::Member), all) = member
            && self.source_type(&all[0]).is_some()
        {
            self.json_members.push(member.clone());
        }
    }

    /// Returns the JSON of a column of a PostgreSQL table, or of its member, as text.
    pub(super) fn json_text(&self, expr: &Expr) -> Option<Expr> {
        if self.json_members.contains(expr) {
            return Some(Expr::Typed(Operation::JsonText, expr.operands().to_vec()));
        }
        let is_column = self.source_type(expr).is_some() && self.type_of(expr) == T::Json;
        is_column.then(|| Expr::Typed(Operation::JsonText, vec![expr.clone()]))
    }

    /// Makes an equality of JSON and constants tell `5` from `"5"`, and `null` from NULL.
    pub(super) fn compare_json_texts(&self, all: &mut Vec<Expr>) {
        if all.iter().all(|one| self.json_text(one).is_none()) {
            return;
        }
        // The texts of two equal objects may differ.
        let constants = all.iter().filter(|one| constant_text(one).is_some()).count();
        if constants + 1 == all.len() {
            let text = |one| self.json_text(one).or_else(|| constant_text(one));
            *all = all.iter().filter_map(text).collect();
        } else if all.iter().filter(|one| constant_json(one).is_some()).count() + 1 == all.len() {
            // Arrays are equal as `jsonb`, whatever the types of their elements.
            let text = |one| self.json_text(one).or_else(|| constant_json(one));
            *all = all.iter().filter_map(text).map(array_of_text).collect();
        }
    }

    /// Makes `COALESCE` of members skip only those that are missing.
    pub(super) fn keep_json_nulls(&self, call: Expr) -> Expr {
        let Expr::Operator(Operator::Coalesce, all) = &call else { return call };
        let Some((last, members @ [_, ..])) = all.split_last() else { return call };
        let mut branches = Vec::new();
        for member in members {
            let Some(text) = self.json_text(member) else { return call };
            let is_missing = Expr::Operator(Operator::Is, vec![text, Expr::Literal(Value::Null)]);
            branches.extend([Expr::Operator(Operator::Not, vec![is_missing]), member.clone()]);
        }
        branches.push(last.clone());
        Expr::Operator(Operator::Case, branches)
    }

    /// Converts a quoted constant that meets `json`. A member is often a string, so beside one
    /// that is not from PostgreSQL, only an object or an array counts.
    fn json_constant(&self, constant: &Expr, json: &Expr) -> Option<Expr> {
        if !is_quoted(constant) {
            return None;
        }
        let converted = cast(constant.clone(), T::Json);
        let is_container = matches!(evaluate(&converted).ok()?, Value::Json(_));
        let is_typed = self.type_of(json) == T::Json || self.json_members.contains(json);
        (is_container || is_typed).then_some(converted)
    }

    /// Returns whether an expression has the type JSON, or is a member of one that has.
    fn is_json(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Typed(Operation::Function(Function::Member), all) => self.is_json(&all[0]),
            Expr::Operator(Operator::Coalesce, all) => all.iter().all(|one| self.is_json(one)),
            Expr::Operator(Operator::Case, all) if self.json_members.contains(&all[1]) => true,
            _ => self.type_of(expr) == T::Json,
        }
    }
}

/// Returns NULL as it is, and the normal JSON text of a constant that spells `null` or a string.
fn constant_text(expr: &Expr) -> Option<Expr> {
    match expr {
        Expr::Literal(Value::Null) => Some(expr.clone()),
        Expr::Typed(Operation::Cast(T::Json), all) => constant_text(&all[0]),
        Expr::Literal(Value::Text(_)) => {
            let value = evaluate(&cast(expr.clone(), T::Json)).ok()?;
            if !matches!(value, Value::Null | Value::Text(_)) {
                return None;
            }
            Some(Expr::Literal(Value::Text(value.to_json())))
        }
        _ => None,
    }
}

/// Returns NULL as it is, and the text of a constant that spells any JSON.
fn constant_json(expr: &Expr) -> Option<Expr> {
    match expr {
        Expr::Literal(Value::Null) => Some(expr.clone()),
        Expr::Typed(Operation::Cast(T::Json), all) => constant_json(&all[0]),
        Expr::Literal(Value::Text(_)) => {
            evaluate(&cast(expr.clone(), T::Json)).ok().map(|_| expr.clone())
        }
        _ => None,
    }
}

/// Returns the JSON array whose only element has this text, or NULL without a text.
fn array_of_text(text: Expr) -> Expr {
    let [open, close] = ["[", "]"].map(|bracket| Expr::Literal(Value::Text(bracket.to_owned())));
    let append = |all| Expr::Typed(Operation::Function(Function::Append), all);
    cast(append(vec![append(vec![open, text]), close]), T::Json)
}
