//! The accept loop: enforces the connection limit, and finds the client behind a proxy.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use sprawl_server_service::Service;
use sprawl_server_service::access::quota::ConnectionPermit;
use sprawl_server_service::clients::{
    ClientProtocol, Endpoint, PreambleError, Refusal, TrustedProxies, read_proxy_header,
};
use sprawl_server_service::hosts::AllowedHosts;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Backoff after a failed `accept`, whose usual cause is a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The slots under one connection limit.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionSlots {
    free: Arc<Semaphore>,
    pub(crate) count: usize,
}

/// The state with which one listener admits connections.
#[derive(Clone)]
pub(crate) struct AcceptLoop {
    pub(crate) service: Service,
    pub(crate) protocol: ClientProtocol,
    pub(crate) slots: ConnectionSlots,
    pub(crate) proxies: Arc<TrustedProxies>,
    /// The host names that HTTP requests may use; `None` allows all.
    pub(crate) hosts: Option<AllowedHosts>,
}

impl ConnectionSlots {
    pub(crate) fn new(count: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), count }
    }

    /// Completes when all connections have closed.
    pub(crate) async fn drained(&self) {
        drop(self.free.acquire_many(u32::try_from(self.count).unwrap_or(u32::MAX)).await);
    }
}

impl AcceptLoop {
    /// Accepts connections and lets `spawn` start a task for each, until the future is dropped.
    pub(crate) async fn run<C: Clone + Send + 'static>(
        self,
        listener: TcpListener,
        ctx: C,
        spawn: impl Fn(TcpStream, ConnectionPermit, C) + Clone + Send + 'static,
    ) -> Infallible {
        let port = listener.local_addr().map_or(0, |address| address.port());
        loop {
            match self.accept(&listener).await {
                Ok((mut socket, peer, slot)) if self.proxies.expects_header(peer.ip(), port) => {
                    let this = self.clone();
                    let ctx = ctx.clone();
                    let spawn = spawn.clone();
                    // A late header must not delay other connections.
                    tokio::spawn(async move {
                        let client = this.proxied_client(&mut socket, peer).await;
                        if let Some(permit) = client.and_then(|one| this.admit(peer, one, slot)) {
                            spawn(socket, permit, ctx);
                        }
                    });
                }
                Ok((socket, peer, slot)) => {
                    if let Some(permit) = self.admit(peer, peer, slot) {
                        spawn(socket, permit, ctx.clone());
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    async fn accept(
        &self,
        listener: &TcpListener,
    ) -> std::io::Result<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
        if matches!(self.protocol, ClientProtocol::Mqtt) {
            let open = || self.slots.count - self.slots.free.available_permits();
            self.service.memory().await_room_for_mqtt(open).await;
        }
        let free = self.slots.free.clone();
        if free.available_permits() == 0 {
            self.service.clients().log_limit(self.protocol, self.slots.count);
        }
        let slot = free.acquire_owned().await.expect("the semaphore is never closed");
        let (socket, address) = listener.accept().await?;
        // Responses are written in one piece, so Nagle's algorithm would only delay them.
        socket.set_nodelay(true)?;
        Ok((socket, address, slot))
    }

    async fn proxied_client(&self, socket: &mut TcpStream, peer: SocketAddr) -> Option<SocketAddr> {
        match read_proxy_header(socket).await {
            Ok(client) => Some(client.unwrap_or(peer)),
            Err(PreambleError::Closed(_)) => None,
            Err(error) => {
                let protocol = self.protocol.name();
                self.service.clients().refuse(protocol, peer.ip(), Refusal::Proxy, &error);
                None
            }
        }
    }

    fn admit(
        &self,
        peer: SocketAddr,
        client: SocketAddr,
        slot: OwnedSemaphorePermit,
    ) -> Option<ConnectionPermit> {
        let Self { service, protocol, slots, proxies, hosts } = self;
        let others = slots.count - slots.free.available_permits() - 1;
        if !service.pools().admit_connection(client.ip(), others, slots.count) {
            let detail = "the address has used its share of the unauthenticated connections";
            service.clients().refuse(protocol.name(), client.ip(), Refusal::Limit, &detail);
            return None;
        }
        let endpoint = Endpoint { protocol: *protocol, peer, client, proxies: proxies.clone() };
        let mut permit = service.connect(endpoint, slot);
        permit.hosts.clone_from(hosts);
        Some(permit)
    }
}
