//! The positional layout of a plan, which feature levels up to 10 store.
//!
//! It has no fields for the clauses that came after level 6. They follow the columns in the SELECT
//! list instead.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ids::TopicName;
use crate::streams::{
    Aggregation, Distinct, Expr, Join, OutputFormat, Plan, RowType, Selected, Source, Unnest,
};

#[derive(Serialize, Deserialize)]
struct PositionalPlan {
    source: Source,
    join: Option<Join>,
    filter: Option<Expr>,
    aggregation: Option<Aggregation>,
    select: Vec<Item>,
    key: Vec<Expr>,
    grace: i64,
}

#[derive(Serialize, Deserialize)]
enum Item {
    Named(String, Expr),
    AllFields(u32),
    Clause(Clause),
}

#[derive(Serialize, Deserialize)]
enum Clause {
    Revised,
    Changes,
    Unnest(Unnest),
    Distinct(Distinct),
    UnionAll(Box<Plan>),
    StateTtl(i64),
    RowType(RowType),
    Format(OutputFormat),
    ReaderSchema(TopicName, u32),
    ClockTolerance(i64),
    MqttRetain,
}

// `Plan::serialize` and `Plan::deserialize` are the derived functions, for tagged frames.
impl Serialize for Plan {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            return Self::serialize(self, to);
        }
        PositionalPlan::from(self.clone()).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Plan {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            return Self::deserialize(from);
        }
        PositionalPlan::deserialize(from).map(Self::from)
    }
}

impl From<Plan> for PositionalPlan {
    fn from(plan: Plan) -> Self {
        let mut clauses = Vec::new();
        clauses.extend(plan.is_revised.then_some(Clause::Revised));
        let schemas = plan.reader_schemas.into_iter();
        clauses.extend(schemas.map(|(topic, id)| Clause::ReaderSchema(topic, id)));
        clauses.extend(plan.unnest.map(Clause::Unnest));
        clauses.extend(plan.follows_changes.then_some(Clause::Changes));
        clauses.extend(plan.distinct.map(Clause::Distinct));
        clauses.extend(plan.union_all.into_iter().map(Box::new).map(Clause::UnionAll));
        clauses.extend(plan.clock_tolerance.map(Clause::ClockTolerance));
        clauses.extend(plan.row_type.map(Clause::RowType));
        clauses.extend(plan.state_ttl.map(Clause::StateTtl));
        clauses.extend(plan.format.map(Clause::Format));
        clauses.extend(plan.retains_for_mqtt.then_some(Clause::MqttRetain));
        let columns = plan.select.into_iter().map(|column| match column {
            Selected::Named(name, expr) => Item::Named(name, expr),
            Selected::AllFields(index) => Item::AllFields(index),
        });
        let select = columns.chain(clauses.into_iter().map(Item::Clause)).collect();
        let Plan { source, join, filter, aggregation, key, grace, .. } = plan;
        Self { source, join, filter, aggregation, select, key, grace }
    }
}

impl From<PositionalPlan> for Plan {
    fn from(stored: PositionalPlan) -> Self {
        let PositionalPlan { source, join, filter, aggregation, select, key, grace } = stored;
        let mut plan = Self { join, filter, aggregation, key, grace, ..Self::of_source(source) };
        // A stored plan is revised only if one of its clauses says so.
        plan.is_revised = false;
        for item in select {
            match item {
                Item::Named(name, expr) => plan.select.push(Selected::Named(name, expr)),
                Item::AllFields(index) => plan.select.push(Selected::AllFields(index)),
                Item::Clause(clause) => clause.add_to(&mut plan),
            }
        }
        plan
    }
}

impl Clause {
    fn add_to(self, plan: &mut Plan) {
        match self {
            Self::Revised => plan.is_revised = true,
            Self::Changes => plan.follows_changes = true,
            Self::Unnest(unnest) => plan.unnest = Some(unnest),
            Self::Distinct(distinct) => plan.distinct = Some(distinct),
            Self::UnionAll(branch) => plan.union_all.push(*branch),
            Self::StateTtl(ttl) => plan.state_ttl = Some(ttl),
            Self::RowType(row_type) => plan.row_type = Some(row_type),
            Self::Format(format) => plan.format = Some(format),
            Self::ReaderSchema(topic, id) => plan.reader_schemas.push((topic, id)),
            Self::ClockTolerance(tolerance) => plan.clock_tolerance = Some(tolerance),
            Self::MqttRetain => plan.retains_for_mqtt = true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    fn plan() -> Plan {
        let topic: TopicName = "t".parse().expect("a valid name");
        let source = Source { topic: topic.clone(), columns: Vec::new(), time: None };
        Plan {
            select: vec![Selected::AllFields(0)],
            reader_schemas: vec![(topic, 7)],
            unnest: Some(Unnest { array: Expr::Column(0), is_left: true }),
            follows_changes: true,
            distinct: Some(Distinct::default()),
            union_all: vec![Plan { is_revised: false, ..Plan::of_source(source.clone()) }],
            clock_tolerance: Some(1),
            state_ttl: Some(2),
            retains_for_mqtt: true,
            ..Plan::of_source(source)
        }
    }

    #[test]
    fn both_encodings_keep_every_clause() {
        assert_eq!(wire::decode(&wire::encode(&plan())), Ok(plan()));
        assert_eq!(wire::tagged::decode(&wire::tagged::encode(&plan())), Ok(plan()));
    }

    #[test]
    fn positional_clauses_follow_the_columns() {
        let plan = Plan { state_ttl: Some(2), ..Plan::of_source(plan().source) };
        let plan = Plan { select: vec![Selected::AllFields(0)], ..plan };
        let head = [1, 1, b't', 0, 0, 0, 0, 0];
        let select = [3, 1, 0, 2, 0, 2, 5, 4];
        assert_eq!(wire::encode(&plan), [&head[..], &select, &[0, 0]].concat());
    }
}
