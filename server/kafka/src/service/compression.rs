//! The compression type with which a topic's records are sent to consumers.

use std::num::NonZeroUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};

use lru::LruCache;
use sprawl_core::ids::TopicName;

use crate::Kafka;

/// The maximum number of topics for which a node remembers the producers' compression type.
const TOPICS_MAX: NonZeroUsize = NonZeroUsize::new(4_096).expect("not zero");

/// A compression type. Its value is the one in the attributes of a record batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// No compression.
    #[default]
    None = 0,
    /// gzip.
    Gzip = 1,
    /// Snappy.
    Snappy = 2,
    /// LZ4 frames.
    Lz4 = 3,
    /// Zstandard.
    Zstd = 4,
}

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
        match self.stored_config(topic, "compression.type").as_deref() {
            Some("uncompressed") => Compression::None,
            Some("gzip") => Compression::Gzip,
            Some("snappy") => Compression::Snappy,
            Some("lz4") => Compression::Lz4,
            Some("zstd") => Compression::Zstd,
            _ => self.state.compression.topics().peek(topic).copied().unwrap_or_default(),
        }
    }
}
