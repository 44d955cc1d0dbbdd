//! The behaviour that all probes share: failure detection, retries, and the report of progress.
//!
//! A probe waits for a running node for as long as that takes, so that no timeout of its own hides
//! a request that hangs in the broker. It gives up only on a machine that has lost power.

use std::pin::pin;
use std::time::Duration;

use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::ids::PartitionId;
use tokio::time::{sleep, timeout};

use super::track::{Feature, Track, Tracks};
use crate::invariants::Findings;
use crate::time::elapsed;
use crate::worlds::cluster::endpoints::Endpoints;
use crate::worlds::cluster::mass_failure::survivors::PartitionName;
use crate::worlds::cluster::mass_failure::writers::{
    BACKOFF_MAX, BACKOFF_MIN, CONNECT_TIMEOUT, RESPONSE_TIMEOUT,
};
use crate::worlds::cluster::observer::ClusterObserver;
use crate::worlds::cluster::world::World;

/// Interval at which a waiting probe looks whether its machine has failed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A client that repeats one round of work until the writes stop, and then checks its results.
pub(crate) struct Probe {
    endpoints: Endpoints,
    findings: Findings,
    observer: ClusterObserver,
    tracks: Tracks,
    name: String,
    /// The indexes of its own tracks.
    own: Vec<usize>,
    /// The machine that gets the requests which any node can serve.
    pub(crate) entry: usize,
    backoff: Duration,
}

impl Probe {
    /// The pause between two rounds. Each outage includes one.
    pub(crate) const PAUSE: Duration = Duration::from_millis(250);

    pub(super) fn new(world: &World, tracks: &Tracks, entry: usize) -> Self {
        Self {
            endpoints: world.endpoints.clone(),
            findings: world.findings.clone(),
            observer: world.observer.clone(),
            tracks: tracks.clone(),
            name: String::new(),
            own: Vec::new(),
            entry,
            backoff: BACKOFF_MIN,
        }
    }

    /// Adds a track, whose progress needs these partitions. Tracks are numbered from 0.
    pub(crate) fn track(
        &mut self,
        feature: Feature,
        name: &str,
        partitions: Vec<PartitionName>,
        coordinators: Vec<PartitionName>,
    ) {
        let first = partitions.first().map(|(topic, _)| format!(" on '{topic}'"));
        let described = format!("{name}{}", first.unwrap_or_default());
        let mut state = self.tracks.lock();
        self.own.push(state.all.len());
        state.all.push(Track::new(feature, described, partitions, coordinators));
        name.clone_into(&mut self.name);
    }

    /// Whether the writes have stopped.
    pub(crate) fn is_stopped(&self) -> bool {
        self.endpoints.is_closed()
    }

    /// Pauses between two rounds. Returns whether another one is due.
    pub(crate) async fn next_round(&self) -> bool {
        sleep(Self::PAUSE).await;
        !self.is_stopped()
    }

    pub(crate) fn on_progress(&mut self, track: usize) {
        self.log(&format!("progress on track {track}"));
        self.backoff = BACKOFF_MIN;
        self.tracks.lock().on_progress(self.own[track], elapsed());
    }

    /// Records that the probe has checked all results of a track.
    pub(crate) fn on_verified(&self, track: usize) {
        self.tracks.lock().all[self.own[track]].is_verified = true;
    }

    /// Whether the partitions of a track must serve again after the failure.
    pub(super) fn is_served(&self, track: usize) -> bool {
        self.tracks.lock().all[self.own[track]].is_served()
    }

    /// Records an error that a node has returned, and backs off.
    pub(crate) async fn on_error(&mut self, error: &str) {
        self.log(&format!("error: {error}"));
        self.own.iter().for_each(|&own| self.tracks.lock().all[own].on_error(elapsed(), error));
        self.back_off().await;
    }

    pub(crate) async fn back_off(&mut self) {
        sleep(self.backoff).await;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }

    /// Checks NothingLostOrRepeated, unless a partition of the probe is unavailable.
    pub(crate) fn expect(&self, what: &str, found: u64, expected: u64) {
        if found != expected && self.is_served(0) {
            let detail = format!("{what} of the probe {} is {found}, not {expected}", self.name);
            self.findings.violated("NothingLostOrRepeated", detail);
        }
    }

    /// Runs an exchange with a machine. If that fails, the probe uses another entry machine.
    pub(crate) async fn exchange<T>(
        &mut self,
        number: usize,
        exchange: impl Future<Output = Option<T>>,
    ) -> Option<T> {
        let machines = self.endpoints.all();
        let machine = &machines[number];
        let mut exchange = pin!(exchange);
        let disruptions = machine.disruptions();
        let is_up = || machine.handle().is_some() && machine.disruptions() == disruptions;
        while is_up() {
            match timeout(POLL_INTERVAL, &mut exchange).await {
                Ok(Some(response)) => return Some(response),
                Ok(None) => break,
                Err(_) => {}
            }
        }
        if is_up() {
            self.back_off().await;
        } else {
            // A machine without power resets no connection, so the client needs a timeout.
            let noticed = self.tracks.lock().failed_at.unwrap_or_default() + RESPONSE_TIMEOUT;
            sleep(noticed.saturating_sub(elapsed()).max(CONNECT_TIMEOUT)).await;
        }
        self.log(&format!("no response from machine {number}"));
        if number == self.entry {
            self.entry = (number + 1) % machines.len();
        }
        None
    }

    /// Repeats a request until a node carries it out.
    pub(super) async fn request(&mut self, request: &Request) -> Response {
        loop {
            if let Some(response) = self.attempt(request.clone()).await {
                return response;
            }
        }
    }

    /// Sends a request once. Returns the response if a node has carried it out.
    pub(super) async fn attempt(&mut self, request: Request) -> Option<Response> {
        let node = self.endpoints.all()[self.entry].handle();
        let exchange = async move { Some(node?.request(request).await) };
        let response = self.exchange(self.entry, exchange).await?;
        if let Response::Refused(refused) = &response {
            self.on_error(&refused.to_string()).await;
        } else if matches!(response, Response::Unknown) {
            self.back_off().await;
        } else {
            return Some(response);
        }
        None
    }

    /// Sends a request once, without waiting for its response.
    pub(super) fn send(&self, request: Request) {
        if let Some(node) = self.endpoints.all()[self.entry].handle() {
            tokio::spawn(async move { node.request(request).await });
        }
    }

    /// Repeats a change of the metadata until it is done.
    pub(super) async fn control(&mut self, request: ControlRequest) {
        loop {
            let node = self.endpoints.all()[self.entry].handle();
            let request = request.clone();
            let exchange = async move { Some(node?.control(request).await) };
            match self.exchange(self.entry, exchange).await {
                Some(ControlResponse::Refused(refused)) => {
                    self.on_error(&refused.to_string()).await
                }
                Some(ControlResponse::Unknown) | None => self.back_off().await,
                Some(_) => return,
            }
        }
    }

    /// Returns the id of a partition that exists.
    pub(super) fn id_of(&self, partition: &PartitionName) -> PartitionId {
        let (topic, number) = partition;
        let view = self.observer.newest_view();
        view.partition_number(topic, *number).expect("the partition exists").id
    }

    pub(super) fn observer(&self) -> &ClusterObserver {
        &self.observer
    }

    /// Returns the number of machines.
    pub(crate) fn machines(&self) -> usize {
        self.endpoints.all().len()
    }

    fn log(&self, event: &str) {
        self.observer.log_client(&format!("probe {}: {event}", self.name));
    }
}

/// Returns the name of a partition.
pub(crate) fn partition(topic: &str, number: u32) -> PartitionName {
    (topic.parse().expect("the topic name is valid"), number)
}

/// Returns a name with this prefix whose coordinator is the partition `number`.
pub(crate) fn name_for_coordinator<T: std::str::FromStr>(
    prefix: &str,
    number: u32,
    coordinator_of: impl Fn(&T) -> u32,
) -> String {
    let is_right = |name: &String| name.parse::<T>().is_ok_and(|id| coordinator_of(&id) == number);
    let mut names = (0..u32::MAX).map(|suffix| format!("{prefix}-{suffix}"));
    names.find(is_right).expect("some name hashes to each partition")
}
