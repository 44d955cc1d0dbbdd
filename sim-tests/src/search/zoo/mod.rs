//! The planted bugs as the simulator knows them: who must catch each, where, and how soon it did.

mod bugs;
mod record;
mod short_seeds;

use sprawl_core::zoo::Bug;

pub(crate) use bugs::ZOO;
pub(crate) use record::{Measured, Record};
pub(crate) use short_seeds::ShortSeeds;

/// Conditions of plans, by their names (`condition.rs`).
type Needs = &'static [&'static str];

/// A planted bug, and who must catch it where.
pub(crate) struct Planted {
    pub(crate) bug: Bug,
    /// The rule of docs/protocol.md that it breaks.
    pub(crate) rule: &'static str,
    pub(crate) invariant: &'static str,
    pub(crate) world: World,
    /// Seeds whose plans lack one of these are not run, and count as if they had shown nothing.
    pub(crate) needs: Needs,
}

/// Where a bug is sought.
#[derive(Clone, Copy, Debug)]
pub(crate) enum World {
    /// In a node with its clients.
    Node,
    /// Among the nodes of a cluster.
    Cluster,
    /// Among many machines of the membership alone.
    Gossip,
    /// The same, in those runs alone in which links and processes fail.
    Churn,
    /// Among the nodes of a cluster, in two processes that are to do the same.
    Twice,
}

impl Planted {
    /// How the command line names it: `no-sync` for [`Bug::NoSync`].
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

/// The planted bug of this name; else which there are.
pub(crate) fn named(id: &str) -> Result<&'static Planted, String> {
    ZOO.iter().find(|planted| planted.id() == id).ok_or_else(|| {
        let all: Vec<_> = ZOO.iter().map(Planted::id).collect();
        format!("there is no such planted bug; there are {}", all.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bugs_and_what_they_need_are_found_by_their_names() {
        assert_eq!(named("no-sync").map(|planted| planted.bug), Ok(Bug::NoSync));
        assert!(named("NoSync").is_err());
        for need in ZOO.iter().flat_map(|planted| planted.needs) {
            assert_eq!(crate::search::condition::named(need).as_deref(), Ok(*need));
        }
    }
}
