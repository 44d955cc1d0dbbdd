//! Builds the entries of the list of planted bugs, with one function for each world.

use super::{PlantedBug, RequiredConditions, SearchWorld};

pub(super) const fn node(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Node, gate: None }
}

pub(super) const fn cluster(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Cluster, gate: None }
}

pub(super) const fn partitions(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Partitions, gate: None }
}

pub(super) const fn gossip(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Gossip, gate: None }
}

pub(super) const fn churn(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Churn, gate: None }
}

pub(super) const fn third(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Third, gate: None }
}

pub(super) const fn coordinator(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Coordinator, gate: None }
}

pub(super) const fn sessions(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Sessions, gate: None }
}

pub(super) const fn job(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Job, gate: None }
}

pub(super) const fn storage(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Storage, gate: None }
}

pub(super) const fn ageing(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Ageing, gate: None }
}

pub(super) const fn http(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Http, gate: None }
}

pub(super) const fn protocols(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Protocols, gate: None }
}

pub(super) const fn mirror(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Mirror, gate: None }
}

pub(super) const fn twice(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Twice, gate: None }
}
