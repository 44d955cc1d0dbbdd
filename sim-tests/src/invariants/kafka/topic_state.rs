//! AdminChangeIsKept: compares the description of a topic with its acknowledged changes.

use std::collections::BTreeMap;

use crate::invariants::wording;

/// A topic as the admin APIs change and report it. The default is a topic that does not exist.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicState {
    pub(crate) partitions: usize,
    /// The first retained offset of the first partition.
    pub(crate) start: i64,
    pub(crate) configs: BTreeMap<String, String>,
}

impl TopicState {
    /// Describes the first of these changes that `found` lacks. It may have more partitions and
    /// configs, from requests with an unknown outcome.
    pub(crate) fn missing_in(&self, found: &Self) -> Option<String> {
        if self.partitions == 0 {
            return (found.partitions > 0).then(|| "exists after its deletion".to_owned());
        }
        if found.partitions < self.partitions {
            return Some(format!("has {} of {} partitions", found.partitions, self.partitions));
        }
        let mut configs = self.configs.iter();
        let (name, value) =
            configs.find(|(name, value)| found.configs.get(*name) != Some(value))?;
        let actual = wording::optional(found.configs.get(name), "no value");
        Some(format!("has {actual} for {name} instead of {value}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(partitions: usize, retention: Option<&str>) -> TopicState {
        let configs = retention.map(|value| ("retention.ms".to_owned(), value.to_owned()));
        TopicState { partitions, start: 0, configs: configs.into_iter().collect() }
    }

    #[test]
    fn topic_may_have_more_changes_than_were_acknowledged_but_not_fewer() {
        assert_eq!(topic(1, None).missing_in(&topic(2, Some("5"))), None);
        assert!(topic(2, None).missing_in(&topic(1, None)).is_some());
        assert!(topic(1, Some("5")).missing_in(&topic(1, Some("6"))).is_some());
        assert!(topic(0, None).missing_in(&topic(1, None)).is_some());
        assert_eq!(topic(0, None).missing_in(&topic(0, None)), None);
    }
}
