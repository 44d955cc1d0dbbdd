//! Copies schemas and subjects from one cluster to another, under their ids.
//!
//! A copy only adds: it never changes a schema or a version that exists here. So two clusters can
//! copy from each other, and a clash is reported instead of resolved.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sprawl_core::cluster::metadata::{CatalogChange, View};

use super::Schemas;
use super::error::RegistryError;
use super::store::{Edit, Registry, StoredSchema};
use super::subject::{Policy, Subject};
use crate::{Caller, ServiceError};

/// The subjects of a registry, with the digest of each schema that they use. This is sent between
/// clusters: add no fields.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExportedSubjects {
    subjects: Vec<Subject>,
    digests: BTreeMap<u32, u128>,
}

/// A schema with its text. This is sent between clusters: add no fields.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExportedSchema(StoredSchema, String);

impl Schemas<'_> {
    /// Returns a number that changes with the registry.
    pub fn schema_revision(self) -> u64 {
        Registry(&self.service.view()).state().map_or(0, |state| state.revision)
    }

    /// Returns the subjects that the caller may read.
    pub fn export_subjects(self, caller: &Caller) -> Result<ExportedSubjects, ServiceError> {
        let view = self.service.view();
        let mut subjects = Registry(&view).subjects().map_err(into_error)?;
        let granted = self.service.access().permissions(caller)?;
        let reader = self.cache().reader(&view, granted.as_ref());
        // Deserializers fetch referenced versions by their subjects, so the copy needs those too.
        subjects.retain_mut(|Subject { name, versions, .. }| {
            reader.has_subject(name) || {
                versions.retain(|version| reader.has_reference(name, version.number));
                !versions.is_empty()
            }
        });
        with_digests(Registry(&view), subjects)
    }

    /// Returns a schema in the form that a mirror copies.
    pub fn export_schema(self, caller: &Caller, id: u32) -> Result<ExportedSchema, ServiceError> {
        self.authorize_schema_read(caller, id)?;
        read_schema(Registry(&self.service.view()), id)
    }

    /// Returns the ids of the source's schemas that this registry lacks, ascending.
    pub fn missing_schemas(self, source: &ExportedSubjects) -> Vec<u32> {
        let view = self.service.view();
        source
            .digests
            .keys()
            .copied()
            .filter(|id| Registry(&view).schema_entry(*id).is_none())
            .collect()
    }

    /// Stores a schema of another cluster under the same id.
    pub async fn import_schema(self, id: u32, source: &ExportedSchema) -> Result<(), ServiceError> {
        let ExportedSchema(schema, text) = source;
        let schema = StoredSchema { text_bytes: text.len(), ..schema.clone() };
        self.edit_imported(|edit| match edit.registry.schema_entry(id) {
            None => edit.add_schema(id, &schema, text),
            Some(_) => Ok(()),
        })
        .await
    }

    /// Adds the versions that are missing here. Reports the first clash, after it has handled the
    /// other subjects.
    pub async fn import_subjects(self, source: &ExportedSubjects) -> Result<(), ServiceError> {
        let mut result = Ok(());
        for subject in &source.subjects {
            let merge = |registry: Registry<'_>| merged(registry, subject, &source.digests);
            let is_current = {
                let view = self.service.view();
                merge(Registry(&view))
                    .ok()
                    .zip(Registry(&view).subject(&subject.name).ok())
                    .is_some_and(|(new, old)| new == old)
            };
            if !is_current {
                let stored =
                    self.edit_imported(|edit| edit.put_subject(&merge(edit.registry)?)).await;
                result = result.and(stored);
            }
        }
        result
    }

    /// Adds the registry in another cluster's metadata backup.
    pub async fn restore_schemas(self, backup: &View) -> Result<(), ServiceError> {
        let archived = Registry(backup);
        let state = archived.state().map_err(into_error)?;
        self.edit_imported(|edit| {
            // Restored messages may still name the ids of deleted schemas.
            edit.reserve_ids(state.last_id);
            if edit.registry.state()?.policy == Policy::default() {
                edit.put_policy(state.policy);
            }
            Ok(())
        })
        .await?;
        let subjects = with_digests(archived, archived.subjects().map_err(into_error)?)?;
        for id in self.missing_schemas(&subjects) {
            self.import_schema(id, &read_schema(archived, id)?).await?;
        }
        self.import_subjects(&subjects).await
    }

    async fn edit_imported(
        self,
        change: impl Fn(&mut Edit<'_>) -> Result<(), RegistryError>,
    ) -> Result<(), ServiceError> {
        self.service
            .edit_catalog(|view| {
                let mut edit = Edit::new(Registry(view)).map_err(into_error)?;
                change(&mut edit).map_err(into_error)?;
                // A copy holds the schemas of many principals, so it may use the whole reserve.
                edit.check_share(|_| false).map_err(into_error)?;
                Ok((CatalogChange { updates: edit.finish(), topics: Vec::new() }, ()))
            })
            .await
    }
}

/// Returns the number of schemas in a view.
pub fn count_schemas(view: &View) -> u64 {
    Registry(view).state().map_or(0, |state| state.schemas)
}

fn with_digests(
    registry: Registry<'_>,
    subjects: Vec<Subject>,
) -> Result<ExportedSubjects, ServiceError> {
    let mut digests = BTreeMap::new();
    let versions = subjects.iter().flat_map(|subject| &subject.versions);
    let mut unvisited: Vec<u32> = versions.map(|version| version.id).collect();
    while let Some(id) = unvisited.pop() {
        let schema = registry.schema(id).map_err(into_error)?;
        if digests.insert(id, schema.digest).is_none() {
            unvisited.extend(schema.references.iter().map(|reference| reference.id));
        }
    }
    Ok(ExportedSubjects { subjects, digests })
}

fn read_schema(registry: Registry<'_>, id: u32) -> Result<ExportedSchema, ServiceError> {
    let schema = registry.schema(id).map_err(into_error)?;
    let text = registry.stored_text(id, &schema).map_err(into_error)?;
    Ok(ExportedSchema(schema, text))
}

/// Returns the local subject with the source's versions. A version that either side has deleted is
/// deleted.
fn merged(
    registry: Registry<'_>,
    source: &Subject,
    digests: &BTreeMap<u32, u128>,
) -> Result<Subject, RegistryError> {
    let mut subject = registry.subject(&source.name)?;
    for version in &source.versions {
        let own = subject.versions.iter_mut().find(|own| own.number == version.number);
        let is_same = digests.get(&version.id) == Some(&registry.schema(version.id)?.digest);
        if !is_same || own.as_ref().is_some_and(|own| own.id != version.id) {
            return Err(RegistryError::NotPermitted(format!(
                "version {} of subject '{}', or its schema id {}, has another schema here",
                version.number, source.name, version.id
            )));
        }
        match own {
            Some(own) => own.is_deleted |= version.is_deleted,
            None => subject.versions.push(*version),
        }
    }
    subject.versions.sort_by_key(|version| version.number);
    if subject.policy == Policy::default() {
        subject.policy = source.policy;
    }
    Ok(subject)
}

fn into_error(error: RegistryError) -> ServiceError {
    ServiceError::Conflict(format!("cannot copy schemas: {error}"))
}
