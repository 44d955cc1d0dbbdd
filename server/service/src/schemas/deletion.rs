//! The deletion of versions and subjects.
//!
//! A deleted version keeps its schema, so that stored messages can still be decoded. Deleting it
//! permanently is a second step, and removes the schema unless another version has it.

use std::collections::BTreeSet;

use sprawl_core::ids::TopicName;

use super::Schemas;
use super::error::RegistryError;
use super::grants::topic_of;
use super::requirement::requirements;
use super::store::{Edit, Registry};
use super::subject::{Mode, Policy, Subject, SubjectName, Version, VersionSelector};
use crate::Caller;

/// The topics of a subject, whether or not the caller may see them, and what a deletion leaves.
pub(crate) struct SubjectUse {
    /// The topics that require the subject.
    pub(crate) requiring: Vec<TopicName>,
    /// The topic after which the subject is named, if it exists and does not require it.
    pub(crate) namesake: Option<TopicName>,
    /// Whether the deletion includes a version that is not deleted yet.
    pub(crate) deletes_live_version: bool,
    /// Whether such a version remains.
    pub(crate) keeps_live_version: bool,
}

impl Schemas<'_> {
    /// Returns the use of a subject that is to be deleted, as a whole or in one `version`.
    pub(crate) async fn subject_use(
        self,
        caller: &Caller,
        name: SubjectName,
        version: Option<VersionSelector>,
    ) -> Result<SubjectUse, RegistryError> {
        self.authorize_subject_change(caller, Some(&name))?;
        self.read_registry(move |registry, _| {
            let view = registry.0;
            let subject = registry.subject(&name)?;
            subject.listed(true)?;
            let find = |selector| subject.find(selector, selector != VersionSelector::Latest);
            let chosen = version.map(find).transpose()?;
            let is_deleted = |number| chosen.is_none_or(|chosen| chosen.number == number);
            let requiring = requirements(view).remove(name.as_str()).unwrap_or_default();
            let namesake = topic_of(&name)
                .filter(|topic| view.topics.contains_key(topic) && !requiring.contains(topic));
            let deletes_live_version = subject.live().any(|one| is_deleted(one.number));
            let keeps_live_version = subject.live().any(|one| !is_deleted(one.number));
            Ok(SubjectUse { requiring, namesake, deletes_live_version, keeps_live_version })
        })
        .await
    }
}

/// Deletes all versions and the settings of a subject, and returns the numbers of the versions.
pub(super) fn delete_subject(
    edit: &mut Edit<'_>,
    name: &SubjectName,
    permanent: bool,
) -> Result<Vec<u32>, RegistryError> {
    let subject = edit.registry.subject(name)?;
    let all = subject.listed(true)?;
    let live = subject.live().collect::<Vec<_>>();
    let versions = match (permanent, live.is_empty()) {
        (false, true) => return Err(RegistryError::SubjectDeleted(name.to_string())),
        (true, false) => return Err(RegistryError::SubjectNotDeleted(name.to_string())),
        (false, false) => live,
        (true, true) => all,
    };
    let rest = delete(edit, subject, &versions, permanent)?;
    edit.put_subject(&Subject { policy: Policy::default(), ..rest })?;
    Ok(versions.iter().map(|version| version.number).collect())
}

/// Deletes one version, and returns its number.
pub(super) fn delete_version(
    edit: &mut Edit<'_>,
    name: &SubjectName,
    selector: VersionSelector,
    permanent: bool,
) -> Result<u32, RegistryError> {
    let subject = edit.registry.subject(name)?;
    let version = subject.find(selector, permanent || selector != VersionSelector::Latest)?;
    if version.is_deleted != permanent {
        let error = if permanent {
            RegistryError::VersionNotDeleted
        } else {
            RegistryError::VersionDeleted
        };
        return Err(error(name.to_string(), version.number));
    }
    let rest = delete(edit, subject, &[version], permanent)?;
    edit.put_subject(&rest)?;
    Ok(version.number)
}

/// Returns the ids of the schemas that refer to a version, unless all their versions are deleted.
pub(super) fn referrers(
    registry: Registry<'_>,
    name: &SubjectName,
    version: u32,
) -> Result<Vec<u32>, RegistryError> {
    let subjects = registry.subjects()?;
    let ids: BTreeSet<u32> = subjects.iter().flat_map(Subject::live).map(|one| one.id).collect();
    let mut referrers = Vec::new();
    for id in ids {
        let references = registry.schema(id)?.references;
        if references.iter().any(|one| one.subject == *name && one.version == version) {
            referrers.push(id);
        }
    }
    Ok(referrers)
}

/// Removes the schemas that the deletion leaves unused, and returns the subject after it.
fn delete(
    edit: &mut Edit<'_>,
    mut subject: Subject,
    versions: &[Version],
    permanent: bool,
) -> Result<Subject, RegistryError> {
    let registry = edit.registry;
    let name = subject.name.clone();
    if registry.policy(&subject)?.mode == Some(Mode::ReadOnly) {
        return Err(RegistryError::NotPermitted(format!("subject '{name}' is in read-only mode")));
    }
    let numbers: BTreeSet<u32> = versions.iter().map(|version| version.number).collect();
    if permanent {
        subject.versions.retain(|version| !numbers.contains(&version.number));
    } else {
        subject.versions.iter_mut().for_each(|one| one.is_deleted |= numbers.contains(&one.number));
    }
    let mut others = registry.subjects()?;
    others.retain(|other| other.name != name);
    // The schema of a deleted version can still be parsed, so it keeps what it refers to.
    let remaining = others.iter().chain([&subject]).flat_map(|one| &one.versions);
    let used: BTreeSet<u32> =
        remaining.filter(|one| permanent || !one.is_deleted).map(|one| one.id).collect();
    for &referrer in &used {
        let mut references = registry.schema(referrer)?.references.into_iter();
        if let Some(one) = references.find(|r| r.subject == name && numbers.contains(&r.version)) {
            let subject = name.to_string();
            let version = one.version;
            return Err(RegistryError::Referenced { subject, version, referrer });
        }
    }
    if permanent {
        let ids: BTreeSet<u32> = versions.iter().map(|version| version.id).collect();
        ids.difference(&used).try_for_each(|id| edit.remove_schema(*id))?;
    }
    Ok(subject)
}
