//! The requests that all clients of the workload share.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::command::{Command, CommandResponse, PartitionCommand};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::error::Refused;
use sprawl_core::ids::{Epoch, PartitionId};
use sprawl_io::handle::NodeHandle;

use super::{GroupWorkload, Stage};
use crate::invariants::groups::{Exchange, is_checked};
use crate::plan::SimRng;
use crate::time::elapsed;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::native;

/// Mean backoff after a failed request.
pub(super) const BACKOFF_MS: u64 = 100;

/// A client. It sends each request through a random node.
pub(super) struct Client {
    pub(super) shared: GroupWorkload,
    /// The client's identity and RNG stream.
    pub(super) number: u64,
    pub(super) rng: SimRng,
}

impl Client {
    pub(super) fn is_active(&self) -> bool {
        self.shared.progress().stage == Stage::Active
    }

    pub(super) fn is_finished(&self) -> bool {
        self.shared.progress().stage == Stage::Finished
    }

    /// Returns a client with the same identity, for requests that run concurrently.
    pub(super) fn fork(&mut self) -> Self {
        let rng = SimRng::new(self.rng.range(0, u64::MAX - 1), self.number);
        Self { shared: self.shared.clone(), number: self.number, rng }
    }

    /// Waits for a random time with the given mean. Returns whether the workload is still active.
    pub(super) async fn pause(&mut self, mean_ms: u64) -> bool {
        tokio::time::sleep(Duration::from_millis(self.rng.range(1, mean_ms.max(1) * 2))).await;
        self.is_active()
    }

    pub(super) fn log(&self, event: &str) {
        self.shared.observer.log_client(&format!("client {}: {event}", self.number));
    }

    /// Picks a random machine that runs a node.
    pub(super) fn pick_node(&mut self) -> Option<(Machine, NodeHandle)> {
        native::pick_node(&self.shared.endpoints, &mut self.rng, |_| true)
    }

    /// Sends a request. If no node is running, it is rejected as not ready.
    pub(super) async fn request(&mut self, request: Request) -> (Response, Exchange) {
        let sent = elapsed();
        let mut leaders = self.sole_leaders();
        let response = match self.pick_node() {
            Some((machine, node)) => self
                .await_response(&machine, node.request(request))
                .await
                .unwrap_or(Response::Unknown),
            None => Response::Refused(Refused::NotReady),
        };
        let still = self.sole_leaders();
        leaders.retain(|partition, epoch| still.get(partition) == Some(epoch));
        (response, Exchange { sent, answered: elapsed(), leaders })
    }

    /// Sends a command. The error is the reason for a rejection, or `None` for an unknown outcome.
    pub(super) async fn command(
        &mut self,
        partition: &Partition,
        command: Command,
    ) -> (Result<CommandResponse, Option<Refused>>, Exchange) {
        let request = Request::Command(Box::new(PartitionCommand {
            topic: partition.topic.clone(),
            partition: partition.number,
            of: None,
            command,
        }));
        let (response, exchange) = self.request(request).await;
        let result = match response {
            Response::Command(response) => Ok(*response),
            Response::Refused(refused) => Err(Some(refused)),
            Response::Unknown => Err(None),
            Response::Published { .. }
            | Response::Batch(_)
            | Response::Fetched { .. }
            | Response::Trimmed { .. }
            | Response::Pulled(_)
            | Response::Settled { .. }
            | Response::Available(_)
            | Response::Described(_) => {
                panic!("a command got an unexpected response: {response:?}")
            }
        };
        (result, exchange)
    }

    pub(super) async fn control(&mut self, request: ControlRequest) -> ControlResponse {
        let Some((machine, node)) = self.pick_node() else {
            return ControlResponse::Refused(Refused::NotReady);
        };
        let response = self.await_response(&machine, node.control(request)).await;
        response.unwrap_or(ControlResponse::Unknown)
    }

    async fn await_response<T>(
        &self,
        machine: &Machine,
        response: impl Future<Output = T>,
    ) -> Option<T> {
        native::await_response(machine, self.number, &self.shared.findings, response).await
    }

    /// Returns the leader epoch of each partition that no running node leads in an earlier one.
    fn sole_leaders(&self) -> BTreeMap<PartitionId, Epoch> {
        native::sole_leaders(&self.shared.endpoints, &self.shared.observer, is_checked)
    }
}
