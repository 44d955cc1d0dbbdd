//! A few filters that cover many subscriptions. A reader sends them with its fetches, so that the
//! partition's leader leaves out the other messages (rule H14).

use std::sync::Arc;

use crate::cluster::subscription::{Condition, Filter};
use crate::mqtt_topic::TopicFilter;
use crate::small_limits::Limit;

/// The maximum number of filters, and of their bytes. Beyond them, similar ones are merged.
const FILTERS_MAX: Limit<usize> = Limit::new(64, "mqtt-interest-filters", &[1, 3]);
const BYTES_MAX: usize = 4 << 10;

/// The summary of a reader's subscriptions.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Interest {
    patterns: Vec<TopicFilter>,
    filters: Arc<[Filter]>,
    version: u64,
    /// The numbers of subscriptions that were added and removed since the latest rebuild.
    added: usize,
    removed: usize,
}

impl Interest {
    /// Returns the filters for a fetch.
    #[must_use]
    pub fn filters(&self) -> &Arc<[Filter]> {
        &self.filters
    }

    /// Returns a number that changes whenever the filters get wider. A page that was requested
    /// under another version may lack messages.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Adds a subscription that is not shared.
    pub fn add(&mut self, filter: &TopicFilter) {
        self.added += 1;
        if self.widen(filter) {
            self.publish();
        }
    }

    /// Notes that a subscription has ended. Once half of them have, the summary is built again from
    /// those that `remain`.
    pub fn remove<'a, I>(&mut self, remain: impl FnOnce() -> I)
    where
        I: IntoIterator<Item = &'a TopicFilter>,
    {
        self.removed += 1;
        if 2 * self.removed >= self.added {
            (self.patterns, self.added, self.removed) = Default::default();
            for filter in remain() {
                self.added += 1;
                self.widen(filter);
            }
            self.publish();
        }
    }

    /// Returns whether the patterns have changed.
    fn widen(&mut self, filter: &TopicFilter) -> bool {
        // Too many patterns that cannot be merged stand for all topics.
        if self.patterns.len() > FILTERS_MAX.get()
            || self.patterns.iter().any(|one| one.covers(filter))
        {
            return false;
        }
        let mut new = filter.clone();
        loop {
            self.patterns.retain(|one| !new.covers(one));
            let bytes: usize = self.patterns.iter().chain([&new]).map(|it| it.as_str().len()).sum();
            let merged = self.patterns.iter().filter_map(|one| merge(one, &new));
            let is_full = self.patterns.len() >= FILTERS_MAX.get() || bytes > BYTES_MAX;
            if !is_full {
                break;
            }
            let Some(wider) = merged.max_by_key(literal_levels) else { break };
            new = wider;
        }
        self.patterns.push(new);
        true
    }

    fn publish(&mut self) {
        let filter = |key| Filter { key: Some(key), headers: Vec::new() };
        let keys = self.patterns.iter().cloned().map(Condition::Mqtt);
        self.filters = match self.patterns.len() > FILTERS_MAX.get() {
            true => [filter(Condition::Exists(true))].into(),
            false => keys.map(filter).collect(),
        };
        self.version += 1;
    }
}

/// Returns the narrowest filter that covers both. A wildcard cannot replace a first level with `$`.
fn merge(one: &TopicFilter, other: &TopicFilter) -> Option<TopicFilter> {
    let mut left = one.as_str().split('/');
    let mut right = other.as_str().split('/');
    let mut levels = Vec::new();
    while levels.last() != Some(&"#") {
        levels.push(match (left.next(), right.next()) {
            (None, None) => break,
            (None | Some("#"), _) | (_, None | Some("#")) => "#",
            (Some(left), Some(right)) if left == right => left,
            (Some(_), Some(_)) => "+",
        });
    }
    let merged: TopicFilter = levels.join("/").parse().ok()?;
    (merged.covers(one) && merged.covers(other)).then_some(merged)
}

fn literal_levels(filter: &TopicFilter) -> usize {
    filter.as_str().split('/').filter(|level| !matches!(*level, "+" | "#")).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(filters: impl IntoIterator<Item = String>) -> (Interest, Vec<TopicFilter>) {
        let all: Vec<TopicFilter> = filters.into_iter().flat_map(|text| text.parse()).collect();
        let mut interest = Interest::default();
        all.iter().for_each(|filter| interest.add(filter));
        (interest, all)
    }

    fn passes(interest: &Interest, name: &str) -> bool {
        interest.filters().iter().any(|filter| filter.passes(Some(name.as_bytes()), &[]))
    }

    #[test]
    fn fleet_is_summarized_by_its_pattern_and_narrows_when_it_leaves() {
        let (mut interest, all) = of((0..1_000).map(|id| format!("devices/{id}/command")));
        assert_eq!(interest.patterns, ["devices/+/command".parse().expect("a filter")]);
        assert!(passes(&interest, "devices/7/command") && !passes(&interest, "devices/7/state"));
        (1..1_000).for_each(|left| interest.remove(|| &all[left..]));
        assert!(
            passes(&interest, "devices/999/command") && !passes(&interest, "devices/7/command")
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn summary_passes_all_that_a_subscription_matches(
            filters in prop::collection::vec(r"(\$?[a-k]|\+)(/([a-e]|\+|)){0,3}(/#)?", 0..300),
            names in prop::collection::vec(r"\$?[a-k](/([a-e]|)){0,3}", 20),
        ) {
            let (interest, all) = of(filters);
            prop_assert!(interest.filters().len() <= FILTERS_MAX.normal());
            for name in names {
                let is_wanted = all.iter().any(|filter| filter.matches_key(name.as_bytes()));
                prop_assert!(!is_wanted || passes(&interest, &name), "{name}");
            }
        }
    }
}
