//! The parts of a plan that have no field in [`Plan`].
//!
//! A job's plan is stored, so its encoding cannot change. Further clauses are therefore *modifiers*
//! at the end of its SELECT list. A plan without [`Modifier::Revised`] keeps the older arithmetic
//! and the older layout of the state, and reads every message as a new row.
//!
//! These are stored forms: add no fields, and append new variants at the end.

use serde::{Deserialize, Serialize};

use super::expression::Expr;
use super::plan::{Plan, Selected};
use super::{OutputFormat, RowType};
use crate::ids::TopicName;
use crate::time::WallTime;

/// A clause or a property of a plan. Modifiers follow the columns in [`Plan::select`], and need
/// feature level 9.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Modifier {
    /// The plan has exact values, and the layout of the state that suits tables on disk. Every
    /// other modifier needs this one.
    Revised,
    /// A message of the first source replaces the row of its key, and a tombstone deletes it.
    Changes,
    /// Each row of the source is repeated for each element of an array.
    Unnest {
        /// The array, over the source's columns.
        array: Expr,
        /// Whether a row without elements appears once, with NULL.
        is_left: bool,
    },
    /// Of the results with equal values, only one is kept.
    Distinct(Distinct),
    /// The results of another plan are added. It has no join, and no such modifier of its own.
    UnionAll(Box<Plan>),
    /// A key is forgotten once it has had no input for this many milliseconds.
    StateTtl(i64),
    /// The types of a job's output columns.
    RowType(RowType),
    /// The encoding of a job's results.
    Format(OutputFormat),
    /// The id of the schema whose names and defaults the nested records of a topic get.
    ReaderSchema(TopicName, u32),
    /// An event time that is more than this many milliseconds ahead of the time at which its
    /// message was stored does not move the watermark. It needs feature level 10.
    ClockTolerance(i64),
    /// A job's results are retained messages for MQTT. It needs feature level 10.
    MqttRetain,
}

/// `DISTINCT` or `DISTINCT ON`. Its expressions are over the result row.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Distinct {
    /// The values that make two results duplicates. A table has them as its key.
    pub on: Vec<Expr>,
    /// The order whose first result is kept: expressions, and whether each is descending.
    pub order: Vec<(Expr, bool)>,
}

/// Finds the first modifier of a plan that matches a pattern.
macro_rules! find {
    ($plan:expr, $pattern:pat => $value:expr) => {
        $plan.modifiers().find_map(|one| if let $pattern = one { Some($value) } else { None })
    };
}

impl Plan {
    /// Adds a modifier.
    pub fn add(&mut self, modifier: Modifier) {
        self.select.push(Selected::Modifier(modifier));
    }

    /// The SELECT list, without the modifiers.
    #[must_use]
    pub fn columns(&self) -> &[Selected] {
        &self.select[..self.select.partition_point(|item| !matches!(item, Selected::Modifier(_)))]
    }

    /// This plan, and those that `UNION ALL` adds to it.
    pub fn branches(&self) -> impl Iterator<Item = &Self> {
        let others = self.modifiers().filter_map(|modifier| {
            if let Modifier::UnionAll(plan) = modifier { Some(&**plan) } else { None }
        });
        std::iter::once(self).chain(others)
    }

    /// Whether the plan has [`Modifier::Revised`].
    #[must_use]
    pub fn is_revised(&self) -> bool {
        self.modifiers().any(|modifier| matches!(modifier, Modifier::Revised))
    }

    /// Whether the plan has [`Modifier::Changes`].
    #[must_use]
    pub fn follows_changes(&self) -> bool {
        self.modifiers().any(|modifier| matches!(modifier, Modifier::Changes))
    }

    /// The option `mqtt_retain`.
    #[must_use]
    pub fn retains_for_mqtt(&self) -> bool {
        self.modifiers().any(|modifier| matches!(modifier, Modifier::MqttRetain))
    }

    /// The array of `UNNEST`, and whether a row without elements is kept.
    #[must_use]
    pub fn unnest(&self) -> Option<(&Expr, bool)> {
        find!(self, Modifier::Unnest { array, is_left } => (array, *is_left))
    }

    /// The `DISTINCT` clause.
    #[must_use]
    pub fn distinct(&self) -> Option<&Distinct> {
        find!(self, Modifier::Distinct(distinct) => distinct)
    }

    /// The option `state_ttl`, in milliseconds.
    #[must_use]
    pub fn state_ttl(&self) -> Option<i64> {
        find!(self, Modifier::StateTtl(ttl) => *ttl)
    }

    /// The option `clock_tolerance`, in milliseconds.
    pub(crate) fn clock_tolerance(&self) -> Option<i64> {
        find!(self, Modifier::ClockTolerance(most) => *most)
    }

    /// Whether an event time is beyond the option `clock_tolerance`.
    pub(super) fn is_from_fast_clock(&self, time: i64, stored: WallTime) -> bool {
        let ahead = time.saturating_sub_unsigned(stored.0);
        ahead > 0 && self.clock_tolerance().is_some_and(|most| ahead > most)
    }

    /// The types of a job's output columns.
    #[must_use]
    pub fn row_type(&self) -> Option<&RowType> {
        find!(self, Modifier::RowType(row_type) => row_type)
    }

    /// The option `format`.
    #[must_use]
    pub fn format(&self) -> Option<OutputFormat> {
        find!(self, Modifier::Format(format) => *format)
    }

    /// The schema that [`Modifier::ReaderSchema`] gives a topic, in any branch.
    pub(super) fn reader_schema(&self, topic: &TopicName) -> Option<u32> {
        self.branches().flat_map(Self::modifiers).find_map(|modifier| {
            let Modifier::ReaderSchema(own, id) = modifier else { return None };
            (own == topic).then_some(*id)
        })
    }

    /// The plan without the branches that `UNION ALL` adds.
    pub(super) fn first_branch(&self) -> Self {
        let mut plan = self.clone();
        plan.select.retain(|item| !matches!(item, Selected::Modifier(Modifier::UnionAll(_))));
        plan
    }

    fn modifiers(&self) -> impl Iterator<Item = &Modifier> {
        self.select[self.columns().len()..].iter().filter_map(|item| match item {
            Selected::Modifier(modifier) => Some(modifier),
            Selected::Named(..) | Selected::AllFields(_) => None,
        })
    }
}
