//! The client on whose behalf an operation runs.

use std::net::IpAddr;
use std::sync::Arc;

use sprawl_core::cluster::access::{ClientIdentity, Principal, Role};
use sprawl_core::ids::{IdHash, Source};
use sprawl_core::time::WallTime;

/// The protocol over which a request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// A plain HTTP request or a stream of Server-Sent Events.
    Http,
    /// A WebSocket frame.
    WebSocket,
    /// A request of Kafka's protocol.
    Kafka,
    /// An MQTT packet.
    Mqtt,
    /// A gRPC call.
    Grpc,
}

impl Protocol {
    /// Returns the name in audit events and spans.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::WebSocket => "websocket",
            Self::Kafka => "kafka",
            Self::Mqtt => "mqtt",
            Self::Grpc => "grpc",
        }
    }
}

/// The client on whose behalf an operation runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The key under which quotas and admission account for the client.
    pub source: Source,
    /// The protocol of the request.
    pub protocol: Protocol,
    /// The address of the client's connection.
    pub address: IpAddr,
    /// The result of authentication; `None` before it, and if it is off.
    pub identity: Option<Arc<ClientIdentity>>,
    /// Further grants for one operation, which its front end has authorized by a finer rule.
    pub lent: Option<Arc<Role>>,
    /// The id that a Kafka client gives itself. Only quotas use it.
    pub client_id: Option<Arc<str>>,
}

impl Caller {
    /// Returns the authenticated principal.
    pub fn principal(&self) -> Option<&Principal> {
        self.identity.as_ref().map(|identity| &identity.principal)
    }

    /// Returns the key of the client's share of buffers and queues. Unlike `source`, it separates
    /// the principals behind one proxy.
    pub fn share_key(&self) -> Source {
        let Some(principal) = self.principal() else { return self.source };
        let mixed = Source(self.source.0 ^ IdHash::of(principal.as_str().as_bytes()).slot());
        mixed.client().max(Source(1))
    }
}

/// A client certificate that the TLS handshake has verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The common name or, without one, the first alternative name.
    pub name: String,
    /// The end of the certificate's validity.
    pub expires: WallTime,
}
