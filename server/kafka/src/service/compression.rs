//! The compression type of the batches that a fetch has to encode.

use std::num::NonZeroUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};

use lru::LruCache;
use sprawl_core::ids::TopicName;
use sprawl_core::records::Compression;

use crate::Kafka;

/// The maximum number of topics for which a node remembers the producers' compression type.
const TOPICS_MAX: NonZeroUsize = NonZeroUsize::new(4_096).expect("not zero");

/// The compression type of the latest batch of each topic, if that batch was compressed.
#[derive(Debug)]
pub(super) struct ProducedCompression(Mutex<LruCache<TopicName, Compression>>);

impl Default for ProducedCompression {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(TOPICS_MAX)))
    }
}

impl ProducedCompression {
    pub(super) fn record(&self, topic: &TopicName, compression: Compression) {
        match compression {
            Compression::None => self.topics().pop(topic),
            compressed => self.topics().put(topic.clone(), compressed),
        };
    }

    fn topics(&self) -> MutexGuard<'_, LruCache<TopicName, Compression>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Kafka {
    /// Returns the topic's `compression.type`. For `producer`, that is the type of the latest batch
    /// that this node received.
    pub(crate) fn fetch_compression(&self, topic: &TopicName) -> Compression {
        let produced = || self.state.compression.topics().peek(topic).copied();
        self.service.view().settings.compression(topic).or_else(produced).unwrap_or_default()
    }
}
