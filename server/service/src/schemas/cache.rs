//! Parsing of schemas together with their references, and a bounded cache of the results.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lru::LruCache;
use sprawl_core::cluster::metadata::{SettingValue, View};
use sprawl_core::small_limits::Limit;
use sprawl_core::streams::{Document, Part};
use sprawl_schemas::wire::schema_id;
use sprawl_schemas::{Format, REFERENCES_MAX, Reference, Schema, Violation};

use super::error::RegistryError;
use super::readers::IndexCache;
use super::store::{Registry, SchemaReference};
use crate::ServiceError;

/// The maximum number of cached schemas.
const ENTRIES_MAX: Limit<usize> = Limit::new(1_000, "cached-schemas", &[1, 2]);
/// The maximum size of the texts from which the cached schemas were parsed, in bytes.
const CACHED_BYTES_MAX: usize = 8 << 20;
/// The maximum size of a schema with all that it refers to, directly or not, in bytes.
const RESOLVED_BYTES_MAX: usize = 2 << 20;

/// The parsed schemas that were used most recently. Clones share their entries.
#[derive(Clone, Debug, Default)]
pub struct SchemaCache(Arc<Shared>);

/// The reason why a payload cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The view has no schema with the payload's id. A newer view may have it.
    #[error("{} does not exist", schema_label(*.0))]
    UnknownId(u32),
    /// The payload starts with the id of a schema that its topic does not have, so it may be any
    /// binary data. In a newer view, its topic may have the schema.
    #[error("schema {0} is not a schema of this topic; register it as TOPIC-value or TOPIC-RECORD")]
    OtherTopic(u32),
    /// The payload does not fit its schema.
    #[error("{0}")]
    Invalid(String),
}

#[derive(Debug, Default)]
struct Shared {
    entries: Mutex<Entries>,
    misses: AtomicU64,
    index: IndexCache,
}

#[derive(Debug)]
struct Entries {
    by_id: LruCache<u32, Entry>,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    /// The setting that described the schema. An import can reuse the id of a deleted schema.
    source: Arc<SettingValue>,
    schema: Arc<Schema>,
    bytes: usize,
}

impl Default for Entries {
    fn default() -> Self {
        Self { by_id: LruCache::unbounded(), bytes: 0 }
    }
}

fn schema_label(id: u32) -> String {
    if id == 0 { "the schema that the message names".to_owned() } else { format!("schema {id}") }
}

impl SchemaCache {
    /// Decodes a payload in wire format. Call it off the threads that serve connections.
    pub fn decode(&self, view: &View, payload: &[u8]) -> Result<Document<'static>, DecodeError> {
        let (id, body) = split(payload)?;
        self.convert(view, id, |schema| schema.decode(body))
    }

    /// Like [`Self::decode`], but returns the JSON that clients see.
    pub fn to_json(&self, view: &View, payload: &[u8]) -> Result<String, DecodeError> {
        Ok(self.decode(view, payload)?.into_explicit_json().into_owned())
    }

    /// Like [`Self::decode`], but a date is text, and the milliseconds of a time have a fraction.
    pub fn decode_exact(
        &self,
        view: &View,
        payload: &[u8],
    ) -> Result<Document<'static>, DecodeError> {
        let (id, body) = split(payload)?;
        self.convert(view, id, |schema| schema.decode_exact(body))
    }

    /// Converts a value to a payload in wire format.
    pub fn encode(&self, view: &View, id: u32, value: Part<'_>) -> Result<Vec<u8>, DecodeError> {
        let body = self.convert(view, id, |schema| schema.encode(value))?;
        Ok([&[0][..], &id.to_be_bytes(), &body].concat())
    }

    pub(super) fn convert<T>(
        &self,
        view: &View,
        id: u32,
        convert: impl FnOnce(&Schema) -> Result<T, Violation>,
    ) -> Result<T, DecodeError> {
        match self.get(Registry(view), id) {
            Ok(schema) => convert(&schema).map_err(|why| DecodeError::Invalid(why.to_string())),
            Err(RegistryError::NoSchema(_)) => Err(DecodeError::UnknownId(id)),
            Err(error) => Err(DecodeError::Invalid(error.to_string())),
        }
    }

    pub(super) fn index(&self) -> &IndexCache {
        &self.0.index
    }

    /// Returns the number of times that a stored schema had to be parsed.
    pub(super) fn misses(&self) -> u64 {
        self.0.misses.load(Ordering::Relaxed)
    }

    /// Returns a stored schema, and parses it unless it is cached.
    pub(super) fn get(
        &self,
        registry: Registry<'_>,
        id: u32,
    ) -> Result<Arc<Schema>, RegistryError> {
        let source = registry.schema_entry(id);
        let source = source.ok_or_else(|| RegistryError::NoSchema(id.to_string()))?;
        if let Some(entry) = self.lock().by_id.get(&id).filter(|entry| entry.source == *source) {
            return Ok(entry.schema.clone());
        }
        self.0.misses.fetch_add(1, Ordering::Relaxed);
        let stored = registry.schema(id)?;
        let text = registry.text(id, &stored)?;
        let (schema, bytes) = parse(registry, stored.schema_type, &text, &stored.references)
            .map_err(|error| ServiceError::Corrupt(format!("stored schema {id}: {error}")))?;
        let schema = Arc::new(schema);
        self.insert(id, Entry { source: source.clone(), schema: schema.clone(), bytes });
        Ok(schema)
    }

    fn insert(&self, id: u32, entry: Entry) {
        let mut entries = self.lock();
        entries.bytes += entry.bytes;
        if let Some(replaced) = entries.by_id.put(id, entry) {
            entries.bytes -= replaced.bytes;
        }
        let entries_max = ENTRIES_MAX.applied_to(entries.by_id.len());
        while (entries.by_id.len() > entries_max || entries.bytes > CACHED_BYTES_MAX)
            && let Some((_, evicted)) = entries.by_id.pop_lru()
        {
            entries.bytes -= evicted.bytes;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn split(payload: &[u8]) -> Result<(u32, &[u8]), DecodeError> {
    schema_id(payload)
        .ok_or_else(|| DecodeError::Invalid("the payload has no schema id".to_owned()))
}

/// Parses a schema, and returns it with the size of all the texts that it consists of.
pub(super) fn parse(
    registry: Registry<'_>,
    schema_type: Format,
    text: &str,
    references: &[SchemaReference],
) -> Result<(Schema, usize), RegistryError> {
    let mut resolver =
        Resolver { registry, names: BTreeSet::new(), texts: Vec::new(), bytes: text.len() };
    resolver.resolve(references)?;
    Schema::parse(schema_type, text, &resolver.texts)
        .map(|schema| (schema, resolver.bytes))
        .map_err(|error| RegistryError::InvalidSchema(error.to_string()))
}

/// Collects the texts of references, dependencies first. The first use of a name decides.
struct Resolver<'a> {
    registry: Registry<'a>,
    names: BTreeSet<String>,
    texts: Vec<Reference>,
    bytes: usize,
}

impl Resolver<'_> {
    /// Recurses at most [`REFERENCES_MAX`] levels deep, because each level adds a name.
    fn resolve(&mut self, references: &[SchemaReference]) -> Result<(), RegistryError> {
        for SchemaReference { name, id, .. } in references {
            if !self.names.insert(name.clone()) {
                continue;
            }
            let stored = self.registry.schema(*id)?;
            self.bytes += stored.text_bytes;
            if self.names.len() > REFERENCES_MAX || self.bytes > RESOLVED_BYTES_MAX {
                return Err(RegistryError::TooLarge(format!(
                    "with its indirect references, it has more than {REFERENCES_MAX} references \
                     or {RESOLVED_BYTES_MAX} bytes"
                )));
            }
            self.resolve(&stored.references)?;
            let text = self.registry.text(*id, &stored)?;
            self.texts.push(Reference { name: name.clone(), text });
        }
        Ok(())
    }
}
