//! The requests that all clients of a mirror run share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use sprawl_core::broker::command::{Command, PartitionCommand};
use sprawl_core::broker::request::{LocalRequest, ReplicaFetch, Request, Response};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::ids::{Offset, PartitionId};
use sprawl_io::handle::NodeHandle;
use tokio::time::{sleep, timeout};

use super::events::MirrorEvent;
use super::{MirrorWorld, topic_name};
use crate::client::{HttpClient, HttpResult};
use crate::env::clock::wall;
use crate::invariants::mirrors::{Page, PartitionKey, Side};
use crate::plan::SimRng;
use crate::time::elapsed;
use crate::worlds::cluster::machine::{Machine, ip};
use crate::worlds::cluster::messaging::fetch;
use crate::worlds::cluster::secure_process::HTTP_PORT;

/// Mean backoff after a failed request.
pub(super) const BACKOFF_MS: u64 = 100;
/// Time after which a client gives up on a response.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Most messages per fetch.
pub(super) const PAGE_MESSAGES_MAX: usize = 100;

/// A client. It sends each request to a random node of a cluster.
pub(super) struct Client {
    pub(super) world: Arc<MirrorWorld>,
    /// The client's identity and RNG stream.
    pub(super) number: u64,
    pub(super) rng: SimRng,
}

impl Client {
    /// Waits for a random time with the given mean.
    pub(super) async fn pause(&mut self, mean_ms: u64) {
        sleep(Duration::from_millis(self.rng.range(1, mean_ms * 2))).await;
    }

    /// Picks a random partition of a cluster, if it has any.
    pub(super) fn pick_partition(&mut self, side: Side) -> Option<PartitionKey> {
        let partitions = self.world.partitions(side);
        (!partitions.is_empty()).then(|| self.rng.pick(&partitions))
    }

    /// Sends a request to a node. Returns `None` if no response arrives.
    pub(super) async fn request(&mut self, side: Side, request: Request) -> Option<Response> {
        let node = self.pick_node(side)?;
        timeout(RESPONSE_TIMEOUT, node.request(request)).await.ok()
    }

    pub(super) async fn command(
        &mut self,
        side: Side,
        key: PartitionKey,
        command: Command,
    ) -> Option<Response> {
        let (topic, partition) = key;
        let command = PartitionCommand { topic: topic_name(topic), partition, of: None, command };
        self.request(side, Request::Command(Box::new(command))).await
    }

    /// Asks the source for a change of its metadata. Its view shows the outcome.
    pub(super) async fn change_source(&mut self, request: ControlRequest) {
        let Some(node) = self.pick_node(Side::Source) else { return };
        let response = timeout(RESPONSE_TIMEOUT, node.control(request)).await;
        self.log(&format!("change answered: {}", response.is_ok()));
    }

    /// Sends an HTTP request to the target: a POST if it has a body, and otherwise a GET.
    pub(super) async fn http(
        &mut self,
        path: &str,
        body: Option<&Value>,
        limit: Duration,
    ) -> HttpResult {
        self.http_to(Side::Target, path, body, limit).await
    }

    pub(super) async fn http_to(
        &mut self,
        side: Side,
        path: &str,
        body: Option<&Value>,
        limit: Duration,
    ) -> HttpResult {
        self.call(side, if body.is_some() { "POST" } else { "GET" }, path, body, limit).await
    }

    pub(super) async fn call(
        &mut self,
        side: Side,
        method: &str,
        path: &str,
        body: Option<&Value>,
        limit: Duration,
    ) -> HttpResult {
        let Some(machine) = self.pick_machine(side) else { return HttpResult::NoResponse };
        let mut http = HttpClient::of(format!("{}:{HTTP_PORT}", ip(machine.number)));
        let body = body.map(Value::to_string).unwrap_or_default();
        let result = http.request(method, path, &[], body.into(), limit).await;
        self.world.log(&format!("{method} {path} on machine {}: {result:?}", machine.number));
        result
    }

    /// Reads a page, and adds it to the history.
    pub(super) async fn fetch(
        &mut self,
        side: Side,
        partition: PartitionKey,
        from: u64,
    ) -> Option<Page> {
        let topic = topic_name(partition.0);
        let wait = Duration::ZERO;
        let request = fetch(&topic, partition.1, Offset(from), PAGE_MESSAGES_MAX, wait);
        let response = self.request(side, request).await?;
        self.record_page(side, partition, from, response)
    }

    /// Reads a page from any follower, even one that is out of sync, and adds it to the history.
    pub(super) async fn fetch_from_follower(
        &mut self,
        side: Side,
        partition: PartitionKey,
        from: u64,
    ) -> Option<Page> {
        let node = self.pick_node(side)?;
        let view = node.view();
        let known = view.partition_number(&topic_name(partition.0), partition.1)?;
        let followers = known.replicas.iter().copied().filter(|disk| *disk != known.leader);
        let fetch = ReplicaFetch {
            partition: known.id,
            replica: self.rng.shuffled(followers).pop()?,
            from: Offset(from),
            count_max: PAGE_MESSAGES_MAX,
            wait: Duration::from_millis(self.rng.pick(&[0, 500])),
        };
        let response = node.submit_local(LocalRequest::ReplicaFetch(fetch));
        let response = timeout(RESPONSE_TIMEOUT, response).await.ok()?;
        let page = self.record_page(side, partition, from, response)?;
        self.world.count(MirrorEvent::FollowerRead, page.records.len() as u64);
        Some(page)
    }

    /// Reads a page from a random node's own replica, and returns the offset to read next. It adds
    /// nothing to the history.
    pub(super) async fn next_offset_at_replica(
        &mut self,
        side: Side,
        partition: PartitionId,
        from: u64,
    ) -> Option<u64> {
        let node = self.pick_node(side)?;
        let fetch = ReplicaFetch {
            partition,
            replica: node.identity().disk,
            from: Offset(from),
            count_max: PAGE_MESSAGES_MAX,
            wait: Duration::ZERO,
        };
        let response = node.submit_local(LocalRequest::ReplicaFetch(fetch));
        let response = timeout(RESPONSE_TIMEOUT, response).await.ok()?;
        let Response::Fetched { next, .. } = response else { return None };
        Some(next.0)
    }

    fn record_page(
        &self,
        side: Side,
        partition: PartitionKey,
        from: u64,
        response: Response,
    ) -> Option<Page> {
        let Response::Fetched { records, next, start, end, .. } = response else { return None };
        let count = records.len() as u64;
        self.log(&format!("{side:?} {partition:?}: {count} messages in {from}..{next} of {end}"));
        if side == Side::Target {
            self.world.count(MirrorEvent::TargetRead, count);
            self.world.count(MirrorEvent::GapRead, u64::from(from.max(start.0) + count < next.0));
        }
        let received_at = wall(elapsed().as_millis() as u64);
        let page = Page { partition, from, next: next.0, end: end.0, records, received_at };
        self.world.state().history.on_page(side, page.clone());
        Some(page)
    }

    /// Reads all partitions of a cluster, and returns their ends. Retries until that succeeds.
    pub(super) async fn read_all(&mut self, side: Side) -> BTreeMap<PartitionKey, u64> {
        let mut ends = BTreeMap::new();
        for partition in self.world.partitions(side) {
            let mut from = 0;
            while !ends.contains_key(&partition) {
                match self.fetch(side, partition, from).await {
                    Some(page) if page.next >= page.end => drop(ends.insert(partition, page.end)),
                    Some(page) if page.next > from => from = page.next,
                    Some(_) | None => self.pause(BACKOFF_MS).await,
                }
            }
        }
        ends
    }

    pub(super) fn log(&self, event: &str) {
        self.world.source.observer.log_client(&format!("client {}: {event}", self.number));
    }

    fn pick_node(&mut self, side: Side) -> Option<NodeHandle> {
        self.pick_machine(side)?.handle()
    }

    /// Picks a random machine that runs a node.
    fn pick_machine(&mut self, side: Side) -> Option<Machine> {
        let all = self.rng.shuffled(self.world.cluster(side).endpoints.all().into_iter());
        all.into_iter().find(|machine| machine.handle().is_some())
    }
}
