//! The client's connections, its choice of versions, and its search for coordinators.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kafka_protocol::ResponseError::{
    self, ConcurrentTransactions, CoordinatorLoadInProgress, CoordinatorNotAvailable,
    NotCoordinator,
};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, FindCoordinatorRequest};
use kafka_protocol::protocol::Request;
use tokio::time::{Instant, sleep};

use super::fetch::FetchSession;
use super::{Client, check_code};
use crate::worlds::cluster::kafka::connection::{Connection, text};
use crate::worlds::cluster::protocol_process::KAFKA_PORT;
use crate::worlds::cluster::protocols::check_equal;

/// The time within which a new leader or coordinator must serve, and the pause between two tries.
pub(super) const READY_LIMIT: Duration = Duration::from_secs(10);
pub(super) const BACKOFF: Duration = Duration::from_millis(20);
/// The errors of a coordinator that is starting or busy, after which every client tries again.
const NOT_READY: [ResponseError; 4] =
    [CoordinatorNotAvailable, CoordinatorLoadInProgress, NotCoordinator, ConcurrentTransactions];
/// The first version of FindCoordinator with a list of keys.
const KEY_LIST_VERSION: i16 = 4;

/// A request whose content can be logged.
pub(super) trait Drawn: Request<Response: Debug + Send> + Debug + Sync + 'static {}

impl<R: Request<Response: Debug + Send> + Debug + Sync + 'static> Drawn for R {}

/// A connection, and the fetch session that ends with it.
pub(super) struct Link {
    pub(super) connection: Connection,
    pub(super) session: Option<FetchSession>,
}

/// The group or the transactional id for which a coordinator is needed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Key {
    Group(&'static str),
    Transaction(&'static str),
}

impl Client {
    /// Asks for the versions of all APIs. A node that has just started may not listen yet.
    pub(super) async fn learn_versions(&mut self) -> Result<()> {
        let version = self.rng.range(0, 4) as i16;
        let request = ApiVersionsRequest::default()
            .with_client_software_name(text("simulator"))
            .with_client_software_version(text("1"));
        for node in self.stage.nodes(KAFKA_PORT) {
            let deadline = Instant::now() + READY_LIMIT;
            while self.link(node).await.is_err() && Instant::now() < deadline {
                sleep(BACKOFF).await;
            }
            let response = self.call_at(node, &request, version).await?;
            check_code("ApiVersions", response.error_code, &[])?;
            let apis = response.api_keys.iter();
            let versions = apis.map(|api| (api.api_key, api.min_version..=api.max_version));
            let versions = versions.collect();
            if !self.versions.is_empty() {
                check_equal("the list of versions", &versions, &self.versions)?;
            }
            self.versions = versions;
        }
        Ok(())
    }

    /// Draws a version of an API.
    pub(super) fn version<R: Request>(&mut self) -> i16 {
        self.version_in::<R>(0..=i16::MAX)
    }

    /// Draws a version of an API from a range.
    pub(super) fn version_in<R: Request>(&mut self, wanted: RangeInclusive<i16>) -> i16 {
        let offered = &self.versions[&R::KEY];
        let first = R::VERSIONS.min.max(*offered.start()).max(*wanted.start());
        let last = R::VERSIONS.max.min(*offered.end()).min(*wanted.end());
        self.rng.range(first as u64, last as u64) as i16
    }

    pub(super) fn address_of(&self, broker: i32) -> SocketAddr {
        self.brokers[&broker].0
    }

    /// Returns the connection to a node, which is opened if there is none.
    pub(super) async fn link(&mut self, node: SocketAddr) -> Result<&mut Link> {
        let link = match self.links.remove(&node) {
            Some(link) => link,
            None => {
                let connection = Connection::open(node).await;
                let connection = connection.with_context(|| format!("{node} does not listen"))?;
                Link { connection, session: None }
            }
        };
        Ok(self.links.entry(node).or_insert(link))
    }

    /// Sends a request without waiting for its response.
    pub(super) async fn send<R: Drawn>(
        &mut self,
        node: SocketAddr,
        request: &R,
        version: i16,
    ) -> Result<()> {
        self.stage.log(|| format!("sends version {version} of {request:?} to {node}"));
        let sent = self.link(node).await?.connection.send_as(request, version).await;
        sent.with_context(|| format!("{node} has closed the connection"))
    }

    /// Receives the response to the oldest unanswered request.
    pub(super) async fn receive<R: Drawn>(
        &mut self,
        node: SocketAddr,
        version: i16,
    ) -> Result<R::Response> {
        let api = ApiKey::try_from(R::KEY).expect("the library knows its requests");
        self.latest = format!("{api:?} version {version}");
        let response = self.link(node).await?.connection.receive_as::<R>(version).await;
        self.stage.log(|| format!("gets {response:?}"));
        response.with_context(|| format!("{node} does not respond"))
    }

    pub(super) async fn call_at<R: Drawn>(
        &mut self,
        node: SocketAddr,
        request: &R,
        version: i16,
    ) -> Result<R::Response> {
        self.send(node, request, version).await?;
        self.receive::<R>(node, version).await
    }

    pub(super) async fn call<R: Drawn>(
        &mut self,
        broker: i32,
        request: &R,
        version: i16,
    ) -> Result<R::Response> {
        self.call_at(self.address_of(broker), request, version).await
    }

    pub(super) async fn call_any<R: Drawn>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response> {
        let node = self.stage.pick_node(&mut self.rng, KAFKA_PORT);
        self.call_at(node, request, version).await
    }

    /// Sends a request to a coordinator, until none of the `codes` of the response says that it is
    /// not ready.
    pub(super) async fn ask<R: Drawn>(
        &mut self,
        key: Key,
        request: &R,
        version: i16,
        codes: fn(&R::Response) -> Vec<i16>,
    ) -> Result<R::Response> {
        let deadline = Instant::now() + READY_LIMIT;
        while Instant::now() < deadline {
            if let Some(broker) = self.find_coordinator(key).await? {
                let response = self.call(broker, request, version).await?;
                if !codes(&response).into_iter().any(is_not_ready) {
                    return Ok(response);
                }
            }
            sleep(BACKOFF).await;
        }
        bail!("the coordinator of {key:?} is not ready within {READY_LIMIT:?}")
    }

    async fn find_coordinator(&mut self, key: Key) -> Result<Option<i32>> {
        let (name, key_type) = match key {
            Key::Group(name) => (name, 0_i8),
            Key::Transaction(name) => (name, 1),
        };
        let version = self.version_in::<FindCoordinatorRequest>(key_type.into()..=i16::MAX);
        let request = FindCoordinatorRequest::default().with_key_type(key_type);
        let (code, broker, host, port) = if version < KEY_LIST_VERSION {
            let found = self.call_any(&request.with_key(text(name)), version).await?;
            (found.error_code, found.node_id.0, found.host, found.port)
        } else {
            let keys = self.rng.shuffled([text(name), text("other")].into_iter());
            let response = self.call_any(&request.with_coordinator_keys(keys), version).await?;
            check_equal("the number of coordinators", response.coordinators.len(), 2)?;
            let found = response.coordinators.into_iter().find(|one| one.key.as_str() == name);
            let found = found.with_context(|| format!("{key:?} has no answer"))?;
            (found.error_code, found.node_id.0, found.host, found.port)
        };
        if is_not_ready(code) {
            return Ok(None);
        }
        check_code(key, code, &[])?;
        ensure!(self.brokers.contains_key(&broker), "the coordinator {broker} is no broker");
        let expected = self.address_of(broker).to_string();
        check_equal("the coordinator's address", format!("{host}:{port}"), expected)?;
        Ok(Some(broker))
    }
}

pub(super) fn is_not_ready(code: i16) -> bool {
    NOT_READY.iter().any(|error| error.code() == code)
}
