//! A cluster of a recovery, and its requests. Most are idempotent, and are repeated until they
//! succeed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde_json::Value;
use sprawl_core::broker::command::{Appended, Command, CommandResponse, PartitionCommand};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::{LocalRequest, ProducerBatch, Request, Response};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_io::handle::NodeHandle;
use sprawl_io::raft::recover::recover;
use tokio::time::{Instant, sleep, timeout};

use crate::client::HttpResult;
use crate::env::object_store::SimObjectStore;
use crate::invariants::wording;
use crate::plan::SimRng;
use crate::worlds::cluster::endpoints::Endpoints;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::messaging::fetch;
use crate::worlds::cluster::observer::ClusterObserver;

pub(super) const TOPIC: &str = "recovered";
/// Time limit for each step.
pub(super) const STEP_LIMIT: Duration = Duration::from_secs(60);
pub(super) const BACKOFF: Duration = Duration::from_millis(100);
/// Most messages per fetch or pull.
pub(super) const PAGE: usize = 100;

/// How often each event of a recovery has occurred.
pub(super) type Counts = Arc<Mutex<BTreeMap<&'static str, u64>>>;

#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) machines: Vec<Machine>,
    pub(super) endpoints: Endpoints,
    pub(super) observer: ClusterObserver,
    pub(super) store: SimObjectStore,
    counts: Counts,
}

/// The bounds of a partition's log, and the messages that a reader gets from it.
pub(super) struct Log {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) records: Vec<Record>,
}

impl Cluster {
    pub(super) fn new(
        machines: Vec<Machine>,
        observer: ClusterObserver,
        store: SimObjectStore,
        counts: Counts,
    ) -> Self {
        let endpoints = Endpoints::default();
        machines.iter().for_each(|machine| endpoints.add(machine));
        Self { machines, endpoints, observer, store, counts }
    }

    pub(super) fn count(&self, event: &'static str) {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        *counts.get_mut(event).expect("the event is listed") += 1;
    }

    /// Picks a machine, and prefers one whose node runs.
    pub(super) fn pick(&self, rng: &mut SimRng) -> Machine {
        let all = rng.shuffled(self.machines.iter());
        (*all.iter().find(|machine| machine.handle().is_some()).unwrap_or(&all[0])).clone()
    }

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
        let command = &PartitionCommand { topic: topic_name(), partition: 0, of: None, command };
        retry("run a command", || async move {
            let (leader, _) = self.leader()?;
            require_success(&leader.request(Request::Command(Box::new(command.clone()))).await)
        })
        .await
    }

    /// Appends a batch. The inner error is the partition's final refusal.
    pub(super) async fn produce(
        &self,
        batch: &ProducerBatch,
    ) -> Result<Result<Appended, AppendError>, String> {
        retry("append a batch", || async move {
            let (leader, partition) = self.leader()?;
            let request = LocalRequest::Produce(partition, Box::new(batch.clone()));
            let response = leader.submit_local(request).await;
            if let Response::Command(command) = &response
                && let CommandResponse::Appended(appended) = **command
            {
                return Ok(Ok(appended));
            }
            if let Response::Refused(Refused::Append(error)) = response {
                return Ok(Err(error));
            }
            Err(format!("the response is {}", wording::in_words(&response)))
        })
        .await
    }

    pub(super) async fn purge(
        &self,
        topic: &TopicName,
        partition: u32,
        below: u64,
    ) -> Result<(), String> {
        retry("purge a partition", || async move {
            let request =
                Request::Trim { topic: topic.clone(), partition, of: None, below: Offset(below) };
            let response = self.node()?.request(request).await;
            let is_trimmed = matches!(response, Response::Trimmed { .. });
            is_trimmed.then_some(()).ok_or_else(|| wording::in_words(&response))
        })
        .await
    }

    /// Returns the first offset of the topic's log. Unlike a read, this works while a transaction
    /// is open.
    pub(super) async fn start(&self) -> Result<u64, String> {
        retry("find the start of the topic", || async move {
            let request = fetch(&topic_name(), 0, Offset(0), 1, Duration::ZERO);
            let response = self.node()?.request(request).await;
            let Response::Fetched { start, .. } = response else {
                return Err(wording::in_words(&response));
            };
            Ok(start.0)
        })
        .await
    }

    /// Reads a partition to its end.
    pub(super) async fn read(&self, topic: &TopicName, partition: u32) -> Result<Log, String> {
        retry("read a topic", || async move {
            let node = self.node()?;
            let mut all = Vec::new();
            let mut from = Offset(0);
            loop {
                let response =
                    node.request(fetch(topic, partition, from, PAGE, Duration::ZERO)).await;
                let Response::Fetched { records, next, start, end, .. } = response else {
                    return Err(format!(
                        "a fetch at offset {from} got {}",
                        wording::in_words(&response)
                    ));
                };
                all.extend(records);
                if next >= end {
                    return Ok(Log { start: start.0, end: end.0, records: all });
                }
                if next <= from {
                    return Err(format!("it stops at offset {from}, not at {end}"));
                }
                from = next;
            }
        })
        .await
    }

    /// Sends an HTTP request once. It waits for longer than any fault lasts.
    pub(super) async fn call(
        &self,
        machine: &Machine,
        method: &str,
        path: &str,
        body: &Value,
    ) -> HttpResult {
        let text = if body.is_null() { String::new() } else { body.to_string() };
        let mut http = self.endpoints.admin_client(machine.number);
        let result = http.request(method, path, &[], text.into(), STEP_LIMIT).await;
        let number = machine.number;
        self.observer.log_client(&format!("{method} {path} {body} on machine {number}: {result}"));
        result
    }

    /// Repeats an HTTP request until it has taken effect.
    pub(super) async fn insist(
        &self,
        machine: &Machine,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<(), String> {
        retry(&format!("{method} {path}"), || async move {
            match self.call(machine, method, path, body).await {
                HttpResult::Response(..300, _) => Ok(()),
                HttpResult::Response(404, _) if method == "DELETE" => Ok(()),
                result => Err(format!("it gets {result}")),
            }
        })
        .await
    }

    /// Returns the machine that leads the topic's first partition.
    pub(super) fn leading_machine(&self) -> Result<&Machine, String> {
        let disk = self.leader()?.0.identity().disk;
        let leads = |one: &&Machine| one.handle().is_some_and(|it| it.identity().disk == disk);
        Ok(self.machines.iter().find(leads).ok_or("the leader does not run")?)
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
