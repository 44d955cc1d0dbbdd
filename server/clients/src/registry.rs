//! The open connections of one node.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use lru::LruCache;
use tokio::time::{Instant, sleep};

use crate::refusals::RefusalLog;
use crate::{
    ClientInfo, ClientProtocol, ClientRequest, ClientResponse, Connection, Endpoint, Refusal, clip,
    lock,
};

/// The time between samples. A rate covers one to two of these intervals.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of samples after which refusals are summarized.
const SAMPLES_PER_SUMMARY: u32 = 6;
/// The number of group members whose address a node remembers.
const MEMBER_HOSTS_MAX: usize = 20_000;
/// The number of bytes that are logged of the cause of a refusal.
const DETAIL_BYTES_MAX: usize = 512;

/// The clients of one node.
#[derive(Debug)]
pub struct Registry {
    pub(crate) node: String,
    pub(crate) id_prefix: String,
    open: Mutex<BTreeMap<u64, Weak<Connection>>>,
    pub(crate) bytes: AtomicU64,
    accepted: AtomicU64,
    closed: AtomicU64,
    refusals: Mutex<RefusalLog>,
    has_logged_limit: AtomicBool,
    member_hosts: Mutex<LruCache<String, (Instant, IpAddr)>>,
}

/// The metrics of a [`Registry`].
#[derive(Debug)]
pub struct ClientCounts {
    /// The open connections.
    pub open: BTreeMap<ClientProtocol, u64>,
    /// The connections since the node started.
    pub accepted: u64,
    /// The connections that administrators have closed.
    pub closed: u64,
    /// The refusals, by the protocol's name and the reason.
    pub refused: BTreeMap<(&'static str, Refusal), u64>,
}

impl Registry {
    /// Creates an empty registry. `id_prefix` must differ for each start of each node.
    pub fn new(node: String, id_prefix: String) -> Arc<Self> {
        Arc::new(Self {
            node,
            id_prefix,
            open: Mutex::default(),
            bytes: AtomicU64::new(0),
            accepted: AtomicU64::new(0),
            closed: AtomicU64::new(0),
            refusals: Mutex::default(),
            has_logged_limit: AtomicBool::new(false),
            member_hosts: Mutex::new(LruCache::unbounded()),
        })
    }

    /// Lists a connection until the result is dropped.
    pub fn register(self: &Arc<Self>, endpoint: Endpoint) -> Arc<Connection> {
        let number = self.accepted.fetch_add(1, Ordering::Relaxed) + 1;
        let connection = Arc::new(Connection::new(self.clone(), number, endpoint));
        lock(&self.open).insert(number, Arc::downgrade(&connection));
        connection
    }

    /// Records the address from which a member of a consumer group joins or consumes.
    pub fn record_member(&self, id: &str, address: IpAddr) {
        let mut hosts = lock(&self.member_hosts);
        hosts.put(id.to_owned(), (Instant::now(), address.to_canonical()));
        if hosts.len() > MEMBER_HOSTS_MAX {
            hosts.pop_lru();
        }
    }

    /// Counts a refused client, and logs it or leaves it to the next summary. `detail` must hold
    /// no secret.
    pub fn refuse(
        &self,
        protocol: &'static str,
        address: IpAddr,
        reason: Refusal,
        detail: &dyn Display,
    ) {
        let address = address.to_canonical();
        if lock(&self.refusals).record((protocol, reason), address) {
            let reason = reason.name();
            let detail = detail.to_string();
            let detail = clip(&detail, DETAIL_BYTES_MAX);
            tracing::info!(%protocol, %address, %reason, detail, "refused a client");
        }
    }

    /// Logs that a listener has no free slot, at most once between two summaries.
    pub fn log_limit(&self, protocol: ClientProtocol, limit: usize) {
        if !self.has_logged_limit.swap(true, Ordering::Relaxed) {
            let protocol = protocol.name();
            tracing::warn!(%protocol, limit, "reached the connection limit; new clients wait");
        }
    }

    /// Logs a summary of the refusals that had no line of their own.
    pub fn summarize(&self) {
        self.has_logged_limit.store(false, Ordering::Relaxed);
        let summaries = lock(&self.refusals).end_window();
        for ((protocol, reason), count, most_from) in summaries {
            let reason = reason.name();
            tracing::warn!(%protocol, %reason, count, %most_from, "refused more clients");
        }
    }

    /// Samples the traffic and summarizes refusals, until the future is dropped.
    pub async fn run(&self) -> Infallible {
        loop {
            for _ in 0..SAMPLES_PER_SUMMARY {
                sleep(SAMPLE_INTERVAL).await;
                let now = Instant::now();
                self.connections().iter().for_each(|connection| connection.sample(now));
            }
            self.summarize();
        }
    }

    /// Runs a request. A listing visits every connection.
    pub fn handle(&self, request: &ClientRequest) -> ClientResponse {
        let mut response = ClientResponse::default();
        let now = Instant::now();
        match request {
            ClientRequest::List(query) => {
                let all = self.connections().into_iter().map(|one| one.describe(now));
                response.clients.extend(all.filter(|client| query.matches(client)));
                response.total = response.clients.len();
                query.keep_first(&mut response.clients);
            }
            ClientRequest::Close(id) => response.clients.extend(self.close(id, now)),
            ClientRequest::Hosts(members) => {
                let mut hosts = lock(&self.member_hosts);
                response.hosts.extend(members.iter().filter_map(|member| {
                    let (at, address) = *hosts.get(member)?;
                    Some((member.clone(), (now.saturating_duration_since(at), address)))
                }));
            }
        }
        response
    }

    /// Returns the bytes that all connections have received and sent since the start.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the current metrics.
    pub fn counts(&self) -> ClientCounts {
        let mut open = BTreeMap::from(ClientProtocol::ALL.map(|protocol| (protocol, 0)));
        for connection in self.connections() {
            *open.entry(connection.protocol()).or_default() += 1;
        }
        ClientCounts {
            open,
            accepted: self.accepted.load(Ordering::Relaxed),
            closed: self.closed.load(Ordering::Relaxed),
            refused: lock(&self.refusals).totals.clone(),
        }
    }

    pub(crate) fn remove(&self, number: u64) {
        lock(&self.open).remove(&number);
    }

    fn close(&self, id: &str, now: Instant) -> Option<ClientInfo> {
        let number: u64 = id.strip_prefix(&self.id_prefix)?.parse().ok()?;
        let connection = lock(&self.open).get(&number)?.upgrade()?;
        connection.close();
        self.closed.fetch_add(1, Ordering::Relaxed);
        let client = connection.describe(now);
        let protocol = client.protocol.name();
        let address = client.address;
        tracing::info!(%id, %protocol, %address, "closed a client's connection on request");
        Some(client)
    }

    /// Returns a copy, because a connection that is dropped takes the lock.
    fn connections(&self) -> Vec<Arc<Connection>> {
        lock(&self.open).values().filter_map(Weak::upgrade).collect()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::{ClientOrder, ClientQuery, TrackedStream};

    fn connect(node: &str, received: u64) -> (Arc<Registry>, Arc<Connection>) {
        let registry = Registry::new(node.to_owned(), format!("{node}-"));
        let peer = ([10, 0, 0, 1], 5).into();
        let endpoint = Endpoint {
            protocol: ClientProtocol::Kafka,
            peer,
            client: peer,
            proxies: Arc::default(),
        };
        let connection = registry.register(endpoint);
        connection.input.bytes.store(received, Ordering::Relaxed);
        (registry, connection)
    }

    #[test]
    fn lists_of_nodes_merge_in_order() {
        let nodes = [connect("a", 0), connect("b", 1 << 20), connect("c", 1 << 40)];
        let first = |order| {
            let query = ClientQuery { order, limit: 1, ..ClientQuery::default() };
            let request = ClientRequest::List(Box::new(query));
            let all = request.merge(nodes.iter().map(|(registry, _)| registry.handle(&request)));
            (all.total, all.clients.into_iter().map(|one| one.id).collect::<String>())
        };
        assert_eq!(first(ClientOrder::Rate), (3, "c-1".to_owned()));
        assert_eq!(first(ClientOrder::IdAfter("a-1".to_owned())), (2, "b-1".to_owned()));
    }

    #[test]
    fn rate_covers_the_last_two_samples() {
        let (_, connection) = connect("a", 9_000);
        let start = Instant::now();
        connection.sample(start);
        connection.input.bytes.fetch_add(500, Ordering::Relaxed);
        for (intervals, rate) in [(1_u32, 100), (2, 0)] {
            let now = start + SAMPLE_INTERVAL * intervals;
            connection.sample(now);
            assert_eq!(connection.describe(now).rates, [rate, 0]);
        }
    }

    #[tokio::test]
    async fn close_ends_a_blocked_read_and_a_blocked_write() {
        let (registry, connection) = connect("a", 0);
        let (near, _far) = tokio::io::duplex(4);
        let (mut input, mut output) = tokio::io::split(TrackedStream::new(near, connection));
        let read = tokio::spawn(async move { input.read_u8().await });
        let write = tokio::spawn(async move { output.write_all(b"too long").await });
        tokio::task::yield_now().await;
        assert!(registry.close("b-1", Instant::now()).is_none());
        assert_eq!(registry.close("a-1", Instant::now()).map(|one| one.bytes), Some([0, 4]));
        assert!(read.await.expect("no panic").is_err() && write.await.expect("no panic").is_err());
        assert!(lock(&registry.open).is_empty());
    }
}
