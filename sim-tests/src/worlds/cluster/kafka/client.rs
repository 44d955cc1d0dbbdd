//! The behaviour that all Kafka clients share: discovery of leaders and coordinators, and retries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    FindCoordinatorRequest, MetadataRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use tokio::time::Instant;

use super::KafkaWorkload;
use super::connection::{Api, Connection, RESPONSE_TIMEOUT, text, topic_name};
use crate::invariants::kafka::TopicPartition;
use crate::plan::SimRng;
use crate::time::elapsed;
use crate::worlds::cluster::machine::ip;
use crate::worlds::cluster::protocol_process::KAFKA_PORT;

/// Mean backoff after a failed request.
pub(super) const BACKOFF_MS: u64 = 100;
/// Most attempts of a request that is retried.
const ATTEMPTS_MAX: u32 = 20;
/// Longest time for which the end of a broken request is delayed.
const STALL_MS_MAX: u64 = 3_000;

/// The errors after which a client looks the broker up again, and retries.
const RETRIABLE: [ResponseError; 9] = [
    ResponseError::UnknownTopicOrPartition,
    ResponseError::LeaderNotAvailable,
    ResponseError::NotLeaderOrFollower,
    ResponseError::RequestTimedOut,
    ResponseError::NotEnoughReplicas,
    ResponseError::KafkaStorageError,
    ResponseError::CoordinatorLoadInProgress,
    ResponseError::CoordinatorNotAvailable,
    ResponseError::NotCoordinator,
];

/// The broker that a request is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Any,
    Leader(TopicPartition),
    GroupCoordinator(String),
    TransactionCoordinator(String),
}

/// A client, with its connections and its cached metadata.
pub(super) struct Client {
    pub(super) shared: KafkaWorkload,
    /// The client's identity and RNG stream.
    number: u64,
    pub(super) rng: SimRng,
    /// Set by `retry` after an attempt that may still take effect.
    pub(super) has_unknown_attempt: bool,
    /// Whether new connections use the versions of Kafka 4.
    pub(super) is_kafka_4: bool,
    addresses: BTreeMap<Target, SocketAddr>,
    connections: BTreeMap<SocketAddr, Connection>,
    /// The hosts at which a request has timed out.
    timed_out: BTreeSet<IpAddr>,
}

impl Client {
    pub(super) fn new(shared: &KafkaWorkload, number: u64) -> Self {
        Self {
            shared: shared.clone(),
            number,
            rng: SimRng::new(shared.seed, number),
            has_unknown_attempt: false,
            is_kafka_4: false,
            addresses: BTreeMap::new(),
            connections: BTreeMap::new(),
            timed_out: BTreeSet::new(),
        }
    }

    /// Waits for a random time with the given mean. Returns whether the workload is still active.
    pub(super) async fn pause(&mut self, mean_ms: u64) -> bool {
        tokio::time::sleep(Duration::from_millis(self.rng.range(1, mean_ms.max(1) * 2))).await;
        !self.shared.state().is_stopped
    }

    /// Pauses between two operations. Returns whether the workload is still active.
    pub(super) async fn next_round(&mut self) -> bool {
        let mean_ms = self.shared.plan.pause_ms;
        self.pause(mean_ms).await
    }

    pub(super) fn log(&self, event: &str) {
        self.shared.observer.log_client(&format!("Kafka client {}: {event}", self.number));
    }

    /// Sends a request once. Returns the response, which may hold an error.
    pub(super) async fn call<R: Api>(
        &mut self,
        target: &Target,
        request: &R,
    ) -> Option<R::Response> {
        let address = self.locate(target).await?;
        let response = self.call_at(address, request).await;
        let code = response.as_ref().map(R::error_code);
        self.log(&format!("API {} to {target:?} at {address}: error {code:?}", R::KEY));
        if code.is_none_or(is_retriable) {
            self.forget(target);
        }
        response
    }

    /// Sends a request once. Returns the response if it holds no error.
    pub(super) async fn attempt<R: Api>(
        &mut self,
        target: &Target,
        request: &R,
    ) -> Option<R::Response> {
        self.call(target, request).await.filter(|response| R::error_code(response) == 0)
    }

    /// Sends a request until it succeeds, fails permanently, or has used all its attempts. Returns
    /// the response if it holds no error.
    pub(super) async fn retry<R: Api>(
        &mut self,
        target: &Target,
        request: &R,
    ) -> Option<R::Response> {
        self.resolve(target, request).await.filter(|response| R::error_code(response) == 0)
    }

    /// Like `retry`, but also returns a response with a permanent error.
    pub(super) async fn resolve<R: Api>(
        &mut self,
        target: &Target,
        request: &R,
    ) -> Option<R::Response> {
        for _ in 0..ATTEMPTS_MAX {
            let response = self.call(target, request).await;
            match response.as_ref().map(R::error_code) {
                Some(code) if code == ResponseError::ConcurrentTransactions.code() => {}
                Some(code) if !is_retriable(code) => return response,
                Some(_) | None => self.has_unknown_attempt = true,
            }
            self.pause(BACKOFF_MS).await;
        }
        None
    }

    /// Decides whether the connection breaks at the current request.
    pub(super) fn breaks_connection(&mut self) -> bool {
        let is_stopped = self.shared.state().is_stopped;
        let breaks = !is_stopped && self.rng.chance(self.shared.plan.broken_percent);
        if breaks {
            self.shared.count("broken requests", 1);
        }
        breaks
    }

    /// Returns the address of a random machine, which may be down.
    ///
    /// Skips a machine with a lasting fault once a request to it has timed out.
    pub(super) fn pick_host(&mut self) -> Option<IpAddr> {
        let mut all = self.shared.endpoints.all();
        all.retain(|one| !(one.is_hidden() && self.timed_out.contains(&ip(one.number))));
        let last = all.len().checked_sub(1)?;
        Some(ip(all[self.rng.range(0, last as u64) as usize].number))
    }

    /// Drops the cached address of a broker.
    pub(super) fn forget(&mut self, target: &Target) {
        self.addresses.remove(target);
    }

    /// Returns the cached address of a broker, or asks a random node for it.
    pub(super) async fn locate(&mut self, target: &Target) -> Option<SocketAddr> {
        if let Some(address) = self.addresses.get(target) {
            return Some(*address);
        }
        let any = SocketAddr::new(self.pick_host()?, KAFKA_PORT);
        let address = match target {
            Target::Any => any,
            Target::Leader(partition) => self.find_leader(any, *partition).await?,
            Target::GroupCoordinator(key) => self.find_coordinator(any, key, 0).await?,
            Target::TransactionCoordinator(key) => self.find_coordinator(any, key, 1).await?,
        };
        self.addresses.insert(target.clone(), address);
        Some(address)
    }

    /// Opens a connection, and authenticates it if the nodes require that.
    pub(super) async fn connect(&mut self, address: SocketAddr) -> Option<Connection> {
        let mut connection = Connection::open(address).await?;
        connection.is_kafka_4 = self.is_kafka_4;
        let Some(token) = self.shared.token else { return Some(connection) };
        let (mechanism, message) = match self.rng.percent(50) {
            true => ("PLAIN", format!("\0token\0{token}")),
            false => ("OAUTHBEARER", format!("n,,\x01auth=Bearer {token}\x01\x01")),
        };
        connection.send(&SaslHandshakeRequest::default().with_mechanism(text(mechanism))).await?;
        let mut code = connection.receive::<SaslHandshakeRequest>().await?.error_code;
        if code == 0 {
            let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
            connection.send(&request).await?;
            code = connection.receive::<SaslAuthenticateRequest>().await?.error_code;
        }
        // Real clients take any error of SASL as final, so a node that cannot decide disconnects.
        if code != 0 {
            let detail = format!("{address} refused a valid token over {mechanism}: error {code}");
            self.shared.findings.violated("ValidCredentialIsAccepted", detail);
            return None;
        }
        Some(connection)
    }

    async fn find_leader(&mut self, at: SocketAddr, of: TopicPartition) -> Option<SocketAddr> {
        let response = self.call_at(at, &metadata_request(of.0)).await?;
        let partitions = &response.topics.first()?.partitions;
        let leader = partitions.iter().find(|one| one.partition_index == of.1)?.leader_id;
        let broker = response.brokers.iter().find(|broker| broker.node_id == leader)?;
        Some(socket_address(broker.host.as_str(), broker.port))
    }

    async fn find_coordinator(
        &mut self,
        at: SocketAddr,
        key: &str,
        key_type: i8,
    ) -> Option<SocketAddr> {
        let request = FindCoordinatorRequest::default().with_key(text(key)).with_key_type(key_type);
        let response = self.call_at(at, &request).await?;
        (response.error_code == 0).then(|| socket_address(response.host.as_str(), response.port))
    }

    async fn call_at<R: Api>(&mut self, address: SocketAddr, request: &R) -> Option<R::Response> {
        let began = Instant::now();
        let response = self.exchange(address, request).await;
        if response.is_none() && began.elapsed() >= RESPONSE_TIMEOUT {
            // Otherwise each partition of a silent broker would cost a timeout of its own.
            self.addresses.retain(|_, cached| *cached != address);
            self.timed_out.insert(address.ip());
        }
        response
    }

    async fn exchange<R: Api>(&mut self, address: SocketAddr, request: &R) -> Option<R::Response> {
        let connection = match self.connections.remove(&address) {
            Some(connection) => connection,
            None => self.connect(address).await?,
        };
        let (connection, response) = self.call_on(connection, request).await?;
        self.connections.insert(address, connection);
        Some(response)
    }

    /// Sends a request once. Returns the connection with the response, unless it has broken.
    pub(super) async fn call_on<R: Api>(
        &mut self,
        mut connection: Connection,
        request: &R,
    ) -> Option<(Connection, R::Response)> {
        if self.breaks_connection() {
            self.break_request(connection, request).await;
            return None;
        }
        let sent = elapsed();
        connection.send(request).await?;
        let response = connection.receive::<R>().await?;
        self.check_confirmation(request, &response, sent);
        Some((connection, response))
    }

    /// Sends some or all of a request, and gives the connection up. In half of the cases the rest
    /// still arrives, as from a socket's buffer, after the client has moved on.
    async fn break_request<R: Api>(&mut self, mut connection: Connection, request: &R) {
        let percent = self.rng.pick(&[2, 50, 99, 100]);
        let arrives = self.rng.percent(50);
        let stall = Duration::from_millis(self.rng.log_range(1, STALL_MS_MAX));
        self.log(&format!("breaks API {} at {percent} %; the rest arrives: {arrives}", R::KEY));
        let Some(rest) = connection.send_part(request, percent).await else { return };
        tokio::spawn(async move {
            tokio::time::sleep(stall).await;
            if arrives && connection.write(&rest).await.is_some() {
                connection.receive::<R>().await;
            }
        });
    }
}

pub(super) fn metadata_request(topic: &str) -> MetadataRequest {
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
    MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(false)
}

pub(super) fn is_retriable(code: i16) -> bool {
    RETRIABLE.iter().any(|error| error.code() == code)
}

fn socket_address(host: &str, port: i32) -> SocketAddr {
    let host: IpAddr = host.parse().expect("nodes advertise IP addresses");
    SocketAddr::new(host, port as u16)
}
