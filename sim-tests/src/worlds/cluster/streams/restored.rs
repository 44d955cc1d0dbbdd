//! The check of the jobs in a restored backup. They go on from their state, and must reach the
//! correct results for the restored inputs.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::task::JoinHandle;
use sprawl_core::tasks::jobs::JOB_PREFIX;

use super::client::Client;
use super::{
    CHANGES, CONNECTOR_TOPIC, EVENT_TOPICS, READER_STREAM, StreamsWorkload, WorkloadState,
};
use crate::invariants::streams::Query;
use crate::worlds::cluster::endpoints::RestoredCluster;

impl StreamsWorkload {
    /// Starts a client that closes all windows in a restored cluster, and reads everything back.
    pub(in crate::worlds::cluster) fn check_restored(
        &self,
        cluster: RestoredCluster<'_>,
        patience: Duration,
    ) -> JoinHandle<()> {
        let RestoredCluster { endpoints, observer, clients } = cluster;
        let counts = self.counts().into_iter().collect();
        let last_id = self.state().last_id;
        let state = WorkloadState { is_stopped: true, last_id, counts, ..WorkloadState::default() };
        let mut restored = Self {
            endpoints: endpoints.clone(),
            observer: observer.clone(),
            state: Arc::new(Mutex::new(state)),
            ..self.clone()
        };
        let exists = |topic: &str| !restored.partitions(topic).is_empty();
        let inputs = EVENT_TOPICS.into_iter().map(|(topic, _)| topic);
        let is_set_up = inputs.chain([CHANGES, CONNECTOR_TOPIC]).all(exists);
        let mut plan = (*self.plan).clone();
        plan.jobs.retain(|job| exists(&format!("{JOB_PREFIX}{}", job.query.name())));
        // The backup may precede a replacement, or lie within a move (rule V9).
        let is_resized = |query: Query| matches!(query, Query::Keyed | Query::Merged);
        plan.jobs.retain(|job| !job.query.is_replaced() && !is_resized(job.query));
        restored.plan = Arc::new(plan);
        clients.spawn(async move {
            let client = || Client::new(&restored, READER_STREAM);
            if !is_set_up {
                return;
            }
            for (topic, partitions) in EVENT_TOPICS {
                for number in 0..partitions {
                    client().run_publisher(topic, number).await;
                }
            }
            client().read_back(patience).await;
        })
    }
}
