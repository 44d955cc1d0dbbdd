//! Jobs as the metadata describes them, and the permissions that they need.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use sprawl_core::cluster::access::{Action, Owner};
use sprawl_core::cluster::metadata::{SettingKey, View};
use sprawl_core::ids::{ChangeIndex, TopicName};
use sprawl_core::tasks::jobs::{JOB_PREFIX, JobControl, JobDefinition, JobRevision, job_topic};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::owners::ActorStatus;
use sprawl_server_service::{Caller, Service, ServiceError};

use crate::Jobs;

/// The words for a job's topic in a denial, if the caller may not see the topic.
pub(super) const UNNAMED_TOPIC: &str = "a topic of the job";

/// The maximum length of the name of a job or a function.
const NAME_BYTES_MAX: usize = 100;

/// A job in one view.
#[derive(Clone, Debug)]
pub struct JobEntry {
    pub name: String,
    /// The topic that holds the state of the tasks.
    pub(super) topic: TopicName,
    pub definition: Arc<JobDefinition>,
    pub revision: JobRevision,
    pub control: JobControl,
    pub(super) owner: Option<Owner>,
    /// The number of tasks.
    pub parallelism: u32,
}

/// The jobs of one view by their output topics, so that a lookup does not decode every definition.
pub(super) type WriterCache = Mutex<(ChangeIndex, BTreeMap<TopicName, JobEntry>)>;

impl JobEntry {
    /// Finds a job by its name.
    pub(super) fn find(view: &View, name: &str) -> Option<Self> {
        Self::of_topic(view, &job_topic(name)?)
    }

    /// Returns all jobs, sorted by name.
    pub(super) fn all(view: &View) -> impl Iterator<Item = Self> {
        view.topics_with_prefix(JOB_PREFIX).filter_map(|topic| Self::of_topic(view, topic))
    }

    pub(super) fn of_topic(view: &View, topic: &TopicName) -> Option<Self> {
        Some(Self {
            name: topic.as_str().strip_prefix(JOB_PREFIX)?.to_owned(),
            topic: topic.clone(),
            definition: Arc::new(JobDefinition::of(view, topic)?),
            revision: JobRevision::of(view, topic),
            control: JobControl::of(view, topic)?,
            owner: view.settings.owner_at(&SettingKey::task_owner(topic)),
            parallelism: view.topics.get(topic)?.partitions.len() as u32,
        })
    }

    /// Checks the job against its owner's grants and quotas.
    pub(super) fn ownership(&self, service: &Service, view: &View) -> ActorStatus {
        service.actors().status(self.definition.actor(view, &self.topic), self.control.is_paused)
    }

    /// Returns the topics that the job reads, each once.
    pub fn sources(&self) -> Vec<&TopicName> {
        self.definition.sources()
    }
}

impl Jobs {
    /// Finds the job that writes its results to a topic.
    pub(super) fn writer_of(&self, topic: &TopicName) -> Option<JobEntry> {
        let mut cache = self.state.writers.lock().unwrap_or_else(PoisonError::into_inner);
        let view = self.service.view();
        if cache.0 != view.version {
            let jobs = JobEntry::all(&view).map(|job| (job.definition.output.clone(), job));
            *cache = (view.version, jobs.collect());
        }
        cache.1.get(topic).cloned()
    }

    /// Finds a job, and checks a permission on its output topic. For a job that does not exist, the
    /// permission is checked on the topic of the same name, so a denial reveals nothing.
    pub(super) fn authorized_job(
        &self,
        caller: &Caller,
        view: &View,
        name: &str,
        need: fn(&str) -> Need<'_>,
    ) -> Result<Option<JobEntry>, ServiceError> {
        check_name(name)?;
        let job = JobEntry::find(view, name);
        let topic = job.as_ref().map_or(name, |job| job.definition.output.as_str());
        self.service.access().authorize_unnamed(caller, need(topic), topic, UNNAMED_TOPIC)?;
        Ok(job)
    }

    /// Checks that the caller may do all that a job of its own statement does.
    pub(super) fn authorize_job_change(
        &self,
        caller: &Caller,
        definition: &JobDefinition,
    ) -> Result<(), ServiceError> {
        for (action, topic) in uses(definition) {
            self.service.access().authorize(caller, Need::Topics(action, topic))?;
        }
        Ok(())
    }

    /// Checks that the caller may manage and write the topics that an existing job writes and,
    /// `with_inputs`, consume those that it reads.
    pub(super) fn authorize_existing_job(
        &self,
        caller: &Caller,
        definition: &JobDefinition,
        with_inputs: bool,
    ) -> Result<(), ServiceError> {
        for (action, topic) in uses(definition) {
            if with_inputs || action != Action::Consume {
                let need = Need::Topics(action, topic);
                self.service.access().authorize_unnamed(caller, need, topic, UNNAMED_TOPIC)?;
            }
        }
        Ok(())
    }
}

/// Returns the actions of a job, each with its topic.
fn uses(definition: &JobDefinition) -> Vec<(Action, &str)> {
    let mut uses = Vec::new();
    for source in definition.plan.sources() {
        uses.push((Action::Consume, source.topic.as_str()));
    }
    for topic in [&definition.output, &definition.errors] {
        uses.push((Action::Manage, topic.as_str()));
        uses.push((Action::Publish, topic.as_str()));
    }
    uses
}

/// Checks the name of a job or a function.
pub fn check_name(name: &str) -> Result<(), ServiceError> {
    name.parse::<TopicName>().map_err(|error| ServiceError::invalid("name", error))?;
    if name.len() > NAME_BYTES_MAX || name.starts_with('_') {
        let reason =
            format!("must have at most {NAME_BYTES_MAX} characters, and not begin with '_'");
        return Err(ServiceError::invalid("name", reason));
    }
    Ok(())
}

pub(super) fn no_job(name: &str) -> ServiceError {
    ServiceError::NotFound(format!("job '{name}' does not exist"))
}
