//! The requests of a client, and their retries. A retry has no limit: the final check reports the
//! step of a client that does not finish.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::command::{Command, CommandResponse, PartitionCommand};
use sprawl_core::broker::request::{AckToken, Delivered, Request, Response, Settlement};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::View;
use sprawl_core::error::Refused;
use sprawl_core::ids::{ChangeIndex, Epoch, PartitionId, SubscriptionId, TopicName};
use sprawl_io::handle::NodeHandle;

use super::LifecycleWorkload;
use crate::invariants::wording;
use crate::plan::SimRng;
use crate::time::elapsed;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::native;

/// Mean backoff after a failed request.
const BACKOFF_MS: u64 = 100;
/// Longest wait of a pull for its first message.
pub(super) const PULL_WAIT: Duration = Duration::from_millis(500);
/// Time that a calm cluster may take beyond a deadline: a few commits, and the client's polling.
pub(super) const SLACK: Duration = Duration::from_secs(2);

/// The epochs of partitions that each had a single leader at some time.
pub(super) type Leaders = BTreeMap<PartitionId, Epoch>;

/// A client. It sends each request through a random node.
pub(super) struct Client {
    pub(super) shared: LifecycleWorkload,
    /// The client's identity and RNG stream.
    pub(super) number: u64,
    pub(super) rng: SimRng,
    /// Whether no fault occurs while this client runs, so that time limits apply.
    pub(super) is_calm: bool,
    /// Whether a request with an unknown outcome may still create, change or delete something under
    /// the client's current name.
    pub(super) is_in_doubt: bool,
    /// The number of names that the client has given up, and of topics under the current one.
    pub(super) names: u64,
    pub(super) lives: u64,
    /// The oldest view that a node must have to get this client's requests. In an older one, a name
    /// may still stand for what the client has deleted.
    seen: ChangeIndex,
}

impl Client {
    pub(super) fn new(shared: LifecycleWorkload, number: u64, is_calm: bool) -> Self {
        let rng = SimRng::new(shared.seed, number);
        let seen = shared.observer.newest_view().version;
        Self { shared, number, rng, is_calm, is_in_doubt: false, names: 0, lives: 0, seen }
    }

    /// The name of the client's topic, and of its subscription or group.
    pub(super) fn name(&self) -> String {
        format!("life.{}-{}", self.number, self.names)
    }

    pub(super) fn view(&self) -> Arc<View> {
        self.shared.observer.newest_view()
    }

    pub(super) fn violated(&self, invariant: &'static str, detail: &str) {
        let detail = format!("client {} of '{}': {detail}", self.number, self.name());
        self.shared.findings.violated(invariant, detail);
    }

    /// Waits for a random time with the given mean.
    pub(super) async fn pause(&mut self, mean_ms: u64) {
        tokio::time::sleep(Duration::from_millis(self.rng.range(1, mean_ms.max(1) * 2))).await;
    }

    /// Records what the client waits for, and backs off before its next attempt.
    pub(super) async fn wait_for(&mut self, step: &str, last: &(impl Debug + Sync)) {
        let step = format!("{step} of '{}'; it last saw: {}", self.name(), wording::in_words(last));
        self.shared.progress().steps.insert(self.number, step);
        self.pause(BACKOFF_MS).await;
    }

    /// Returns the partitions of a topic that have a single leader now.
    pub(super) fn leaders(&self, topic: &TopicName) -> Leaders {
        native::sole_leaders(&self.shared.endpoints, &self.shared.observer, |one| one == topic)
    }

    /// Whether a partition has had the same single leader since `leaders` was taken.
    pub(super) fn kept_leader(&self, leaders: &Leaders, id: PartitionId) -> bool {
        let now = self.view().partitions.get(&id).map(|partition| partition.epoch);
        now.is_some() && leaders.get(&id) == now.as_ref()
    }

    pub(super) fn pick_node(&mut self) -> Option<(Machine, NodeHandle)> {
        let seen = self.seen;
        native::pick_node(&self.shared.endpoints, &mut self.rng, |node| node.view().version >= seen)
    }

    pub(super) fn log(&self, event: &str) {
        self.shared.observer.log_client(&format!("client {}: {event}", self.number));
    }

    /// Sends a request once. If no node is running, it is rejected as not ready.
    pub(super) async fn request(&mut self, request: Request) -> Response {
        let Some((machine, node)) = self.pick_node() else {
            return Response::Refused(Refused::NotReady);
        };
        let sent = node.request(request);
        let findings = &self.shared.findings;
        let response = native::await_response(&machine, self.number, findings, sent).await;
        let response = response.unwrap_or(Response::Unknown);
        self.is_in_doubt |= matches!(response, Response::Unknown);
        response
    }

    /// Sends a control request once.
    pub(super) async fn control(&mut self, request: ControlRequest) -> ControlResponse {
        let Some((machine, node)) = self.pick_node() else {
            return ControlResponse::Refused(Refused::NotReady);
        };
        let sent = node.control(request.clone());
        let findings = &self.shared.findings;
        let response = native::await_response(&machine, self.number, findings, sent).await;
        let response = response.unwrap_or(ControlResponse::Unknown);
        self.log(&format!("machine {}: {request:?}: {response:?}", machine.number));
        self.is_in_doubt |= response == ControlResponse::Unknown;
        self.seen = self.seen.max(node.view().version);
        response
    }

    /// Repeats a control request until it succeeds.
    pub(super) async fn change(&mut self, request: ControlRequest) {
        loop {
            let response = self.control(request.clone()).await;
            if !matches!(response, ControlResponse::Refused(_) | ControlResponse::Unknown) {
                return;
            }
            self.wait_for("a metadata change", &(&request, &response)).await;
        }
    }

    /// Repeats a command until it succeeds.
    pub(super) async fn command(
        &mut self,
        topic: &TopicName,
        partition: u32,
        command: Command,
    ) -> CommandResponse {
        let command = PartitionCommand { topic: topic.clone(), partition, of: None, command };
        loop {
            let response = self.request(Request::Command(Box::new(command.clone()))).await;
            self.log(&format!("{command:?}: {response:?}"));
            if let Response::Command(response) = response {
                return *response;
            }
            self.wait_for("a command to a partition", &(&command, &response)).await;
        }
    }

    /// Sends a pull once, and returns its messages.
    pub(super) async fn pull(&mut self, request: Request) -> Vec<Delivered> {
        let response = self.request(request).await;
        if let Response::Pulled(delivered) = &response
            && !delivered.is_empty()
        {
            let tokens = Vec::from_iter(delivered.iter().map(|one| one.token));
            self.log(&format!("pulled {tokens:?}"));
            return delivered.clone();
        }
        self.wait_for("a message", &response).await;
        Vec::new()
    }

    /// Sends a settlement once. Returns whether it was accepted, if that is known.
    pub(super) async fn settle(
        &mut self,
        subscription: &SubscriptionId,
        token: AckToken,
        settlement: Settlement,
    ) -> Option<bool> {
        let subscription = subscription.clone();
        let tokens = vec![token];
        let response = self.request(Request::Settle { subscription, tokens, settlement }).await;
        self.log(&format!("{settlement:?} of {token:?}: {response:?}"));
        let Response::Settled { expired, .. } = response else { return None };
        Some(expired.is_empty())
    }
}

/// Builds an ordinary pull.
pub(super) fn pull_request(subscription: &SubscriptionId, count_max: usize) -> Request {
    Request::pull(subscription.clone(), count_max, PULL_WAIT)
}

/// The times between which a node has started a timer for a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timer {
    earliest: Duration,
    latest: Duration,
    duration: Duration,
}

impl Timer {
    /// The timer of a request that was sent at `sent`, and has just been answered.
    pub(super) fn started(sent: Duration, duration: Duration) -> Self {
        Self { earliest: sent, latest: elapsed(), duration }
    }

    /// Whether the timer cannot have fired yet. Clocks drift by up to 1 %.
    pub(super) fn is_running(self) -> bool {
        elapsed() < self.earliest + self.duration * 98 / 100
    }

    /// Whether a calm cluster must have acted on the timer by now.
    pub(super) fn is_overdue(self) -> bool {
        elapsed() > self.latest + self.duration * 102 / 100 + SLACK
    }
}

impl fmt::Display for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { earliest, latest, duration } = self;
        write!(f, "{duration:?}, which began between {earliest:?} and {latest:?}")
    }
}
