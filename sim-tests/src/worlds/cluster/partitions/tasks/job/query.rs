//! A generated query, and its SQL.

use serde::{Deserialize, Serialize};

use super::aggregate::Aggregate;
use super::expression::Expr;
use super::input::Side;

/// The output columns are `c0`, `c1` and so on: the keys, the bounds of a window, the values or
/// aggregates, and the trap.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) struct Query {
    pub(super) is_table: bool,
    /// Whether a message of the left side replaces the row of its key.
    pub(super) left_changes: bool,
    /// Whether the statement declares the types of its columns.
    pub(super) is_typed: bool,
    pub(super) source: Source,
    pub(super) filter: Option<Expr>,
    pub(super) keys: Vec<Expr>,
    pub(super) values: Vec<Expr>,
    pub(super) shape: Shape,
    pub(super) trap: Option<Trap>,
}

/// The FROM clause.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Source {
    Left,
    Union,
    Unnest {
        is_outer: bool,
    },
    /// A join with a table, or with a stream if it has bounds on the difference of the times.
    Join {
        is_outer: bool,
        right: Side,
        on: Expr,
        interval: Option<(i64, i64)>,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Shape {
    /// Each row, under its message key.
    Rows,
    /// The newest row of each key.
    Keyed,
    /// `DISTINCT ON` the keys. With an order, the first value chooses the row.
    Distinct { descends: Option<bool> },
    /// The groups that have at least `rows_min` rows.
    Groups { window: Option<Window>, aggregates: Vec<Aggregate>, rows_min: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Window {
    Hop { slide: i64, size: i64 },
    Session { gap: i64 },
}

/// A column that fails the rows whose `v` is zero. For any other it is NULL.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Trap {
    Division,
    Limit,
}

impl Query {
    pub(super) fn sides(&self) -> &'static [Side] {
        match self.source {
            Source::Union | Source::Join { right: Side::Right, .. } => &[Side::Left, Side::Right],
            _ => &[Side::Left],
        }
    }

    pub(super) fn changes(&self, side: Side) -> bool {
        self.left_changes || (side == Side::Right && self.joins_table())
    }

    pub(super) fn has_join(&self) -> bool {
        matches!(self.source, Source::Join { .. })
    }

    pub(super) fn joins_table(&self) -> bool {
        self.has_join() && self.interval().is_none()
    }

    pub(super) fn interval(&self) -> Option<(i64, i64)> {
        if let Source::Join { interval, .. } = self.source { interval } else { None }
    }

    pub(super) fn window(&self) -> Option<Window> {
        if let Shape::Groups { window, .. } = self.shape { window } else { None }
    }

    /// Whether the query aggregates without keys.
    pub(super) fn has_one_group(&self) -> bool {
        matches!(self.shape, Shape::Groups { .. }) && self.keys.is_empty()
    }

    /// Whether the query needs a payload. If not, one that cannot be decoded is a row too.
    pub(super) fn reads_fields(&self) -> bool {
        let Shape::Groups { window: None, aggregates, .. } = &self.shape else { return true };
        !matches!(self.source, Source::Left | Source::Union)
            || self.filter.is_some()
            || self.trap.is_some()
            || !self.keys.is_empty()
            || aggregates.iter().any(Aggregate::reads_fields)
    }

    pub(super) fn is_timed(&self) -> bool {
        self.window().is_some() || self.interval().is_some()
    }

    /// Whether a result replaces the earlier ones of its message key.
    pub(super) fn emits_changes(&self) -> bool {
        self.window().is_none() && (self.is_table || self.left_changes)
    }

    pub(super) fn key_names(&self) -> Vec<String> {
        (0..self.keys.len()).map(|index| format!("c{index}")).collect()
    }

    /// Returns the SELECT. It reads the side `copied` from the job `copy`.
    pub(super) fn sql(&self, copied: Option<Side>) -> String {
        let relation = |side: Side, alias: &str| {
            let topic = if copied == Some(side) { "copy" } else { side.topic() };
            let types = " (id INT, n INT, k BIGINT, v INT, s TEXT, list JSONB, ts BIGINT)";
            format!("{topic} {alias}{}", if self.is_typed { types } else { "" })
        };
        let left = relation(Side::Left, "l");
        let unnest = "UNNEST(l.list) WITH ORDINALITY AS u(item, place)";
        match &self.source {
            Source::Left => self.select(&left),
            Source::Union => {
                let second = self.select(&relation(Side::Right, "l"));
                format!("{} UNION ALL {second}", self.select(&left))
            }
            Source::Unnest { is_outer: false } => self.select(&format!("{left}, {unnest}")),
            Source::Unnest { .. } => self.select(&format!("{left} LEFT JOIN {unnest} ON TRUE")),
            Source::Join { is_outer, right, on, interval } => {
                let join = if *is_outer { "LEFT JOIN" } else { "JOIN" };
                let mut from = format!("{left} {join} {} ON ", relation(*right, "r"));
                if let Some((lower, upper)) = interval {
                    from += &format!("r.ts BETWEEN l.ts + ({lower}) AND l.ts + ({upper}) AND ");
                }
                self.select(&(from + &on.sql()))
            }
        }
    }

    fn select(&self, from: &str) -> String {
        let keys = self.key_names().join(", ");
        let mut sql = "SELECT ".to_owned();
        if matches!(self.shape, Shape::Distinct { .. }) {
            sql += &format!("DISTINCT ON ({keys}) ");
        }
        sql += &format!("{} FROM {from}", self.columns().join(", "));
        if let Some(filter) = &self.filter {
            sql += &format!(" WHERE {}", filter.sql());
        }
        if let Shape::Distinct { descends: Some(descends) } = self.shape {
            let direction = if descends { "DESC" } else { "ASC" };
            sql += &format!(" ORDER BY {keys}, c{} {direction}", self.keys.len());
        }
        if let Shape::Groups { window, rows_min, .. } = self.shape {
            let mut items = self.key_names();
            items.extend(window.map(Window::sql));
            if !items.is_empty() {
                sql += &format!(" GROUP BY {}", items.join(", "));
            }
            if rows_min > 0 {
                sql += &format!(" HAVING COUNT(*) >= {rows_min}");
            }
        }
        sql
    }

    pub(super) fn columns(&self) -> Vec<String> {
        let mut all: Vec<String> = self.keys.iter().chain(&self.values).map(Expr::sql).collect();
        let trap = self.trap.map(|trap| match trap {
            Trap::Division => "NULLIF(l.v / l.v, 1)",
            Trap::Limit => "CASE WHEN l.v = 0 THEN LPAD('', 2000000) END",
        });
        if let Shape::Groups { window, aggregates, .. } = &self.shape {
            if window.is_some() {
                all.extend(["window_start", "window_end"].map(str::to_owned));
            }
            all.extend(aggregates.iter().map(Aggregate::sql));
            all.extend(trap.map(|trap| format!("MIN({trap})")));
        } else {
            all.extend(trap.map(str::to_owned));
        }
        all.iter().enumerate().map(|(index, column)| format!("{column} AS c{index}")).collect()
    }
}

impl Window {
    fn sql(self) -> String {
        let length = |millis: i64| format!("INTERVAL '{millis} milliseconds'");
        match self {
            Self::Hop { slide, size } if slide == size => format!("TUMBLE(l.ts, {})", length(size)),
            Self::Hop { slide, size } => format!("HOP(l.ts, {}, {})", length(slide), length(size)),
            Self::Session { gap } => format!("SESSION(l.ts, {})", length(gap)),
        }
    }
}
