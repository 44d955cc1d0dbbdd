//! The layout of the registry in the settings map.
//!
//! | Setting | Value |
//! |---|---|
//! | `schemas.state` | [`State`] |
//! | `schemas.subject.HASH` | [`Subject`] |
//! | `schemas.id.ID` | [`StoredSchema`] |
//! | `schemas.text.ID.N` | Chunk N of a schema's [`Metadata`] and text |
//! | `schemas.digest.HASH` | The id of the schema with this digest |

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use sprawl_core::fair_share::FairShare;
use sprawl_core::ids::IdHash;
use sprawl_core::wire;
use sprawl_schemas::{Format, Metadata};

use super::error::RegistryError;
use super::subject::{Policy, Subject, SubjectName};
use crate::ServiceError;

/// The pool of subjects.
const SUBJECTS: FairShare = FairShare::above(10_000);
/// The maximum number of versions of one subject, including deleted ones.
const SUBJECT_VERSIONS_MAX: usize = 1_000;
/// The pool of versions of all subjects, and therefore of schemas.
const VERSIONS: FairShare = FairShare::above(50_000);
/// The pool of bytes of all schemas. Every node holds them in memory.
const STORED_BYTES: FairShare = FairShare::above(64 << 20);
/// The size of a chunk of text, which leaves room for its key within the size of a setting.
const CHUNK_BYTES: usize = 60 << 10;

const STATE: &str = "schemas.state";
const SUBJECT_PREFIX: &str = "schemas.subject.";

/// A reference of a schema to a version of a subject. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaReference {
    /// The name by which the schema's text refers to it: a type, a file or a URL.
    pub name: String,
    pub subject: SubjectName,
    pub version: u32,
    pub(super) id: u32,
}

/// A schema without its text. It never changes. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredSchema {
    pub(super) schema_type: Format,
    pub(super) references: Vec<SchemaReference>,
    /// A hash that is equal for equal schemas with equal references.
    pub(super) digest: u128,
    pub(super) text_bytes: usize,
}

impl StoredSchema {
    fn chunks(&self) -> usize {
        self.text_bytes.div_ceil(CHUNK_BYTES)
    }

    fn stored_bytes(&self) -> u64 {
        (self.text_bytes + wire::length(self)) as u64
    }
}

/// The totals and the settings of the whole registry. This is a stored form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// The number of changes so far.
    pub(super) revision: u64,
    /// The highest id that a schema has ever had.
    pub(super) last_id: u32,
    pub(super) policy: Policy,
    pub(super) subjects: u64,
    pub(super) versions: u64,
    pub(super) schemas: u64,
    pub(super) bytes: u64,
}

/// The registry in one view of the metadata.
#[derive(Clone, Copy)]
pub(super) struct Registry<'a>(pub(super) &'a View);

impl<'a> Registry<'a> {
    pub(super) fn state(self) -> Result<State, RegistryError> {
        Ok(self.read(&key(STATE))?.unwrap_or_default())
    }

    /// Returns a subject, which is empty if it does not exist.
    pub(super) fn subject(self, name: &SubjectName) -> Result<Subject, RegistryError> {
        Ok(self.read(&subject_key(name))?.unwrap_or_else(|| Subject::empty(name.clone())))
    }

    /// Returns all subjects, ordered by name.
    pub(super) fn subjects(self) -> Result<Vec<Subject>, RegistryError> {
        let stored = self.0.settings.with_prefix(&SettingScope::Cluster, SUBJECT_PREFIX);
        let decoded = stored.map(|(_, value)| decode(value));
        let mut subjects = decoded.collect::<Result<Vec<Subject>, _>>()?;
        subjects.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(subjects)
    }

    /// Returns the settings of a subject, with those of the registry in place of missing ones.
    pub(super) fn policy(self, subject: &Subject) -> Result<Policy, RegistryError> {
        let own = subject.policy;
        let global = self.state()?.policy;
        let compatibility = own.compatibility.or(global.compatibility);
        let normalize = own.normalize.or(global.normalize);
        Ok(Policy { compatibility, mode: own.mode.or(global.mode), normalize })
    }

    /// Returns the encoded [`StoredSchema`] of an id.
    pub(super) fn schema_entry(self, id: u32) -> Option<&'a Arc<SettingValue>> {
        self.0.settings.get(&schema_key(id))
    }

    pub(super) fn schema(self, id: u32) -> Result<StoredSchema, RegistryError> {
        self.read(&schema_key(id))?.ok_or_else(|| RegistryError::NoSchema(id.to_string()))
    }

    pub(super) fn text(self, id: u32, schema: &StoredSchema) -> Result<String, RegistryError> {
        Ok(Metadata::split(&self.stored_text(id, schema)?).map_err(|_| corrupt())?.1.to_owned())
    }

    pub(super) fn metadata(self, id: u32) -> Result<Option<Metadata>, RegistryError> {
        Ok(Metadata::split(&self.stored_text(id, &self.schema(id)?)?).map_err(|_| corrupt())?.0)
    }

    /// Returns a schema's text together with its metadata.
    pub(super) fn stored_text(
        self,
        id: u32,
        schema: &StoredSchema,
    ) -> Result<String, RegistryError> {
        let mut text = Vec::with_capacity(schema.text_bytes);
        for number in 0..schema.chunks() {
            let chunk = self.0.settings.get(&chunk_key(id, number)).map(Arc::as_ref);
            let Some(SettingValue::Bytes(chunk)) = chunk else { return Err(corrupt()) };
            text.extend_from_slice(chunk);
        }
        String::from_utf8(text).map_err(|_| corrupt())
    }

    pub(super) fn id_of(self, digest: u128) -> Result<Option<u32>, RegistryError> {
        self.read(&digest_key(digest))
    }

    fn encode(self, value: &impl Serialize) -> SettingValue {
        SettingValue::encode(self.0.level, value)
    }

    fn read<T: DeserializeOwned>(self, key: &SettingKey) -> Result<Option<T>, RegistryError> {
        self.0.settings.get(key).map(|value| decode(value)).transpose()
    }
}

/// A change of the registry. It writes each subject and each schema at most once.
pub(super) struct Edit<'a> {
    /// The registry before the change.
    pub(super) registry: Registry<'a>,
    before: State,
    state: State,
    updates: Vec<SettingUpdate>,
}

impl<'a> Edit<'a> {
    pub(super) fn new(registry: Registry<'a>) -> Result<Self, RegistryError> {
        let state = registry.state()?;
        Ok(Self { registry, before: state, state, updates: Vec::new() })
    }

    pub(super) fn put_policy(&mut self, policy: Policy) {
        self.state.policy = policy;
    }

    /// Keeps new schemas from taking the ids up to `last_id`.
    pub(super) fn reserve_ids(&mut self, last_id: u32) {
        self.state.last_id = self.state.last_id.max(last_id);
    }

    pub(super) fn put_subject(&mut self, subject: &Subject) -> Result<(), RegistryError> {
        let old = self.registry.subject(&subject.name)?;
        if old == *subject {
            return Ok(());
        }
        let state = &mut self.state;
        state.subjects = state.subjects + u64::from(old.is_empty()) - u64::from(subject.is_empty());
        state.versions = state.versions + subject.versions.len() as u64 - old.versions.len() as u64;
        if subject.versions.len() > SUBJECT_VERSIONS_MAX {
            return Err(RegistryError::NotPermitted(format!(
                "the registry holds at most {SUBJECT_VERSIONS_MAX} versions of a subject; delete \
                 unused versions permanently"
            )));
        }
        let value = (!subject.is_empty()).then(|| self.registry.encode(subject));
        self.updates.push((subject_key(&subject.name), value));
        Ok(())
    }

    pub(super) fn add_schema(
        &mut self,
        id: u32,
        schema: &StoredSchema,
        text: &str,
    ) -> Result<(), RegistryError> {
        self.state.last_id = self.state.last_id.max(id);
        self.state.schemas += 1;
        self.state.bytes += schema.stored_bytes();
        self.updates.push((schema_key(id), Some(self.registry.encode(schema))));
        for (number, chunk) in text.as_bytes().chunks(CHUNK_BYTES).enumerate() {
            let chunk = SettingValue::Bytes(Bytes::copy_from_slice(chunk));
            self.updates.push((chunk_key(id, number), Some(chunk)));
        }
        // An import can give an existing schema a second id.
        if self.registry.id_of(schema.digest)?.is_none() {
            self.updates.push((digest_key(schema.digest), Some(self.registry.encode(&id))));
        }
        Ok(())
    }

    pub(super) fn remove_schema(&mut self, id: u32) -> Result<(), RegistryError> {
        let schema = self.registry.schema(id)?;
        self.state.schemas -= 1;
        self.state.bytes -= schema.stored_bytes();
        self.updates.push((schema_key(id), None));
        self.updates.extend((0..schema.chunks()).map(|number| (chunk_key(id, number), None)));
        if self.registry.id_of(schema.digest)? == Some(id) {
            self.updates.push((digest_key(schema.digest), None));
        }
        Ok(())
    }

    /// Checks that the change fits the share of a client that holds the subjects of `is_own`.
    pub(super) fn check_share(
        &self,
        is_own: impl Fn(&SubjectName) -> bool,
    ) -> Result<(), RegistryError> {
        let exceeded = |held: Option<[usize; 3]>| {
            let pools = [
                (SUBJECTS, "subjects", self.before.subjects, self.state.subjects),
                (VERSIONS, "versions", self.before.versions, self.state.versions),
                (STORED_BYTES, "bytes of schemas", self.before.bytes, self.state.bytes),
            ];
            pools.into_iter().enumerate().find_map(|(at, (pool, unit, before, after))| {
                let used = before as usize;
                let wanted = after.saturating_sub(before) as usize;
                let fits = pool.admits(used, wanted, || held.map_or(used, |held| held[at]));
                (!fits).then(|| RegistryError::Full(format!("{} {unit}", pool.open())))
            })
        };
        // Counting reads the whole registry, and is needless if even its sole holder has room.
        if exceeded(None).is_none() {
            return Ok(());
        }
        let mut own = self.registry.subjects()?;
        own.retain(|subject| is_own(&subject.name));
        let versions = own.iter().flat_map(|subject| &subject.versions);
        let mut bytes = 0;
        for id in versions.clone().map(|version| version.id).collect::<BTreeSet<_>>() {
            bytes += self.registry.schema(id)?.stored_bytes() as usize;
        }
        exceeded(Some([own.len(), versions.count(), bytes])).map_or(Ok(()), Err)
    }

    /// Returns the updates of the settings map, which are empty if nothing has changed.
    pub(super) fn finish(mut self) -> Vec<SettingUpdate> {
        if !self.updates.is_empty() || self.state != self.before {
            self.state.revision += 1;
            self.updates.push((key(STATE), Some(self.registry.encode(&self.state))));
        }
        self.updates
    }
}

fn corrupt() -> RegistryError {
    ServiceError::Corrupt("an entry of the schema registry is corrupt".to_owned()).into()
}

fn decode<T: DeserializeOwned>(value: &SettingValue) -> Result<T, RegistryError> {
    value.decode().ok_or_else(corrupt)
}

fn key(name: &str) -> SettingKey {
    let name = name.parse().expect("the registry's setting names are valid");
    SettingKey { scope: SettingScope::Cluster, name }
}

fn subject_key(name: &SubjectName) -> SettingKey {
    key(&format!("{SUBJECT_PREFIX}{:032x}", IdHash::of(name.as_str().as_bytes()).0))
}

fn schema_key(id: u32) -> SettingKey {
    key(&format!("schemas.id.{id}"))
}

fn chunk_key(id: u32, number: usize) -> SettingKey {
    key(&format!("schemas.text.{id}.{number}"))
}

fn digest_key(digest: u128) -> SettingKey {
    key(&format!("schemas.digest.{digest:032x}"))
}
