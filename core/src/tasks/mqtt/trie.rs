//! An index of topic filters, which finds those that match a topic.

use std::collections::BTreeMap;
use std::str::Split;

use crate::mqtt_topic::{MqttTopic, TopicFilter};

/// Values by filter and subscriber `K`. A shared filter is indexed by its pattern.
#[derive(Debug)]
pub struct FilterTrie<K, V> {
    /// The entries whose filters end at this level.
    entries: BTreeMap<K, V>,
    /// The next levels, including `+` and `#`. None of them is empty.
    children: BTreeMap<Box<str>, Box<Self>>,
}

impl<K, V> Default for FilterTrie<K, V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), children: BTreeMap::new() }
    }
}

impl<K: Ord, V> FilterTrie<K, V> {
    /// Adds an entry, and returns the one that it replaces.
    pub fn insert(&mut self, filter: &TopicFilter, subscriber: K, value: V) -> Option<V> {
        let mut node = self;
        for level in filter.pattern().split('/') {
            node = node.children.entry(level.into()).or_default();
        }
        node.entries.insert(subscriber, value)
    }

    /// Removes an entry, and returns it.
    pub fn remove(&mut self, filter: &TopicFilter, subscriber: &K) -> Option<V> {
        self.remove_below(filter.pattern().split('/'), subscriber)
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.children.is_empty()
    }

    /// Returns the entries whose filters match a topic. A subscriber occurs once per such filter.
    #[must_use]
    pub fn matches(&self, topic: &MqttTopic) -> Vec<(&K, &V)> {
        let mut found = Vec::new();
        let allows_wildcard = !topic.as_str().starts_with('$');
        self.collect(topic.as_str().split('/'), allows_wildcard, &mut found);
        found
    }

    /// Returns the values of all entries.
    #[must_use]
    pub fn values(&self) -> Vec<&V> {
        self.entries.values().chain(self.children.values().flat_map(|it| it.values())).collect()
    }

    fn collect<'a>(
        &'a self,
        mut levels: Split<'_, char>,
        allows_wildcard: bool,
        found: &mut Vec<(&'a K, &'a V)>,
    ) {
        let wildcard = |name: &str| if allows_wildcard { self.children.get(name) } else { None };
        if let Some(rest) = wildcard("#") {
            found.extend(&rest.entries);
        }
        let Some(level) = levels.next() else { return found.extend(&self.entries) };
        for child in self.children.get(level).into_iter().chain(wildcard("+")) {
            child.collect(levels.clone(), true, found);
        }
    }

    fn remove_below(&mut self, mut levels: Split<'_, char>, subscriber: &K) -> Option<V> {
        let Some(level) = levels.next() else { return self.entries.remove(subscriber) };
        let child = self.children.get_mut(level)?;
        let value = child.remove_below(levels, subscriber);
        if child.is_empty() {
            self.children.remove(level);
        }
        value
    }
}
