//! Parses a statement. `sqlparser` reads the tokens and the expressions. The clauses are read here,
//! so that every clause is either understood or refused.

mod dialect;
mod from;
mod reader;
mod select;
mod statement;

use sqlparser::ast;
use sqlparser::tokenizer::Location;

pub(crate) use self::reader::too_deep;
pub(crate) use self::statement::parse;
use crate::statement::{Direction, JobKind, Statement};

/// A statement whose names are not resolved.
pub(crate) enum Syntax {
    Create(Box<Create>),
    Select(Box<Select>),
    Explain(Box<Syntax>),
    /// A statement that needs no plan.
    Command(Statement),
}

/// A part of a statement, with the position at which it starts.
#[derive(Clone)]
pub(crate) struct Located<T> {
    pub(crate) at: Location,
    pub(crate) value: T,
}

pub(crate) type Name = Located<String>;
pub(crate) type Expression = Located<ast::Expr>;

/// `CREATE STREAM` or `CREATE TABLE`.
pub(crate) struct Create {
    pub(crate) kind: JobKind,
    pub(crate) or_replace: bool,
    pub(crate) if_not_exists: bool,
    pub(crate) name: Name,
    pub(crate) options: Vec<Setting>,
    pub(crate) select: Select,
}

/// An entry of a WITH clause. Its name is in lower case.
pub(crate) struct Setting {
    pub(crate) name: Name,
    pub(crate) value: Located<String>,
}

/// A `SELECT`.
pub(crate) struct Select {
    pub(crate) at: Location,
    /// `DISTINCT`, with the expressions after its `ON`.
    pub(crate) distinct: Option<Located<Vec<Expression>>>,
    pub(crate) items: Vec<Item>,
    pub(crate) from: Relation,
    pub(crate) join: Option<JoinClause>,
    pub(crate) unnest: Option<Unnest>,
    pub(crate) filter: Option<Expression>,
    pub(crate) group_by: Vec<Expression>,
    pub(crate) having: Option<Expression>,
    /// The `SELECT`s after `UNION ALL`. They have neither this nor the following clauses.
    pub(crate) union: Vec<Select>,
    pub(crate) order_by: Vec<SortKey>,
    pub(crate) limit: Option<Located<u64>>,
    /// The options of `EMIT CHANGES`, if it is there.
    pub(crate) emit: Option<Vec<Setting>>,
}

/// An item of the SELECT list.
pub(crate) enum Item {
    /// `*`, possibly after the name of a source.
    AllFields(Located<Option<String>>),
    /// An expression, possibly with an alias.
    Expression(Box<Expression>, Option<Name>),
}

/// A topic or a job after FROM or JOIN.
pub(crate) struct Relation {
    pub(crate) name: Name,
    /// Whether the name is in `HISTORY(…)`, which reads each message as a new row.
    pub(crate) is_history: bool,
    pub(crate) alias: Option<Name>,
    /// The declared columns.
    pub(crate) columns: Vec<(ast::Ident, ast::DataType)>,
}

/// `UNNEST(array) [WITH ORDINALITY] AS alias(element, ordinal)`.
pub(crate) struct Unnest {
    pub(crate) array: Expression,
    pub(crate) is_left: bool,
    pub(crate) alias: String,
    pub(crate) element: String,
    pub(crate) ordinal: Option<String>,
}

/// An item of ORDER BY.
pub(crate) struct SortKey {
    pub(crate) by: Expression,
    pub(crate) direction: Direction,
    /// Present with `NULLS FIRST` or `NULLS LAST`.
    pub(crate) nulls_first: Option<bool>,
}

/// `[LEFT] JOIN … ON …`.
pub(crate) struct JoinClause {
    pub(crate) is_left: bool,
    pub(crate) relation: Relation,
    pub(crate) on: Expression,
}

impl Relation {
    /// The name that qualifies the relation's columns.
    pub(crate) fn qualifier(&self) -> &Name {
        self.alias.as_ref().unwrap_or(&self.name)
    }
}
