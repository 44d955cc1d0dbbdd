//! MetadataLinearizable: an acknowledged change is in the view of the node that acknowledged it,
//! and in every later view.

use std::collections::BTreeMap;

use sprawl_core::ids::TopicName;

use super::Findings;

/// Remembers the acknowledged changes of topics.
#[derive(Debug, Default)]
pub(crate) struct MetadataLinearizable {
    /// Whether each topic exists, for the topics whose state is certain.
    exists: BTreeMap<TopicName, bool>,
}

impl MetadataLinearizable {
    /// Records a request to create or delete a topic. The topic's existence is uncertain until the
    /// request is acknowledged.
    pub(crate) fn on_requested(&mut self, name: &TopicName) {
        self.exists.remove(name);
    }

    /// Records the acknowledged creation or deletion of a topic.
    pub(crate) fn on_committed(&mut self, name: &TopicName, exists: bool) {
        self.exists.insert(name.clone(), exists);
    }

    /// Checks the given topics in a machine's view. `has` tells whether the view contains a topic.
    pub(crate) fn check<'a>(
        &self,
        machine: usize,
        mut names: impl Iterator<Item = &'a TopicName>,
        has: impl Fn(&TopicName) -> bool,
        findings: &Findings,
    ) {
        if let Some(name) = names.find(|name| self.exists.get(*name) == Some(&!has(name))) {
            let detail = format!("machine {machine} lacks an acknowledged change of '{name}'");
            findings.violated("MetadataLinearizable", detail);
        }
    }

    /// Returns the topics that are known for certain to exist or not to exist.
    pub(crate) fn names(&self) -> impl Iterator<Item = &TopicName> {
        self.exists.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    /// Returns the violations of a view without the topic, and of a view with it.
    fn violations(changes: &MetadataLinearizable) -> [Vec<&'static str>; 2] {
        [false, true]
            .map(|has| violations_of(|all| changes.check(0, changes.names(), |_| has, all)))
    }

    #[test]
    fn acknowledged_state_is_required_until_the_next_request() {
        let mut changes = MetadataLinearizable::default();
        let name = "t".parse().expect("the topic name is valid");
        changes.on_committed(&name, true);
        assert_eq!(violations(&changes), [&["MetadataLinearizable"][..], &HOLDS]);
        changes.on_requested(&name);
        assert_eq!(violations(&changes), [HOLDS; 2]);
        changes.on_committed(&name, false);
        assert_eq!(violations(&changes), [&HOLDS[..], &["MetadataLinearizable"]]);
    }
}
