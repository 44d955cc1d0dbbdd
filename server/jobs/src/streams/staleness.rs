//! Finds the job or the connector that keeps a table or a stream from following its input.

use std::collections::{BTreeSet, VecDeque};

use futures_util::{StreamExt as _, future, stream};
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::jobs::{JobReply, JobRequest};
use sprawl_server_service::Caller;
use sprawl_server_service::groups::commands::{CONCURRENT_COMMANDS_MAX, REPORT_WAIT};
use tokio::time::Instant;

use super::advice::{OUTDATED_ENUM, is_change_stream};
use super::former_writers::removal;
use super::job::JobEntry;
use super::source_types::orders_outdated_enum;
use crate::{Connectors, Jobs};

impl Jobs {
    /// Says why one of these topics is stale, if its rows come from a job or a source connector.
    pub(super) async fn staleness_of_topics(
        &self,
        caller: &Caller,
        topics: &[TopicName],
    ) -> Option<String> {
        for topic in topics {
            let Some(job) = self.writer_of(topic) else {
                match self.input_stop(caller, std::slice::from_ref(topic)).await {
                    Some(reason) => return Some(format!("topic '{topic}' is stale: {reason}")),
                    None => continue,
                }
            };
            let cause = self.ask_for_stop(&job).await;
            if let Some(notice) = self.staleness(caller, &job, cause).await {
                return Some(notice);
            }
        }
        None
    }

    /// Says why a topic without its oldest messages is stale, if it holds a change stream.
    pub(super) fn staleness_of_trimmed(&self, topic: &TopicName) -> Option<String> {
        let job = self.writer_of(topic).filter(|job| is_change_stream(&job.definition))?;
        Some(format!(
            "stream '{}' is stale: its topic has lost its oldest messages, and with them the rows \
             that have not changed since",
            job.name
        ))
    }

    /// Says why a job's results are stale, given the cause that one of its tasks has named.
    pub(super) async fn staleness(
        &self,
        caller: &Caller,
        job: &JobEntry,
        cause: Option<String>,
    ) -> Option<String> {
        let reason = match cause.or_else(|| self.stop_in_catalog(job)) {
            Some(cause) => format!("its job {cause}"),
            None => self.upstream_stop(caller, job).await?,
        };
        let kind = if job.definition.is_table { "table" } else { "stream" };
        Some(format!("{kind} '{}' is stale: {reason}", job.name))
    }

    /// Describes the nearest stopped job or source among those whose output reaches this job.
    async fn upstream_stop(&self, caller: &Caller, job: &JobEntry) -> Option<String> {
        let mut checks = Vec::new();
        let mut topics: Vec<TopicName> = job.sources().into_iter().cloned().collect();
        for job in self.upstreams_of(job) {
            topics.extend(job.sources().into_iter().cloned());
            checks.push(async move {
                let cause = self.ask_for_stop(&job).await.or_else(|| self.stop_in_catalog(&job))?;
                let visible = self.service.access().visibility(caller);
                Some(match visible.is_ok_and(|it| it.has_topic(&job.definition.output)) {
                    true => format!("the upstream job '{}' {cause}", job.name),
                    false => format!("an upstream job {cause}"),
                })
            });
        }
        let mut reasons = stream::iter(checks).buffered(CONCURRENT_COMMANDS_MAX.normal());
        while let Some(reason) = reasons.next().await {
            if reason.is_some() {
                return reason;
            }
        }
        self.input_stop(caller, &topics).await
    }

    /// Describes a topic among these that has lost its writer, or whose source has stopped.
    async fn input_stop(&self, caller: &Caller, topics: &[TopicName]) -> Option<String> {
        let view = self.service.view();
        for topic in topics {
            if self.writer_of(topic).is_none()
                && let Some(cause) = removal(&view, topic)
                && !Connectors::has_source(&view, topic)
            {
                let visible = self.service.access().visibility(caller);
                return Some(match visible.is_ok_and(|it| it.has_topic(topic)) {
                    true => format!("'{topic}' is not updated, because its {cause}"),
                    false => format!("an upstream topic is not updated, because its {cause}"),
                });
            }
        }
        Connectors::source_stop(&self.service, caller, topics).await
    }

    fn upstreams_of(&self, job: &JobEntry) -> Vec<JobEntry> {
        let mut topics: VecDeque<TopicName> = job.sources().into_iter().cloned().collect();
        let mut seen = BTreeSet::new();
        let mut found = Vec::new();
        while let Some(topic) = topics.pop_front() {
            if let Some(writer) = self.writer_of(&topic)
                && seen.insert(topic)
            {
                topics.extend(writer.sources().into_iter().cloned());
                found.push(writer);
            }
        }
        found
    }

    async fn ask_for_stop(&self, job: &JobEntry) -> Option<String> {
        let nothing = JobRequest::Scan { from: Vec::new(), before: Vec::new(), count_max: 0 };
        let deadline = Instant::now() + REPORT_WAIT;
        let calls = (0..job.parallelism).map(|n| self.call_job_task(job, n, &nothing, deadline));
        let replies = future::join_all(calls.collect::<Vec<_>>()).await;
        replies.into_iter().find_map(|reply| match reply {
            Ok(JobReply::Page { stale, .. }) => stale.map(|cause| cause.to_string()),
            Ok(_) => None,
            Err(_) => Some("does not respond".to_owned()),
        })
    }

    fn stop_in_catalog(&self, job: &JobEntry) -> Option<String> {
        if job.control.is_paused {
            return Some("is paused".to_owned());
        }
        if orders_outdated_enum(&self.service.view(), &job.definition.plan) {
            return Some(OUTDATED_ENUM.to_owned());
        }
        let ownership = job.ownership(&self.service, &self.service.view());
        ownership.suspension.map(|_| "is suspended".to_owned())
    }
}
