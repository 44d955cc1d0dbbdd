//! Finds schemas by their GUID, their subject's prefix, or their properties.

use super::Schemas;
use super::error::RegistryError;
use super::guid::Guid;
use super::operations::{Deleted, SchemaInfo, TextForm, VersionInfo, describe_version};
use super::store::Registry;
use super::subject::SubjectName;
use crate::Caller;

/// The maximum size of the schemas in one list, in bytes.
const LISTED_BYTES_MAX: usize = 16 << 20;

/// Selects versions of all subjects.
#[derive(Debug, Default)]
pub struct VersionFilter {
    /// The start of the subjects' names.
    pub prefix: String,
    /// Whether to list only the latest version of each subject.
    pub latest_only: bool,
    /// The number of versions to skip.
    pub offset: usize,
    /// The maximum number of versions.
    pub limit: usize,
}

impl Schemas<'_> {
    /// Returns the schema with a GUID.
    pub async fn schema_by_guid(
        self,
        caller: &Caller,
        guid: Guid,
        form: TextForm,
    ) -> Result<SchemaInfo, RegistryError> {
        let find = || Registry(&self.service.view()).id_of(guid.0);
        if find()?.is_none() {
            self.catch_up_registry().await?;
        }
        let id = find()?.ok_or_else(|| RegistryError::NoSchema(guid.to_string()))?;
        self.schema(caller, id, form).await
    }

    /// Returns the versions that the caller may see, ordered by subject and number.
    pub async fn list_versions(
        self,
        caller: &Caller,
        filter: VersionFilter,
        deleted: Deleted,
    ) -> Result<Vec<VersionInfo>, RegistryError> {
        let granted = self.service.access().permissions(caller)?;
        self.read_registry(move |registry, cache| {
            let reader = cache.reader(registry.0, granted.as_ref());
            let mut subjects = registry.subjects()?;
            subjects.retain_mut(|subject| {
                subject.versions.retain(|one| deleted.lists(one.is_deleted));
                subject.name.as_str().starts_with(&filter.prefix)
                    && reader.has_subject(&subject.name)
            });
            let versions = subjects.iter().flat_map(|subject| {
                let older = subject.versions.len().saturating_sub(1);
                let listed =
                    subject.versions.iter().skip(if filter.latest_only { older } else { 0 });
                listed.map(move |version| (subject.name.clone(), *version))
            });
            let page: Vec<_> = versions.skip(filter.offset).take(filter.limit).collect();
            let sizes = page.iter().map(|(_, one)| registry.schema(one.id).map(|s| s.text_bytes));
            if sizes.sum::<Result<usize, _>>()? > LISTED_BYTES_MAX {
                return Err(RegistryError::NotPermitted(format!(
                    "the list has more than {LISTED_BYTES_MAX} bytes; use offset and limit"
                )));
            }
            let describe = |(name, version)| {
                describe_version(registry, cache, name, version, TextForm::Source)
            };
            page.into_iter().map(describe).collect()
        })
        .await
    }

    /// Returns the latest version of a subject whose metadata has all of the properties.
    pub async fn version_with_properties(
        self,
        caller: &Caller,
        (name, wanted): (SubjectName, Vec<(String, String)>),
        with_deleted: bool,
        form: TextForm,
    ) -> Result<VersionInfo, RegistryError> {
        self.authorize_subject_read(caller, Some(&name))?;
        self.read_registry(move |registry, cache| {
            for version in registry.subject(&name)?.listed(with_deleted)?.into_iter().rev() {
                let found = registry.metadata(version.id)?.and_then(|one| one.properties);
                let found = found.unwrap_or_default();
                if wanted.iter().all(|(key, value)| found.get(key) == Some(value)) {
                    return describe_version(registry, cache, name, version, form);
                }
            }
            Err(RegistryError::NotRegistered(name.to_string()))
        })
        .await
    }
}
