//! The schemas that a client may read: those of its subjects, and all that they refer to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};

use sprawl_core::cluster::access::{ClusterAccess, Permissions};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{ChangeIndex, TopicName};
use sprawl_core::tasks::jobs::{JOB_PREFIX, JobDefinition};
use sprawl_schemas::wire::schema_id;

use super::cache::SchemaCache;
use super::error::RegistryError;
use super::grants;
use super::requirement::requirements;
use super::store::Registry;
use super::subject::SubjectName;
use crate::ServiceError;
use crate::quotas::lock;

/// The index of the view that was used last. Decoding asks once per message.
#[derive(Debug, Default)]
pub(super) struct IndexCache(Mutex<Arc<Index>>);

/// Inverse lookups in one view, each built on first use.
#[derive(Debug, Default)]
struct Index {
    version: ChangeIndex,
    revision: u64,
    /// Shared by the views that have the same revision of the registry.
    uses: Arc<OnceLock<SchemaUsage>>,
    /// The topics that require each subject.
    required: OnceLock<BTreeMap<String, Vec<TopicName>>>,
    /// The topics that the jobs read, by the topic of their results.
    job_sources: OnceLock<BTreeMap<TopicName, Vec<TopicName>>>,
}

#[derive(Debug, Default)]
struct SchemaUsage {
    /// The names of all subjects that have a version.
    names: BTreeSet<String>,
    /// The subjects that have each id as a version, in ascending order.
    subjects: BTreeMap<u32, Vec<SubjectName>>,
    /// The schemas that refer to each id, and to each version.
    referrers: BTreeMap<u32, Vec<u32>>,
    version_referrers: BTreeMap<(SubjectName, u32), Vec<u32>>,
}

/// A client's right to read, in one view. Without permissions, authentication is off.
pub(super) struct Reader<'a> {
    view: &'a View,
    granted: Option<&'a Permissions>,
    index: Arc<Index>,
}

impl SchemaCache {
    /// Checks that a client may read the schema that a payload names, if that exists. Otherwise it
    /// could learn any schema by decoding a message of its own.
    pub fn check_payload(
        &self,
        view: &View,
        granted: Option<&Permissions>,
        payload: &[u8],
    ) -> Result<(), ServiceError> {
        let (Some(client), Some((id, _))) = (granted, schema_id(payload)) else { return Ok(()) };
        if self.reader(view, granted).has_schema(id) || Registry(view).schema_entry(id).is_none() {
            return Ok(());
        }
        Err(ServiceError::Denied(format!("{} may not read schema {id}", client.principal())))
    }

    pub(super) fn reader<'a>(
        &self,
        view: &'a View,
        granted: Option<&'a Permissions>,
    ) -> Reader<'a> {
        let mut index = lock(&self.index().0);
        if index.version != view.version {
            let revision = Registry(view).state().map_or(0, |state| state.revision);
            let uses = if revision == index.revision { index.uses.clone() } else { Arc::default() };
            *index = Arc::new(Index { version: view.version, revision, uses, ..Index::default() });
        }
        Reader { view, granted, index: index.clone() }
    }
}

impl Reader<'_> {
    /// Returns whether the client may read a subject by its name, or as the `schema` of a topic.
    pub(super) fn has_subject(&self, subject: &SubjectName) -> bool {
        let Some(granted) = self.granted else { return true };
        grants::may_read(granted, subject) || {
            let required = self.index.required.get_or_init(|| requirements(self.view));
            let mut topics = required.get(subject.as_str()).into_iter().flatten();
            topics.any(|topic| grants::sees_messages_of(granted, topic.as_str()))
        }
    }

    pub(super) fn has_schema(&self, id: u32) -> bool {
        self.granted.is_none_or(|granted| granted.cluster() >= ClusterAccess::Monitor)
            || self.has_any(vec![id])
    }

    /// Returns whether a readable schema refers to a version, which a deserializer then fetches.
    pub(super) fn has_reference(&self, subject: &SubjectName, version: u32) -> bool {
        let referrers = self.uses().version_referrers.get(&(subject.clone(), version));
        self.has_any(referrers.cloned().unwrap_or_default())
    }

    /// Returns all subjects that have a schema as a version, in ascending order.
    pub(super) fn subjects_of(&self, id: u32) -> &[SubjectName] {
        self.uses().subjects.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Returns whether a subject exists, whether or not the client may read it.
    pub(super) fn is_subject(&self, name: &str) -> bool {
        self.uses().names.contains(name)
    }

    /// Returns the topics that the jobs read, by the topic of their results.
    pub(super) fn job_sources(&self) -> &BTreeMap<TopicName, Vec<TopicName>> {
        self.index.job_sources.get_or_init(|| find_job_sources(self.view))
    }

    fn has_any(&self, mut ids: Vec<u32>) -> bool {
        let uses = self.uses();
        let mut seen = BTreeSet::new();
        while let Some(id) = ids.pop() {
            if uses.subjects.get(&id).into_iter().flatten().any(|name| self.has_subject(name)) {
                return true;
            }
            ids.extend(
                uses.referrers.get(&id).into_iter().flatten().filter(|id| seen.insert(**id)),
            );
        }
        false
    }

    fn uses(&self) -> &SchemaUsage {
        // A corrupt registry grants nothing.
        self.index.uses.get_or_init(|| find_uses(Registry(self.view)).unwrap_or_default())
    }
}

fn find_uses(registry: Registry<'_>) -> Result<SchemaUsage, RegistryError> {
    let mut uses = SchemaUsage::default();
    for subject in registry.subjects()? {
        uses.names.extend(subject.versions.first().map(|_| subject.name.to_string()));
        for version in &subject.versions {
            uses.subjects.entry(version.id).or_default().push(subject.name.clone());
        }
    }
    let mut unvisited: Vec<u32> = uses.subjects.keys().copied().collect();
    while let Some(id) = unvisited.pop() {
        for to in registry.schema(id)?.references {
            // A mirror may have copied a referenced schema without its subject.
            if !uses.subjects.contains_key(&to.id) && !uses.referrers.contains_key(&to.id) {
                unvisited.push(to.id);
            }
            uses.referrers.entry(to.id).or_default().push(id);
            uses.version_referrers.entry((to.subject, to.version)).or_default().push(id);
        }
    }
    Ok(uses)
}

fn find_job_sources(view: &View) -> BTreeMap<TopicName, Vec<TopicName>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for job in view.topics_with_prefix(JOB_PREFIX).filter_map(|job| JobDefinition::of(view, job)) {
        found.entry(job.output.clone()).or_default().extend(job.sources().into_iter().cloned());
    }
    found
}
