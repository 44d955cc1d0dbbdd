//! Connections through a third node, while the direct link is broken.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::ids::{Boot, ClusterId, DiskId};
use sprawl_io::peer::tcp::TcpSockets;
use sprawl_io::peer::{
    ClusterKey, Halves, Inbound, KnownBoots, Lane, Network as _, Options, PeerSecurity,
    PeerTlsMode, Peers, Sockets,
};
use tokio::time::timeout;

use super::security::new_tls;
use super::{TIMEOUT, any_port, echo, hello, wait_for_counter};

/// The positions of the nodes, which are also their disk ids.
const DIALER: usize = 0;
const RELAY: usize = 1;
const TARGET: usize = 2;

/// Sockets that cannot connect to one address while a flag is set.
#[derive(Clone)]
struct Firewalled {
    sockets: TcpSockets,
    blocked: Option<(SocketAddr, Arc<AtomicBool>)>,
}

impl Sockets for Firewalled {
    type Reader = <TcpSockets as Sockets>::Reader;
    type Writer = <TcpSockets as Sockets>::Writer;

    fn local(&self) -> SocketAddr {
        self.sockets.local()
    }

    fn security(&self) -> Option<PeerSecurity> {
        self.sockets.security()
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<Halves<Self>> {
        if self
            .blocked
            .as_ref()
            .is_some_and(|(address, is_on)| *address == to && is_on.load(SeqCst))
        {
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        self.sockets.connect(to).await
    }

    async fn accept(&self) -> io::Result<(SocketAddr, Halves<Self>)> {
        self.sockets.accept().await
    }

    fn send_datagram(&self, to: SocketAddr, message: &[u8]) -> io::Result<()> {
        self.sockets.send_datagram(to, message)
    }

    async fn receive_datagram(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.sockets.receive_datagram(buffer).await
    }
}

/// Three members, of which the dialer cannot connect to the target.
struct Triangle {
    nodes: Vec<Peers<Firewalled>>,
    /// The receivers of the target.
    inbound: Inbound,
    known: KnownBoots,
    is_broken: Arc<AtomicBool>,
}

impl Triangle {
    async fn start(security: PeerSecurity, configure: impl Fn(usize, &mut Options)) -> Self {
        let mut all = Vec::new();
        for _ in 0..3 {
            let sockets = TcpSockets::bind(any_port()).await.expect("bind");
            all.push(sockets.with_security(security.clone()));
        }
        let is_broken = Arc::new(AtomicBool::new(true));
        let target = all[TARGET].local();
        let mut nodes = Vec::new();
        let mut inbound = None;
        let mut known = KnownBoots::default();
        for (number, sockets) in all.into_iter().enumerate() {
            let disk = DiskId(number as u128);
            let mut options = Options::new((disk, Boot(1)), sockets.local(), [number as u8; 32]);
            options.cluster = Some(ClusterId(1));
            options.key = ClusterKey::new(&[b'k'; 32]);
            configure(number, &mut options);
            known.registered.insert(disk, (options.boot, options.run));
            known.addresses.insert(disk, options.address);
            let blocked = (number == DIALER).then(|| (target, is_broken.clone()));
            let (node, receivers) = Peers::start(Firewalled { sockets, blocked }, options);
            nodes.push(node);
            inbound = Some(receivers);
        }
        nodes.iter().for_each(|node| node.know(known.clone()));
        let mut inbound = inbound.expect("the target starts last");
        echo(&mut inbound, Lane::Control);
        Self { nodes, inbound, known, is_broken }
    }

    async fn plain(configure: impl Fn(usize, &mut Options)) -> Self {
        Self::start(PeerSecurity::new(None), configure).await
    }

    async fn call(&self) -> bool {
        let to = self.nodes[TARGET].local();
        self.nodes[DIALER].call(to, Lane::Control, hello(), TIMEOUT).await.is_ok()
    }

    /// Whether a call succeeds within `limit`.
    async fn connects_within(&self, limit: Duration) -> bool {
        timeout(limit, async { while !self.call().await {} }).await.is_ok()
    }
}

#[tokio::test]
async fn relay_carries_tls_and_the_dialers_identity() {
    let security = PeerSecurity::new(Some((PeerTlsMode::Required, new_tls())));
    let mut all = Triangle::start(security, |_, _| {}).await;
    assert!(all.connects_within(TIMEOUT).await);
    let relay = all.nodes[RELAY].local();
    let target = all.nodes[TARGET].local();
    assert_eq!(all.nodes[DIALER].broken_links(), BTreeMap::from([(target, relay)]));

    let large = Bytes::from(vec![7; 8 << 20]);
    let mut lane = all.inbound.lane(Lane::Data);
    all.nodes[DIALER].tell(target, Lane::Data, large.clone());
    let incoming = timeout(TIMEOUT, lane.recv()).await.expect("it arrives").expect("a message");
    assert_eq!((incoming.from.disk, incoming.body == large), (DiskId(DIALER as u128), true));
    let relayed = &all.nodes[RELAY].counters().bytes_relayed;
    wait_for_counter("relayed bytes", relayed, |bytes| bytes > large.len() as u64).await;
}

#[tokio::test]
async fn return_to_the_direct_link_loses_and_reorders_nothing() {
    let mut all = Triangle::plain(|_, _| {}).await;
    assert!(all.connects_within(TIMEOUT).await);
    let target = all.nodes[TARGET].local();
    let mut lane = all.inbound.lane(Lane::Join);
    all.is_broken.store(false, SeqCst);
    let dialer = &all.nodes[DIALER];
    let relay = &all.nodes[RELAY];
    let exchange = async {
        let mut numbers = (0_u64..).map(|number| Bytes::from(number.to_string()));
        while !dialer.broken_links().is_empty() {
            let sent: Vec<Bytes> = numbers.by_ref().take(50).collect();
            sent.iter().for_each(|body| dialer.tell(target, Lane::Join, body.clone()));
            assert!(all.call().await, "no call fails");
            for body in sent {
                assert_eq!(lane.recv().await.expect("a message").body, body);
            }
        }
    };
    timeout(TIMEOUT, exchange).await.expect("the direct link returns");
    assert!(all.call().await);
    relay.close();
    assert!(all.call().await, "the relay is no longer used");
}

#[tokio::test]
async fn relay_serves_only_its_members() {
    for stranger in [DIALER, TARGET] {
        let mut all = Triangle::plain(|_, _| {}).await;
        all.known.registered.remove(&DiskId(stranger as u128));
        all.known.addresses.remove(&DiskId(stranger as u128));
        all.nodes[RELAY].know(all.known.clone());
        assert!(!all.call().await);
        let declined = &all.nodes[RELAY].counters().relays_declined;
        wait_for_counter("declined relays", declined, |count| count > 0).await;
        assert_eq!(all.nodes[TARGET].counters().bytes_received.get(), 0);
        assert!(all.nodes[DIALER].broken_links().is_empty());
    }
}

#[tokio::test]
async fn node_without_metadata_relays_only_to_members_that_it_has_dialed() {
    let all = Triangle::plain(|_, _| {}).await;
    let relay = &all.nodes[RELAY];
    relay.know(KnownBoots::default());
    assert!(!all.call().await);
    wait_for_counter("declined relays", &relay.counters().relays_declined, |count| count > 0).await;
    assert_eq!(all.nodes[TARGET].counters().bytes_received.get(), 0);

    relay.tell(all.nodes[TARGET].local(), Lane::Join, Bytes::from_static(b"hello"));
    assert!(all.connects_within(TIMEOUT).await);
}
