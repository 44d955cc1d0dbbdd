//! Keeps a client's ordered publishes on one entry shard while their topic is created.
//!
//! A publish normally enters at the shard of its partition, which keeps the order. A topic that
//! does not exist has no partition yet, so its publishes enter at shard 0. Later publishes must
//! enter there too until the earlier ones are answered, or they would overtake them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_core::broker::log::PublishRequest;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Source, TopicName};

type Topics = BTreeMap<Source, BTreeMap<TopicName, usize>>;

/// For each client and topic, the number of unanswered publish requests that pin the topic to
/// shard 0. Clones share the table.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryPins(Arc<Mutex<Topics>>);

/// A guard that pins one request's topics to entry shard 0 until it is dropped.
#[derive(Debug)]
pub(crate) struct Pinned {
    pins: EntryPins,
    source: Source,
    /// The pinned topics, sorted and without duplicates.
    topics: Vec<TopicName>,
}

impl EntryPins {
    /// Pins the topics of one client's request that do not exist or are already pinned. Returns
    /// `None` if there are none, or if no message has a key or producer.
    pub(crate) fn pin(&self, view: &View, items: &[PublishRequest]) -> Option<Pinned> {
        let source = items.iter().find(|item| item.message.is_ordered())?.source.client();
        let mut all = self.lock();
        let own = all.get(&source);
        let needs_pin = |topic: &&TopicName| {
            own.is_some_and(|own| own.contains_key(*topic)) || !view.topics.contains_key(*topic)
        };
        let runs = items.chunk_by(|one, next| one.topic == next.topic);
        let mut topics: Vec<TopicName> =
            runs.map(|run| &run[0].topic).filter(needs_pin).cloned().collect();
        if topics.is_empty() {
            return None;
        }
        topics.sort();
        topics.dedup();
        let own = all.entry(source).or_default();
        for topic in &topics {
            *own.entry(topic.clone()).or_default() += 1;
        }
        Some(Pinned { pins: self.clone(), source, topics })
    }

    fn lock(&self) -> MutexGuard<'_, Topics> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pinned {
    /// Whether the request's messages for this topic enter at shard 0.
    pub(crate) fn holds(&self, topic: &TopicName) -> bool {
        self.topics.binary_search(topic).is_ok()
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        let mut all = self.pins.lock();
        let Some(own) = all.get_mut(&self.source) else { return };
        for topic in &self.topics {
            match own.get_mut(topic) {
                Some(count) if *count > 1 => *count -= 1,
                Some(_) | None => drop(own.remove(topic)),
            }
        }
        if own.is_empty() {
            all.remove(&self.source);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use sprawl_core::broker::log::{Message, PublishOptions};
    use sprawl_core::cluster::topic::{Topic, TopicConfig};

    use super::*;

    fn message(source: u64, key: Option<&str>) -> [PublishRequest; 1] {
        let id = "m".parse().expect("the id is valid");
        let key = key.map(|key| Bytes::from(key.to_owned()));
        let message = Message { key, ..Message::published(id, Bytes::new()) };
        let topic = "new".parse().expect("the name is valid");
        [PublishRequest {
            source: Source(source),
            topic,
            message,
            options: PublishOptions::default(),
        }]
    }

    #[test]
    fn a_new_topic_stays_pinned_until_all_pinned_requests_are_answered() {
        let pins = EntryPins::default();
        let mut view = View::default();
        let keyed = message(1, Some("k"));
        assert!(
            pins.pin(&view, &message(1, None)).is_none(),
            "a message without a key needs no ordering"
        );
        let first = pins.pin(&view, &keyed).expect("the topic does not exist");
        let name = keyed[0].topic.clone();
        let topic =
            Topic { name: name.clone(), config: TopicConfig::default(), partitions: Vec::new() };
        view.topics.insert(name.clone(), topic.into());
        let second = pins.pin(&view, &keyed).expect("the first is unanswered");
        assert!(second.holds(&name));
        assert!(pins.pin(&view, &message(2, Some("k"))).is_none(), "another client");
        drop(first);
        assert!(pins.pin(&view, &keyed).is_some(), "the second is unanswered");
        drop(second);
        assert!(pins.pin(&view, &keyed).is_none());
        assert!(pins.lock().is_empty());
    }
}
