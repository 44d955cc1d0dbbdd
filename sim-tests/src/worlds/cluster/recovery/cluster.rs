//! A cluster with one partition, and its requests. Each is idempotent, and is repeated until it
//! succeeds.

use std::time::Duration;

use sprawl_core::broker::command::{Command, PartitionCommand};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::{LocalRequest, ProducerBatch, Request, Response};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_io::handle::NodeHandle;
use sprawl_io::raft::recover::recover;
use tokio::time::{Instant, sleep, timeout};

use crate::invariants::wording;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::messaging::fetch;
use crate::worlds::cluster::observer::ClusterObserver;

pub(super) const TOPIC: &str = "recovered";
/// Time limit for each step.
pub(super) const STEP_LIMIT: Duration = Duration::from_secs(60);
pub(super) const BACKOFF: Duration = Duration::from_millis(100);
/// Most messages per fetch or pull.
pub(super) const PAGE: usize = 100;

#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) machines: Vec<Machine>,
    pub(super) observer: ClusterObserver,
}

impl Cluster {
    /// Returns the first running node.
    pub(super) fn node(&self) -> Result<NodeHandle, String> {
        self.machines.iter().find_map(Machine::handle).ok_or_else(|| {
            let exits = self.machines.iter().filter_map(Machine::exit);
            let exits = exits.map(|exit| format!("machine {} ({})", exit.machine, exit.reason));
            format!("no node runs; these have exited: {}", wording::list(exits))
        })
    }

    pub(super) fn kill(&self) {
        self.machines.iter().for_each(|machine| machine.kill(false));
    }

    /// Waits until all nodes vote, and the cluster serves data.
    pub(super) async fn await_ready(&self) -> Result<(), String> {
        retry("form a cluster", || async move {
            let view = self.node()?.view();
            let count = self.machines.len();
            let voters = self.observer.voters();
            let do_all_vote = voters.iter().all(|set| set.len() == count);
            if view.nodes.len() == count && do_all_vote && view.level >= OLDEST_LEVEL {
                return Ok(());
            }
            Err(format!(
                "it has level {} and the voters {}",
                view.level,
                wording::in_words(&voters)
            ))
        })
        .await
    }

    /// Kills all nodes, and runs an unsafe recovery on one that has no replica. Returns the lost
    /// partition.
    pub(super) async fn lose_quorum(&self) -> Result<PartitionId, String> {
        let survivor = retry("choose a survivor", || async move { self.survivor() }).await?;
        self.kill();
        self.observer.on_unsafe_recovery([survivor.number].into_iter());
        let recovered = recover(&survivor.disk(), &[]).await;
        recovered.map_err(|error| format!("the unsafe recovery failed: {error}"))?;
        // The runtime releases the ports of a killed process at its next turn.
        sleep(BACKOFF).await;
        survivor.start();
        retry("continue without a quorum", || async move {
            let node = self.node()?;
            let view = node.view();
            let partition = view.partition_number(&topic_name(), 0).ok_or("the topic is gone")?;
            if !view.nodes.has_registered(node.identity().disk, node.identity().boot) {
                return Err("the survivor has not registered".to_owned());
            }
            if !view.is_lost(partition) {
                return Err("the partition does not count as lost".to_owned());
            }
            Ok(partition.id)
        })
        .await
    }

    pub(super) async fn control(&self, request: ControlRequest) -> Result<(), String> {
        let request = &request;
        retry("change the metadata", || async move {
            let node = self.node()?;
            let response = node.control(request.clone()).await;
            if matches!(response, ControlResponse::Done | ControlResponse::Subscribed { .. }) {
                return Ok(());
            }
            Err(format!("{} got {}", wording::in_words(request), wording::in_words(&response)))
        })
        .await
    }

    pub(super) async fn command(&self, command: Command) -> Result<(), String> {
        let command = &PartitionCommand { topic: topic_name(), partition: 0, command };
        retry("run a command", || async move {
            let (leader, _) = self.leader()?;
            require_success(&leader.request(Request::Command(Box::new(command.clone()))).await)
        })
        .await
    }

    pub(super) async fn produce(&self, batch: &ProducerBatch) -> Result<(), String> {
        retry("append a batch", || async move {
            let (leader, partition) = self.leader()?;
            let request = LocalRequest::Produce(partition, Box::new(batch.clone()));
            require_success(&leader.submit_local(request).await)
        })
        .await
    }

    /// Returns the committed messages below an offset.
    pub(super) async fn read(&self, end: u64) -> Result<Vec<Record>, String> {
        retry("read the topic", || async move {
            let (leader, _) = self.leader()?;
            let mut all = Vec::new();
            let mut from = Offset(0);
            while from.0 < end {
                let request = fetch(&topic_name(), 0, from, PAGE, Duration::ZERO);
                let response = leader.request(request).await;
                let Response::Fetched { records, next, .. } = response else {
                    return Err(format!(
                        "a fetch at offset {from} got {}",
                        wording::in_words(&response)
                    ));
                };
                if next <= from {
                    return Err(format!("it stops at offset {from}, not at {end}"));
                }
                all.extend(records);
                from = next;
            }
            Ok(all)
        })
        .await
    }

    fn leader(&self) -> Result<(NodeHandle, PartitionId), String> {
        let view = self.node()?.view();
        let partition = view.partition_number(&topic_name(), 0).ok_or("the topic is missing")?;
        let mut nodes = self.machines.iter().filter_map(Machine::handle);
        let leader = nodes.find(|node| node.identity().disk == partition.leader);
        Ok((leader.ok_or("the leader does not run")?, partition.id))
    }

    /// Returns a machine that has the newest metadata and no replica.
    fn survivor(&self) -> Result<Machine, String> {
        let view = self.observer.newest_view();
        let partition = view.partition_number(&topic_name(), 0).ok_or("the topic is missing")?;
        for machine in &self.machines {
            if let Some(node) = machine.handle()
                && node.view().version == view.version
                && !partition.replicas.contains(&node.identity().disk)
            {
                return Ok(machine.clone());
            }
        }
        Err("each node has a replica or old metadata".to_owned())
    }
}

pub(super) fn topic_name() -> TopicName {
    TOPIC.parse().expect("the topic name is valid")
}

/// Repeats an attempt until it succeeds. After the time limit, returns its last error.
pub(super) async fn retry<T, F>(goal: &str, attempt: impl Fn() -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, String>>,
{
    let started = Instant::now();
    loop {
        let problem = match timeout(STEP_LIMIT, attempt()).await {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(problem)) => problem,
            Err(_) => "there is no response".to_owned(),
        };
        if started.elapsed() >= STEP_LIMIT {
            return Err(format!("failed to {goal} within {STEP_LIMIT:?}: {problem}"));
        }
        sleep(BACKOFF).await;
    }
}

fn require_success(response: &Response) -> Result<(), String> {
    if matches!(response, Response::Command(_)) {
        Ok(())
    } else {
        Err(format!("the response is {}", wording::in_words(response)))
    }
}
