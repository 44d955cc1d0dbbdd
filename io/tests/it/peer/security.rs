//! TLS and changing cluster keys on real connections.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use sprawl_io::peer::tcp::TcpSockets;
use sprawl_io::peer::{
    CallError, Inbound, KeyRing, KeyRingError, Lane, Network as _, NotDelivered, PeerSecurity,
    PeerStream, PeerTls, PeerTlsMode, Peers, Refusal, Timeouts, tls,
};
use sprawl_io::testing::network::{self, Harness};
use sprawl_io::tls::TlsFiles;
use tokio::net::{TcpListener, TcpStream};

use super::{Loopback, TIMEOUT, any_port, echo, hello, node_at, wait_for_counter};

/// Creates a CA and returns the TLS of a node with a certificate from it, for some other host.
pub(super) fn new_tls() -> Arc<dyn PeerTls> {
    let temporary = tempfile::tempdir().expect("create temp dir");
    let folder = temporary.path();
    let [ca_key, key] = [(); 2].map(|()| KeyPair::generate().expect("a key"));
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_pem = ca.self_signed(&ca_key).expect("a CA").pem();
    let leaf = CertificateParams::new(["elsewhere.invalid".to_owned()]).expect("a valid name");
    let leaf = leaf.signed_by(&key, &Issuer::new(ca, ca_key));
    let write = |name: &str, pem: String| {
        std::fs::write(folder.join(name), pem).expect("write a PEM file");
        folder.join(name)
    };
    let cert = write("cert", leaf.expect("a certificate").pem());
    let key = write("key", key.serialize_pem());
    let ca = Some(write("ca", ca_pem));
    tls::open(TlsFiles { cert, key, ca }).expect("the files are valid")
}

fn ring(file: &str) -> KeyRing {
    KeyRing::parse(file.as_bytes()).expect("a valid key file")
}

fn security(keys: &str, tls: Option<(PeerTlsMode, &Arc<dyn PeerTls>)>) -> PeerSecurity {
    let security = PeerSecurity::new(tls.map(|(mode, tls)| (mode, tls.clone())));
    security.set_keys(ring(keys)).expect("the keys suit the mode");
    security
}

async fn secured(disk: u8, security: &PeerSecurity) -> (Peers<TcpSockets>, Inbound) {
    let sockets = Loopback.fresh().await.with_security(security.clone());
    let timeouts = Timeouts { connect_max: TIMEOUT, silence_max: TIMEOUT, ..Timeouts::default() };
    node_at(disk, sockets, |options| options.timeouts = timeouts).await
}

/// Makes one call from a new node to another.
async fn call(dialer: &PeerSecurity, acceptor: &PeerSecurity) -> Result<Bytes, CallError> {
    let (one, _) = secured(1, dialer).await;
    let (other, mut inbound) = secured(2, acceptor).await;
    echo(&mut inbound, Lane::Data);
    let result = one.call(other.local(), Lane::Data, hello(), TIMEOUT).await;
    [one, other].iter().for_each(Peers::close);
    result
}

fn refused(refusal: Refusal) -> Result<Bytes, CallError> {
    Err(NotDelivered::Refused(refusal).into())
}

struct TlsLoopback(Arc<dyn PeerTls>);

impl TlsLoopback {
    fn security(&self) -> PeerSecurity {
        PeerSecurity::new(Some((PeerTlsMode::Required, self.0.clone())))
    }
}

impl Harness for TlsLoopback {
    type Sockets = TcpSockets;

    async fn fresh(&mut self) -> TcpSockets {
        Loopback.fresh().await.with_security(self.security())
    }

    async fn again(&mut self, at: SocketAddr) -> TcpSockets {
        Loopback.again(at).await.with_security(self.security())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_passes_network_conformance() {
    network::check(&mut TlsLoopback(new_tls())).await;
}

#[tokio::test]
async fn neighbouring_tls_modes_work_together() {
    use PeerTlsMode::{Accept, Prefer, Required};
    let tls = new_tls();
    let modes = [None, Some(Accept), Some(Prefer), Some(Required)];
    let with = |mode: Option<PeerTlsMode>| security("key", mode.map(|mode| (mode, &tls)));
    for (dialer, acceptor) in modes.into_iter().flat_map(|one| modes.map(|other| (one, other))) {
        let result = call(&with(dialer), &with(acceptor)).await;
        match (dialer.is_some_and(PeerTlsMode::dials_tls), acceptor) {
            (false, Some(Required)) => assert_eq!(result, refused(Refusal::TlsRequired)),
            (true, None) => assert!(matches!(result, Err(CallError::NotDelivered(_)))),
            _ => assert_eq!(result, Ok(hello()), "{dialer:?} dials {acceptor:?}"),
        }
    }
}

#[tokio::test]
async fn certificate_from_another_ca_is_refused() {
    let [one, other] = [(); 2].map(|()| security("key", Some((PeerTlsMode::Required, &new_tls()))));
    let error = call(&one, &other).await.expect_err("the CAs differ").to_string();
    assert!(error.contains("invalid peer certificate"), "{error}");
    assert_eq!(one.counters().tls_failures.get(), 1);
}

/// A proxy with a valid certificate but no cluster key ends TLS on both sides.
#[tokio::test]
async fn key_proof_does_not_pass_through_a_tls_proxy() {
    let tls = new_tls();
    let settings = security("key", Some((PeerTlsMode::Required, &tls)));
    let (one, _) = secured(1, &settings).await;
    let (other, _) = secured(2, &settings).await;
    let listener = TcpListener::bind(any_port()).await.expect("bind");
    let proxy = listener.local_addr().expect("an address");
    let target = other.local();
    tokio::spawn(async move {
        let halves = |stream: TcpStream| {
            let (reader, writer) = stream.into_split();
            PeerStream::new(reader, writer)
        };
        let (front, _) = tls.accept(halves(listener.accept().await?.0)).await?;
        let (back, _) = tls.connect(halves(TcpStream::connect(target).await?)).await?;
        let [mut front, mut back] = [front, back].map(|s| tokio::io::join(s.reader, s.writer));
        tokio::io::copy_bidirectional(&mut front, &mut back).await
    });
    assert_eq!(one.call(proxy, Lane::Data, hello(), TIMEOUT).await, refused(Refusal::WrongKey));
}

#[tokio::test]
async fn only_neighbouring_rotation_steps_work_together() {
    for old in ["old", "no-key"] {
        let steps = [format!("{old}\nnew"), format!("new\n{old}"), "new".to_owned()];
        let before = if old == "old" { security(old, None) } else { PeerSecurity::new(None) };
        let steps = [vec![before], steps.map(|keys| security(&keys, None)).to_vec()].concat();
        for (one, other) in (0..4_usize).flat_map(|one| (0..4).map(move |other| (one, other))) {
            // A dialer without any key checks nothing, and step 2 still accepts it.
            let works = one.abs_diff(other) <= 1 || (old, one, other) == ("no-key", 0, 2);
            let expected = if works { Ok(hello()) } else { refused(Refusal::WrongKey) };
            assert_eq!(call(&steps[one], &steps[other]).await, expected, "{old}: {one}, {other}");
        }
    }
}

#[tokio::test]
async fn rotation_keeps_outstanding_calls_and_the_order_of_messages() {
    let tls = new_tls();
    let settings = [(); 2].map(|()| security("old", Some((PeerTlsMode::Required, &tls))));
    let (one, _) = secured(1, &settings[0]).await;
    let (other, mut inbound) = secured(2, &settings[1]).await;
    let mut lane = inbound.lane(Lane::Data);
    let mut outstanding = Vec::new();
    for keys in ["old\nnew", "new\nold", "new"] {
        for node in &settings {
            let call = tokio::spawn(one.call(other.local(), Lane::Data, hello(), TIMEOUT));
            outstanding.push((call, lane.recv().await.expect("a request").answer));
            for number in 0..100_u8 {
                one.tell(other.local(), Lane::Data, vec![number].into());
                if number == 50 {
                    assert_eq!(node.set_keys(ring(keys)), Ok(true));
                }
                tokio::task::yield_now().await;
            }
            for number in 0..100_u8 {
                assert_eq!(lane.recv().await.expect("a message").body, [number][..]);
            }
        }
    }
    assert!(other.counters().inbound.get() > 1, "the old connection is still open");
    for (call, responder) in outstanding {
        responder.expect("a request has a responder").answer(hello());
        assert_eq!(call.await.expect("the task does not panic"), Ok(hello()));
    }
    wait_for_counter("the old connections close", &other.counters().inbound, |open| open == 1)
        .await;
    assert_eq!(other.counters().broken.get() + other.counters().replaced.get(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dialer_that_keeps_a_removed_key_is_disconnected() {
    let settings = [(); 2].map(|()| security("old", None));
    let (one, _) = secured(1, &settings[0]).await;
    let (other, mut inbound) = secured(2, &settings[1]).await;
    let mut lane = inbound.lane(Lane::Data);
    let call = tokio::spawn(one.call(other.local(), Lane::Data, hello(), TIMEOUT));
    let _unanswered = lane.recv().await;
    settings[1].set_keys(ring("new")).expect("valid keys");
    let broken = Err(sprawl_io::peer::Unknown::Broken.into());
    assert_eq!(call.await.expect("the task does not panic"), broken);
    let again = one.call(other.local(), Lane::Data, hello(), TIMEOUT).await;
    assert_eq!(again, refused(Refusal::WrongKey));
}

#[test]
fn key_file_tolerates_editors_and_rejects_the_rest() {
    assert_eq!(ring("\u{feff}# keys\r\n  one \r\n\r\ntwo\r\none"), ring("one\ntwo\n"));
    assert_ne!(ring("one\ntwo"), ring("two\none"));
    assert!(ring("NO-KEY\none").accepts_no_key() && !ring("one").accepts_no_key());
    for (file, error) in [
        (&b"# nothing\n"[..], KeyRingError::Empty),
        (b"no-key\n", KeyRingError::Empty),
        (b"k\0e\0y\0", KeyRingError::NotText),
        (b"k\xe9y", KeyRingError::NotText),
        (b"1\n2\n3\n4\n5\n6\n7\n8\n9\n", KeyRingError::TooMany(9)),
    ] {
        assert_eq!(KeyRing::parse(file), Err(error));
    }
}
