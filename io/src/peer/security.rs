//! The security settings of the peer network: cluster keys that can change at run time, and TLS.
//!
//! TLS itself is behind [`PeerTls`], so that the simulator can run this code with a stand-in.

use std::fmt;
use std::io::{self, Cursor};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use sprawl_core::cluster::gossip::PeerTlsMode;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};

use super::ClusterKey;
use super::counters::{Counter, CounterGuard};
use super::hello::starts_tls;
use super::key_ring::{KeyRing, KeyRingError};
use crate::sync::watch::WatchSender;

/// The two halves of a connection, with or without TLS.
pub struct PeerStream {
    /// The read half.
    pub reader: Box<dyn AsyncRead + Unpin + Send>,
    /// The write half.
    pub writer: Box<dyn AsyncWrite + Unpin + Send>,
}

impl PeerStream {
    /// Wraps the halves of a connection.
    pub fn new(
        reader: impl AsyncRead + Unpin + Send + 'static,
        writer: impl AsyncWrite + Unpin + Send + 'static,
    ) -> Self {
        Self { reader: Box::new(reader), writer: Box::new(writer) }
    }
}

impl fmt::Debug for PeerStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerStream")
    }
}

/// A secret that both ends of one TLS session derive, and that differs between sessions. The
/// cluster key proof covers it, so a proof cannot be relayed from one session to another.
pub type ChannelBinding = [u8; 32];

/// The result of a TLS handshake: the encrypted stream and its channel binding.
pub type TlsHandshake<'a> = BoxFuture<'a, io::Result<(PeerStream, ChannelBinding)>>;

/// Mutually authenticated TLS. The caller applies the timeout.
pub trait PeerTls: fmt::Debug + Send + Sync + 'static {
    /// Runs the client's handshake. Its first three bytes are those of a TLS handshake record.
    fn connect(&self, stream: PeerStream) -> TlsHandshake<'_>;

    /// Runs the server's handshake.
    fn accept(&self, stream: PeerStream) -> TlsHandshake<'_>;
}

/// The counters of a secured peer network.
#[derive(Debug, Default)]
pub struct SecurityCounters {
    /// Open connections with TLS, in both directions.
    pub tls_connections: Counter,
    /// Open connections without TLS, in both directions.
    pub plain_connections: Counter,
    /// TLS handshakes that failed, in both directions.
    pub tls_failures: Counter,
    /// Changes of the key file that were ignored because it was unreadable or invalid.
    pub key_reload_failures: Counter,
}

/// The cluster keys and TLS settings of a node. Clones share them.
///
/// A node uses them if its [`Sockets::security`](super::Sockets::security) returns them.
#[derive(Clone, Debug)]
pub struct PeerSecurity {
    /// `None` until keys are set; the key in the node's options applies until then.
    keys: WatchSender<Option<KeyRing>>,
    tls: Option<(PeerTlsMode, Arc<dyn PeerTls>)>,
    counters: Arc<SecurityCounters>,
}

impl PeerSecurity {
    /// Creates the settings. The node uses the key in its options until [`set_keys`] is called.
    ///
    /// [`set_keys`]: Self::set_keys
    #[must_use]
    pub fn new(tls: Option<(PeerTlsMode, Arc<dyn PeerTls>)>) -> Self {
        Self { keys: WatchSender::new(None), tls, counters: Arc::default() }
    }

    /// Replaces the cluster keys. Returns whether they changed. Connections that depend on a
    /// removed key are replaced.
    ///
    /// # Errors
    ///
    /// Fails, and keeps the old keys, if the node dials TLS and `keys` admits nodes without a key.
    pub fn set_keys(&self, keys: KeyRing) -> Result<bool, KeyRingError> {
        if keys.accepts_no_key() && self.tls_mode().is_some_and(PeerTlsMode::dials_tls) {
            return Err(KeyRingError::NoKeyWithTls);
        }
        Ok(self.keys.set(Some(keys)))
    }

    /// Returns the keys that were last set.
    #[must_use]
    pub fn keys(&self) -> Option<KeyRing> {
        self.keys.subscribe().get()
    }

    /// Returns the TLS mode, or `None` without TLS.
    #[must_use]
    pub fn tls_mode(&self) -> Option<PeerTlsMode> {
        self.tls.as_ref().map(|(mode, _)| *mode)
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> &SecurityCounters {
        &self.counters
    }
}

/// A connection before the peer handshake.
pub(super) struct Channel {
    pub(super) stream: PeerStream,
    /// The channel binding, or `None` without TLS.
    pub(super) binding: Option<ChannelBinding>,
}

/// Applies a node's security settings, if it has any, to its connections.
#[derive(Clone, Debug)]
pub(crate) struct SecurityPolicy {
    fixed_keys: KeyRing,
    settings: Option<PeerSecurity>,
}

impl SecurityPolicy {
    pub(super) fn new(key: Option<ClusterKey>, settings: Option<PeerSecurity>) -> Self {
        Self { fixed_keys: KeyRing::fixed(key), settings }
    }

    /// Whether the node has security settings, and not only the key in its options.
    pub(crate) fn is_configured(&self) -> bool {
        self.settings.is_some()
    }

    /// Returns the current keys.
    pub(crate) fn keys(&self) -> KeyRing {
        let set = self.settings.as_ref().and_then(PeerSecurity::keys);
        set.unwrap_or_else(|| self.fixed_keys.clone())
    }

    pub(crate) fn tls_mode(&self) -> Option<PeerTlsMode> {
        self.settings.as_ref().and_then(PeerSecurity::tls_mode)
    }

    /// Waits until keys have been set that satisfy `predicate`.
    pub(super) async fn wait_for_keys(&self, predicate: impl Fn(&KeyRing) -> bool) {
        let Some(settings) = &self.settings else { return std::future::pending().await };
        settings.keys.subscribe().wait_for(|keys| keys.as_ref().is_some_and(&predicate)).await;
    }

    /// Counts an open connection until the guard is dropped.
    pub(super) fn count(&self, has_tls: bool) -> Option<CounterGuard<'_>> {
        let counters = &self.settings.as_ref()?.counters;
        let open = if has_tls { &counters.tls_connections } else { &counters.plain_connections };
        Some(open.increment_scoped())
    }

    /// Prepares an outbound connection. A node that dials TLS never falls back to plaintext, so
    /// that an attacker cannot force a downgrade.
    pub(super) async fn connect(&self, stream: PeerStream) -> io::Result<Channel> {
        match self.tls().filter(|(mode, _)| mode.dials_tls()) {
            Some((_, tls)) => self.finish(tls.connect(stream)).await,
            None => Ok(Channel { stream, binding: None }),
        }
    }

    /// Prepares an inbound connection, with TLS if the dialer starts it.
    pub(super) async fn accept(&self, mut stream: PeerStream) -> io::Result<Channel> {
        let Some((_, tls)) = self.tls() else { return Ok(Channel { stream, binding: None }) };
        let mut head = [0; 3];
        stream.reader.read_exact(&mut head).await?;
        stream.reader = Box::new(Cursor::new(head).chain(stream.reader));
        if starts_tls(&head) {
            return self.finish(tls.accept(stream)).await;
        }
        Ok(Channel { stream, binding: None })
    }

    fn tls(&self) -> Option<&(PeerTlsMode, Arc<dyn PeerTls>)> {
        self.settings.as_ref()?.tls.as_ref()
    }

    async fn finish(&self, handshake: TlsHandshake<'_>) -> io::Result<Channel> {
        let result = handshake.await;
        if let (Err(_), Some(settings)) = (&result, &self.settings) {
            settings.counters.tls_failures.increment();
        }
        result.map(|(stream, binding)| Channel { stream, binding: Some(binding) })
    }
}
