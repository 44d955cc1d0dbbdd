//! The client on whose behalf an operation runs.

use sprawl_core::ids::Source;

/// The protocol over which a request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// A plain HTTP request or a stream of Server-Sent Events.
    Http,
    /// A WebSocket frame.
    WebSocket,
}

/// The client on whose behalf an operation runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    /// The key under which quotas and admission account for the client.
    pub(crate) source: Source,
    pub(crate) protocol: Protocol,
}
