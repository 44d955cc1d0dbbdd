//! The lookup, the compatibility check and the registration of a schema that a client sends.

use std::collections::BTreeSet;

use sprawl_core::ids::IdHash;
use sprawl_core::wire;
use sprawl_schemas::{Format, Metadata, REFERENCES_MAX, Schema, can_read};

use super::cache::{self, SchemaCache};
use super::error::RegistryError;
use super::store::{Edit, Registry, SchemaReference, StoredSchema};
use super::subject::{
    Mode, NAME_BYTES_MAX, NUMBER_MAX, Subject, SubjectName, Version, VersionSelector,
};

/// The maximum size of a schema's text, in bytes. It must fit into one change of the metadata.
pub(super) const TEXT_BYTES_MAX: usize = 512 << 10;
/// The maximum number of incompatibilities that a check reports.
const REASONS_MAX: usize = 20;

/// A schema as a client sent it.
#[derive(Clone, Debug)]
pub struct NewSchema {
    /// The language of the schema.
    pub schema_type: Format,
    /// The source text of the schema.
    pub text: String,
    /// The schemas that this one imports.
    pub references: Vec<NewReference>,
    /// The id to give to the schema, in import mode.
    pub id: Option<u32>,
    /// The number to give to the version.
    pub version: Option<u32>,
    /// The metadata. Without any, a new version inherits that of the latest one.
    pub metadata: Option<Metadata>,
    /// Whether a version with the same normalized text counts as this schema.
    pub normalize: bool,
}

/// A reference as a client sent it.
#[derive(Clone, Debug)]
pub struct NewReference {
    /// The name under which the schema is imported.
    pub name: String,
    /// The name of the subject.
    pub subject: SubjectName,
    /// The version in that subject.
    pub version: VersionSelector,
}

/// A schema that is valid, and whose references exist.
pub(super) struct Candidate {
    schema: Schema,
    stored: StoredSchema,
    /// The stored form of the metadata.
    prefix: String,
}

impl Candidate {
    /// Parses a schema. With `with_deleted`, it may refer to deleted versions.
    pub(super) fn parse(
        registry: Registry<'_>,
        new: &NewSchema,
        with_deleted: bool,
    ) -> Result<Self, RegistryError> {
        let NewSchema { schema_type, text, .. } = new;
        let prefix = new.metadata.as_ref().map(Metadata::to_prefix).unwrap_or_default();
        let text_bytes = prefix.len() + text.len();
        if text_bytes > TEXT_BYTES_MAX || new.references.len() > REFERENCES_MAX {
            return Err(RegistryError::TooLarge(format!(
                "the limits are {TEXT_BYTES_MAX} bytes and {REFERENCES_MAX} references"
            )));
        }
        let references = find_references(registry, new, with_deleted)?;
        let (schema, _) = cache::parse(registry, *schema_type, text, &references)?;
        let identity = format!("{prefix}{}", schema.canonical());
        let digest = digest(*schema_type, &identity, &references);
        let stored = StoredSchema { schema_type: *schema_type, references, digest, text_bytes };
        Ok(Self { schema, stored, prefix })
    }

    /// Returns the newest version of a subject that has this schema, preferring an exact match.
    pub(super) fn find(
        &self,
        registry: Registry<'_>,
        cache: &SchemaCache,
        subject: &Subject,
        new: &NewSchema,
        with_deleted: bool,
    ) -> Result<Option<Version>, RegistryError> {
        let versions = subject.versions.iter().rev().filter(|one| with_deleted || !one.is_deleted);
        for version in versions.clone() {
            if registry.schema(version.id)?.digest == self.stored.digest {
                return Ok(Some(*version));
            }
        }
        let normalizes = new.schema_type == Format::Protobuf
            && (new.normalize || registry.policy(subject)?.normalize == Some(true));
        let identify = |schema: &Schema, stored: &StoredSchema| {
            let text = if normalizes { schema.normalized() } else { schema.canonical().into() };
            digest(stored.schema_type, &text, &stored.references)
        };
        let wanted = identify(&self.schema, &self.stored);
        for version in versions {
            let prefix = registry.metadata(version.id)?.unwrap_or_default().to_prefix();
            // A serializer knows its schema, but not the metadata that others have attached.
            let may_match = if prefix == self.prefix { normalizes } else { new.metadata.is_none() };
            if may_match {
                let schema = cache.get(registry, version.id)?;
                if identify(&schema, &registry.schema(version.id)?) == wanted {
                    return Ok(Some(*version));
                }
            }
        }
        Ok(None)
    }

    /// Returns the reasons why this schema cannot follow `only`, or else the versions that the
    /// subject's compatibility level covers. They describe the newest version that conflicts.
    pub(super) fn incompatibilities(
        &self,
        registry: Registry<'_>,
        cache: &SchemaCache,
        subject: &Subject,
        only: Option<Version>,
    ) -> Result<Vec<String>, RegistryError> {
        let level = registry.policy(subject)?.compatibility.unwrap_or_default();
        let count = if level.is_transitive() { usize::MAX } else { 1 };
        let covered = || subject.live().rev().take(count).collect::<Vec<_>>();
        let mut reasons = Vec::new();
        for Version { number, id, .. } in only.map_or_else(covered, |version| vec![version]) {
            if level.is_backward() {
                let found = can_read(&self.schema, &*cache.get(registry, id)?).into_iter();
                reasons.extend(found.map(|why| format!("it cannot read version {number}: {why}")));
            }
            if level.is_forward() {
                let found = can_read(&*cache.get(registry, id)?, &self.schema).into_iter();
                reasons.extend(found.map(|why| format!("version {number} cannot read it: {why}")));
            }
            if !reasons.is_empty() {
                break;
            }
        }
        reasons.truncate(REASONS_MAX);
        Ok(reasons)
    }
}

impl NewSchema {
    /// Returns whether an existing version has the id and the number that the client asks for.
    pub(super) fn is_satisfied_by(&self, id: u32, version: u32) -> bool {
        self.id.is_none_or(|wanted| wanted == id)
            && self.version.is_none_or(|wanted| wanted == version)
    }
}

/// Adds a schema to a subject, unless it is there. Returns the schema's id, which is the same in
/// every subject.
pub(super) fn register(
    edit: &mut Edit<'_>,
    cache: &SchemaCache,
    name: &SubjectName,
    new: &NewSchema,
) -> Result<u32, RegistryError> {
    let registry = edit.registry;
    let mut subject = registry.subject(name)?;
    let mut candidate = Candidate::parse(registry, new, false)?;
    let existing = candidate.find(registry, cache, &subject, new, false)?;
    if let Some(existing) = existing.filter(|one| new.is_satisfied_by(one.id, one.number)) {
        return Ok(existing.id);
    }
    let refuse =
        |reason: &str| Err(RegistryError::NotPermitted(format!("subject '{name}' {reason}")));
    if let (None, None, Some(latest)) = (&new.metadata, new.id, subject.live().next_back())
        && let metadata @ Some(_) = registry.metadata(latest.id)?
    {
        candidate = Candidate::parse(registry, &NewSchema { metadata, ..new.clone() }, false)?;
    }
    let next = subject.versions.last().map_or(1, |last| last.number + 1);
    let number = new.version.unwrap_or(next);
    let id = match (registry.policy(&subject)?.mode.unwrap_or_default(), new.id) {
        (Mode::ReadOnly, _) => return refuse("is in read-only mode"),
        (Mode::Import, None) => return refuse("is in import mode, so the schema needs an id"),
        (Mode::Import, Some(id)) => id,
        (Mode::ReadWrite, Some(_)) => return refuse("accepts an id only in import mode"),
        (Mode::ReadWrite, None) if number != next => {
            return refuse(&format!("expects version {next} next, not {number}"));
        }
        (Mode::ReadWrite, None) => {
            let reasons = candidate.incompatibilities(registry, cache, &subject, None)?;
            if !reasons.is_empty() {
                return Err(RegistryError::Incompatible(name.to_string(), reasons));
            }
            registry.id_of(candidate.stored.digest)?.unwrap_or(registry.state()?.last_id + 1)
        }
    };
    if id > NUMBER_MAX || number > NUMBER_MAX {
        return refuse(&format!("cannot have an id or a version above {NUMBER_MAX}"));
    }
    let Err(place) = subject.versions.binary_search_by_key(&number, |one| one.number) else {
        return refuse(&format!("already has a version {number}"));
    };
    if registry.schema_entry(id).is_none() {
        edit.add_schema(id, &candidate.stored, &format!("{}{}", candidate.prefix, new.text))?;
    } else if registry.schema(id)?.digest != candidate.stored.digest {
        return refuse(&format!("cannot use id {id}, which belongs to another schema"));
    }
    subject.versions.insert(place, Version { number, id, is_deleted: false });
    edit.put_subject(&subject)?;
    Ok(id)
}

fn digest(schema_type: Format, text: &str, references: &[SchemaReference]) -> u128 {
    let named: BTreeSet<_> =
        references.iter().map(|one| (&one.name, &one.subject, one.version, one.id)).collect();
    IdHash::of(&wire::encode(&(schema_type, text, named))).0
}

fn find_references(
    registry: Registry<'_>,
    new: &NewSchema,
    with_deleted: bool,
) -> Result<Vec<SchemaReference>, RegistryError> {
    let mut found: Vec<SchemaReference> = Vec::new();
    for NewReference { name, subject, version } in &new.references {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            let rule = format!("the name of a reference must have 1 to {NAME_BYTES_MAX} bytes");
            return Err(RegistryError::InvalidSchema(rule));
        }
        let invalid =
            |why: &str| RegistryError::InvalidSchema(format!("reference '{name}': {why}"));
        if found.iter().any(|earlier| earlier.name == *name) {
            return Err(invalid("the name appears more than once"));
        }
        let version = registry.subject(subject)?.find(*version, with_deleted);
        let Version { number, id, .. } = version.map_err(|error| invalid(&error.to_string()))?;
        let schema_type = registry.schema(id)?.schema_type;
        if schema_type != new.schema_type {
            return Err(invalid(&format!("its type is {}", schema_type.name())));
        }
        let name = name.clone();
        let subject = subject.clone();
        found.push(SchemaReference { name, subject, version: number, id });
    }
    Ok(found)
}
