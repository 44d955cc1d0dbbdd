//! The catalogue of planted bugs: the invariant that must catch each, the world in which to search,
//! and the recorded search results.

mod bugs;
mod record;
mod short_seeds;

use sprawl_core::zoo::Bug;

pub(crate) use bugs::ZOO;
pub(crate) use record::{RecordedStats, SearchStats};
pub(crate) use short_seeds::ShortSeeds;

/// Names of plan conditions (see the `condition` module).
type RequiredConditions = &'static [&'static str];

/// A planted bug, with the invariant that must catch it and the world in which to search.
pub(crate) struct PlantedBug {
    pub(crate) bug: Bug,
    /// The protocol rule in `docs/internals/design/` that the bug breaks.
    pub(crate) rule: &'static str,
    pub(crate) invariant: &'static str,
    pub(crate) world: SearchWorld,
    /// Conditions that a plan must meet to expose the bug. Other seeds are skipped, and count as
    /// misses.
    pub(crate) needs: RequiredConditions,
}

/// The world in which to search for a bug.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SearchWorld {
    /// A single node with its clients.
    Node,
    /// A cluster.
    Cluster,
    /// A cluster that loses a random third of its nodes.
    Third,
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

impl PlantedBug {
    /// Returns the bug's command-line name: `no-sync` for [`Bug::NoSync`].
    pub(crate) fn id(&self) -> String {
        let mut id = String::new();
        for letter in format!("{:?}", self.bug).chars() {
            if letter.is_uppercase() && !id.is_empty() {
                id.push('-');
            }
            id.push(letter.to_ascii_lowercase());
        }
        id
    }
}

/// Finds a planted bug by its command-line name. The error lists the valid names.
pub(crate) fn find_bug(id: &str) -> Result<&'static PlantedBug, String> {
    ZOO.iter().find(|planted| planted.id() == id).ok_or_else(|| {
        let all: Vec<_> = ZOO.iter().map(PlantedBug::id).collect();
        format!("unknown planted bug; valid names are: {}", all.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bug_and_condition_names_resolve() {
        assert_eq!(find_bug("no-sync").map(|planted| planted.bug), Ok(Bug::NoSync));
        assert!(find_bug("NoSync").is_err());
        for need in ZOO.iter().flat_map(|planted| planted.needs) {
            assert_eq!(crate::search::condition::parse(need).as_deref(), Ok(*need));
        }
    }
}
