//! The operations of the registry that clients can request.

use sprawl_core::streams::Part;
use sprawl_schemas::{Format, Metadata};

use super::cache::SchemaCache;
use super::error::RegistryError;
use super::guid::Guid;
use super::policy::Config;
use super::registration::{self, Candidate, NewSchema};
use super::runner::Lane;
use super::store::{Registry, SchemaReference};
use super::subject::{Compatibility, Mode, SubjectName, Version, VersionSelector};
use super::{Schemas, deletion, policy};
use crate::authorization::Need;
use crate::{Caller, ServiceError};

type Outcome<T> = Result<T, RegistryError>;

/// A registered schema.
pub struct SchemaInfo {
    /// The id that payloads carry.
    pub id: u32,
    /// The id that headers carry.
    pub guid: Guid,
    /// The tags and properties of the schema.
    pub metadata: Option<Metadata>,
    /// The language of the schema.
    pub schema_type: Format,
    /// The source text of the schema.
    pub text: String,
    /// The schemas that this one imports.
    pub references: Vec<SchemaReference>,
}

/// A version of a subject.
pub struct VersionInfo {
    /// The name of the subject.
    pub subject: SubjectName,
    /// The version in that subject.
    pub version: u32,
    /// The schema of this version.
    pub schema: SchemaInfo,
}

/// The form in which the text of a Protobuf schema is returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextForm {
    /// The source text.
    Source,
    /// A `FileDescriptorProto` in base64.
    Serialized,
}

/// The treatment of deleted versions and subjects in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deleted {
    /// Omits soft-deleted entries.
    Excluded,
    /// Lists them with the others.
    Included,
    /// Lists only them.
    Only,
}

impl Deleted {
    pub(super) fn lists(self, is_deleted: bool) -> bool {
        self == Self::Included || is_deleted == (self == Self::Only)
    }
}

impl Schemas<'_> {
    /// Returns the schema with an id.
    pub async fn schema(self, caller: &Caller, id: u32, form: TextForm) -> Outcome<SchemaInfo> {
        self.find_readable_schema(caller, id).await?;
        self.with_registry(Lane::Requests, move |registry, cache| {
            describe_schema(registry, cache, id, form)
        })
        .await?
    }

    /// Converts JSON to a payload in the wire format of a schema.
    pub async fn encode_payload(self, caller: &Caller, id: u32, json: String) -> Outcome<Vec<u8>> {
        self.find_readable_schema(caller, id).await?;
        let encoded = self.with_registry(Lane::Requests, move |registry, cache| {
            cache.encode(registry.0, id, Part::plain(&json))
        });
        encoded.await?.map_err(|error| ServiceError::invalid("payload", error).into())
    }

    /// Returns the subjects and versions that have a schema, as far as the caller may see them.
    pub async fn schema_versions(
        self,
        caller: &Caller,
        id: u32,
        deleted: Deleted,
    ) -> Outcome<Vec<(SubjectName, u32)>> {
        self.find_readable_schema(caller, id).await?;
        let granted = self.service.access().permissions(caller)?;
        self.read_registry(move |registry, cache| {
            let reader = cache.reader(registry.0, granted.as_ref());
            registry.schema(id)?;
            let mut found = Vec::new();
            for subject in registry.subjects()? {
                let versions = subject.versions.iter();
                let listed = versions.filter(|one| one.id == id && deleted.lists(one.is_deleted));
                found.extend(listed.map(|version| (subject.name.clone(), version.number)));
            }
            found.retain(|(name, _)| reader.has_subject(name));
            Ok(found)
        })
        .await
    }

    /// Returns the subjects that the caller may see, ordered by name.
    pub async fn subjects(self, caller: &Caller, deleted: Deleted) -> Outcome<Vec<SubjectName>> {
        let granted = self.service.access().permissions(caller)?;
        self.read_registry(move |registry, cache| {
            let reader = cache.reader(registry.0, granted.as_ref());
            let mut subjects = registry.subjects()?;
            subjects.retain(|subject| {
                !subject.versions.is_empty()
                    && deleted.lists(subject.live().next().is_none())
                    && reader.has_subject(&subject.name)
            });
            Ok(subjects.into_iter().map(|subject| subject.name).collect())
        })
        .await
    }

    /// Returns the numbers of a subject's versions, in ascending order.
    pub async fn subject_versions(
        self,
        caller: &Caller,
        name: SubjectName,
        deleted: Deleted,
    ) -> Outcome<Vec<u32>> {
        self.authorize_subject_read(caller, Some(&name))?;
        self.read_registry(move |registry, _| {
            let versions = registry.subject(&name)?.listed(deleted != Deleted::Excluded)?;
            let listed = versions.iter().filter(|version| deleted.lists(version.is_deleted));
            Ok(listed.map(|version| version.number).collect())
        })
        .await
    }

    /// Returns one version of a subject.
    pub async fn subject_version(
        self,
        caller: &Caller,
        (name, selector): (SubjectName, VersionSelector),
        with_deleted: bool,
        form: TextForm,
    ) -> Outcome<VersionInfo> {
        let view = self.service.view();
        let granted = self.service.access().permissions(caller)?;
        if !self.cache().reader(&view, granted.as_ref()).has_subject(&name) {
            // The schema that refers to this version may be new.
            self.service.catch_up_view().await;
            self.authorize_version_read(caller, &name, selector)?;
        }
        self.read_registry(move |registry, cache| {
            let version = registry.subject(&name)?.find(selector, with_deleted)?;
            describe_version(registry, cache, name, version, form)
        })
        .await
    }

    /// Returns the ids of the readable schemas that refer to a version.
    pub async fn referring_schemas(
        self,
        caller: &Caller,
        (name, selector): (SubjectName, VersionSelector),
    ) -> Outcome<Vec<u32>> {
        self.authorize_subject_read(caller, Some(&name))?;
        let granted = self.service.access().permissions(caller)?;
        self.read_registry(move |registry, cache| {
            let version = registry.subject(&name)?.find(selector, true)?;
            let mut ids = deletion::referrers(registry, &name, version.number)?;
            let reader = cache.reader(registry.0, granted.as_ref());
            ids.retain(|id| reader.has_schema(*id));
            Ok(ids)
        })
        .await
    }

    /// Returns the version of a subject that has a schema.
    pub async fn look_up_schema(
        self,
        caller: &Caller,
        (name, new): (SubjectName, NewSchema),
        with_deleted: bool,
        form: TextForm,
    ) -> Outcome<VersionInfo> {
        self.authorize_reads(caller, &name, &new)?;
        self.read_registry(move |registry, cache| {
            let subject = registry.subject(&name)?;
            subject.listed(with_deleted)?;
            let candidate = Candidate::parse(registry, &new, with_deleted)?;
            let version = candidate.find(registry, cache, &subject, &new, with_deleted)?;
            let version = version.ok_or_else(|| RegistryError::NotRegistered(name.to_string()))?;
            describe_version(registry, cache, name, version, form)
        })
        .await
    }

    /// Returns the reasons why a schema cannot follow one version of a subject or, without one, the
    /// versions that its compatibility level covers.
    pub async fn check_compatibility(
        self,
        caller: &Caller,
        (name, new): (SubjectName, NewSchema),
        selector: Option<VersionSelector>,
    ) -> Outcome<Vec<String>> {
        self.authorize_reads(caller, &name, &new)?;
        self.read_registry(move |registry, cache| {
            let subject = registry.subject(&name)?;
            let only = match selector {
                Some(VersionSelector::Latest) => subject.live().next_back(),
                Some(number) => Some(subject.find(number, false)?),
                None => None,
            };
            let candidate = Candidate::parse(registry, &new, false)?;
            candidate.incompatibilities(registry, cache, &subject, only)
        })
        .await
    }

    /// Adds a schema to a subject, unless it is there, and returns its id.
    pub async fn register_schema(
        self,
        caller: &Caller,
        (name, new): (SubjectName, NewSchema),
    ) -> Outcome<u32> {
        // Serializers register the files that they import, which changes nothing if they exist.
        if name.as_str().ends_with("-value") || name.as_str().ends_with("-key") {
            self.authorize_registration(caller, &name)?;
        }
        self.authorize_reads(caller, &name, &new)?;
        // Every producer registers its schemas when it starts, which must not need a write.
        let lookup = (name.clone(), new.clone());
        if let Ok(found) = self.look_up_schema(caller, lookup, false, TextForm::Source).await
            && new.is_satisfied_by(found.schema.id, found.version)
        {
            return Ok(found.schema.id);
        }
        self.authorize_registration(caller, &name)?;
        // All subjects share the ids.
        if new.id.is_some() {
            self.service.access().authorize(caller, Need::ADMIN)?;
        }
        self.edit_registry(caller, move |edit, cache| {
            registration::register(edit, cache, &name, &new)
        })
        .await
    }

    /// Deletes all versions of a subject, and returns their numbers.
    pub async fn delete_subject(
        self,
        caller: &Caller,
        name: SubjectName,
        permanent: bool,
    ) -> Outcome<Vec<u32>> {
        self.authorize_subject_change(caller, Some(&name))?;
        self.edit_registry(caller, move |edit, _| deletion::delete_subject(edit, &name, permanent))
            .await
    }

    /// Deletes one version of a subject, and returns its number.
    pub async fn delete_subject_version(
        self,
        caller: &Caller,
        (name, selector): (SubjectName, VersionSelector),
        permanent: bool,
    ) -> Outcome<u32> {
        self.authorize_subject_change(caller, Some(&name))?;
        self.edit_registry(caller, move |edit, _| {
            deletion::delete_version(edit, &name, selector, permanent)
        })
        .await
    }

    /// Returns the configuration of a subject or of the registry. With `inherit`, a subject without
    /// one has that of the registry.
    pub async fn registry_config(
        self,
        caller: &Caller,
        name: Option<SubjectName>,
        inherit: bool,
    ) -> Outcome<Config> {
        self.authorize_subject_read(caller, name.as_ref())?;
        self.read_registry(move |registry, _| {
            let config = policy::config(registry, name.as_ref(), inherit)?;
            config.ok_or_else(|| RegistryError::NoCompatibility(label(name.as_ref())))
        })
        .await
    }

    /// Changes the given parts of the configuration of a subject or of the registry, and returns
    /// the compatibility level that then applies.
    pub async fn set_registry_config(
        self,
        caller: &Caller,
        name: Option<SubjectName>,
        level: Option<Compatibility>,
        normalize: Option<bool>,
    ) -> Outcome<Compatibility> {
        self.authorize_subject_change(caller, name.as_ref())?;
        self.edit_registry(caller, move |edit, _| {
            policy::set_config(edit, name.as_ref(), level, normalize)
        })
        .await
    }

    /// Removes the configuration of a subject or of the registry, and returns it.
    pub async fn remove_registry_config(
        self,
        caller: &Caller,
        name: Option<SubjectName>,
    ) -> Outcome<Config> {
        self.authorize_subject_change(caller, name.as_ref())?;
        self.edit_registry(caller, move |edit, _| {
            let removed = policy::remove_config(edit, name.as_ref())?;
            removed.ok_or_else(|| RegistryError::NoCompatibility(label(name.as_ref())))
        })
        .await
    }

    /// Returns the mode of a subject or of the registry. With `inherit`, a subject without one has
    /// that of the registry.
    pub async fn registry_mode(
        self,
        caller: &Caller,
        name: Option<SubjectName>,
        inherit: bool,
    ) -> Outcome<Mode> {
        self.authorize_subject_read(caller, name.as_ref())?;
        self.read_registry(move |registry, _| {
            let mode = policy::read(registry, name.as_ref(), inherit)?.mode;
            mode.ok_or_else(|| RegistryError::NoMode(label(name.as_ref())))
        })
        .await
    }

    /// Sets or removes the mode of a subject or of the registry, and returns the previous one.
    pub async fn set_registry_mode(
        self,
        caller: &Caller,
        name: Option<SubjectName>,
        mode: Option<Mode>,
        force: bool,
    ) -> Outcome<Option<Mode>> {
        self.authorize_subject_change(caller, name.as_ref())?;
        self.edit_registry(caller, move |edit, _| {
            policy::set_mode(edit, name.as_ref(), mode, force)
        })
        .await
    }

    /// Checks that a schema exists, and that the caller may read it.
    async fn find_readable_schema(self, caller: &Caller, id: u32) -> Outcome<()> {
        let view = self.service.view();
        let granted = self.service.access().permissions(caller)?;
        // A schema never changes, so only a refusal needs a newer view.
        if Registry(&view).schema_entry(id).is_none()
            || !self.cache().reader(&view, granted.as_ref()).has_schema(id)
        {
            self.catch_up_registry().await?;
            Registry(&self.service.view()).schema(id)?;
            self.authorize_schema_read(caller, id)?;
        }
        Ok(())
    }

    /// Checks that the caller may read a subject, and those to which a schema refers.
    fn authorize_reads(self, caller: &Caller, name: &SubjectName, new: &NewSchema) -> Outcome<()> {
        let mut names = new.references.iter().map(|reference| &reference.subject).chain([name]);
        Ok(names.try_for_each(|name| self.authorize_subject_read(caller, Some(name)))?)
    }
}

fn label(name: Option<&SubjectName>) -> String {
    name.map(ToString::to_string).unwrap_or_default()
}

fn describe_schema(
    registry: Registry<'_>,
    cache: &SchemaCache,
    id: u32,
    form: TextForm,
) -> Outcome<SchemaInfo> {
    let stored = registry.schema(id)?;
    let schema = cache.get(registry, id)?;
    let text = if form == TextForm::Serialized { schema.serialized() } else { None };
    let text = text.unwrap_or_else(|| schema.text()).to_owned();
    let guid = Guid(stored.digest);
    let metadata = registry.metadata(id)?;
    Ok(SchemaInfo {
        id,
        guid,
        metadata,
        schema_type: stored.schema_type,
        text,
        references: stored.references,
    })
}

pub(super) fn describe_version(
    registry: Registry<'_>,
    cache: &SchemaCache,
    subject: SubjectName,
    version: Version,
    form: TextForm,
) -> Outcome<VersionInfo> {
    let schema = describe_schema(registry, cache, version.id, form)?;
    Ok(VersionInfo { subject, version: version.number, schema })
}
