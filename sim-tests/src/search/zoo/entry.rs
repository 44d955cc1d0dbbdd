//! Builds the entries of the list of planted bugs, with one function for each world.

use super::{PlantedBug, RequiredConditions, SearchWorld};

pub(super) const fn node(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Node }
}

pub(super) const fn cluster(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Cluster }
}

pub(super) const fn partitions(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Partitions }
}

pub(super) const fn gossip(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Gossip }
}

pub(super) const fn churn(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Churn }
}

pub(super) const fn third(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Third }
}

pub(super) const fn coordinator(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Coordinator }
}

pub(super) const fn sessions(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Sessions }
}

pub(super) const fn job(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Job }
}

pub(super) const fn storage(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Storage }
}

pub(super) const fn ageing(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Ageing }
}

pub(super) const fn mirror(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs: &[], world: SearchWorld::Mirror }
}

pub(super) const fn twice(
    name: &'static str,
    rule: &'static str,
    invariant: &'static str,
    needs: RequiredConditions,
) -> PlantedBug {
    PlantedBug { name, rule, invariant, needs, world: SearchWorld::Twice }
}
