//! The catalogue of planted bugs: the invariant that must catch each, the world in which to search,
//! the recorded cost of its search, and the seeds that caught it last.

mod bugs;
mod entry;
mod record;
mod seed_cache;
mod special_bugs;

use anyhow::anyhow;

pub(crate) use record::{RecordedStats, SearchStats};
pub(crate) use seed_cache::{CachedSeed, SeedCache};

/// Names of plan conditions (see the `condition` module).
type RequiredConditions = &'static [&'static str];

/// A planted bug, with the invariant that must catch it and the world in which to search.
pub(crate) struct PlantedBug {
    /// The name in the product's source and on the command line, such as `no-sync`.
    pub(crate) name: &'static str,
    /// The protocol rule in `docs/internals/design/` that the bug breaks.
    pub(crate) rule: &'static str,
    pub(crate) invariant: &'static str,
    pub(crate) world: SearchWorld,
    /// Conditions that a plan must meet to expose the bug. Other seeds are skipped, and count as
    /// misses.
    pub(crate) needs: RequiredConditions,
    /// The world in which `make test` has to catch the bug, if it looks for it.
    pub(crate) gate: Option<Gate>,
}

/// The world in which `make test` looks for a bug. The small ones start without a cached seed, and
/// so show that their scenarios still reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gate {
    /// The bug's own world, from its cached seed.
    Own,
    Partitions,
    Coordinator,
    Sessions,
    Job,
}

impl PlantedBug {
    const fn gate(self, gate: Gate) -> Self {
        Self { gate: Some(gate), ..self }
    }

    /// Says in which world, and under which conditions, the bug is known to be caught.
    pub(crate) fn where_caught(&self) -> String {
        let world = match self.world {
            SearchWorld::Node => "node",
            SearchWorld::Cluster => "cluster",
            SearchWorld::Http => "http",
            SearchWorld::Protocols => "protocols",
            SearchWorld::Third => "third",
            SearchWorld::Partitions => "partitions",
            SearchWorld::Coordinator => "coordinator",
            SearchWorld::Sessions => "sessions",
            SearchWorld::Job => "job",
            SearchWorld::Ageing => "ageing --short",
            SearchWorld::Gossip | SearchWorld::Churn => "gossip",
            SearchWorld::Storage => "storage",
            SearchWorld::Mirror => "mirror",
            SearchWorld::Twice => "cluster (as a different --hash in two processes)",
        };
        let text = format!("{} is known to be caught by some seeds of --world {world}", self.name);
        if self.needs.is_empty() {
            return text;
        }
        format!("{text}; select them with `run --with {}`", self.needs.join(","))
    }
}

/// The world in which to search for a bug.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SearchWorld {
    /// A single node with its clients.
    Node,
    /// A cluster.
    Cluster,
    /// A healthy cluster that gets drawn HTTP requests.
    Http,
    /// Healthy nodes that get drawn Kafka requests or MQTT packets.
    Protocols,
    /// A cluster that loses a random third of its nodes.
    Third,
    /// Replicated partitions on the state machines alone.
    Partitions,
    /// Kafka's coordinators on the state machines alone.
    Coordinator,
    /// MQTT sessions on the state machines alone.
    Sessions,
    /// A generated SQL job on the state machines alone.
    Job,
    /// A node that runs for weeks.
    Ageing,
    /// The gossip protocol alone.
    Gossip,
    /// The gossip protocol alone, only in runs with link and process failures.
    Churn,
    /// The segment store alone.
    Storage,
    /// Two clusters and a mirror.
    Mirror,
    /// A cluster that is run in two processes, which must produce the same events.
    Twice,
}

impl SearchWorld {
    /// Whether a seed has a short plan in this world, besides its full one.
    pub(crate) fn has_short_plans(self) -> bool {
        matches!(self, Self::Node | Self::Cluster | Self::Twice)
    }
}

/// Returns all planted bugs.
pub(crate) fn all_bugs() -> impl Iterator<Item = &'static PlantedBug> {
    bugs::BUGS.iter().chain(special_bugs::SPECIAL_BUGS)
}

/// Finds a planted bug by its command-line name. The error lists the valid names.
pub(crate) fn find_bug(name: &str) -> anyhow::Result<&'static PlantedBug> {
    all_bugs().find(|planted| planted.name == name).ok_or_else(|| {
        let all: Vec<_> = all_bugs().map(|planted| planted.name).collect();
        anyhow!("unknown planted bug; valid names are: {}", all.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bug_names_the_world_and_conditions_that_catch_it() {
        let hint = |name: &str| find_bug(name).expect("a planted bug").where_caught();
        assert_eq!(hint("no-sync"), "no-sync is known to be caught by some seeds of --world node");
        let mqtt = hint("mqtt-pubrec-forgotten");
        assert!(mqtt.ends_with("cluster; select them with `run --with few-nodes,mqtt`"), "{mqtt}");
    }

    #[test]
    fn bug_and_condition_names_resolve() {
        assert_eq!(find_bug("no-sync").expect("a planted bug").rule, "P4");
        assert!(find_bug("NoSync").is_err());
        for need in all_bugs().flat_map(|planted| planted.needs) {
            assert_eq!(crate::search::condition::parse(need).expect("a condition"), *need);
        }
    }
}
