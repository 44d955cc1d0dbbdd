//! The clients of a node: their connections, their addresses behind proxies, and the log of those
//! that were refused (`docs/operating/clients.md`).

mod connection;
mod origin;
mod preamble;
mod proxies;
mod query;
mod refusals;
mod registry;
mod stream;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use connection::{ClientProtocol, Connection, Endpoint};
pub use origin::is_same_origin;
pub use preamble::{PreambleError, read_proxy_header};
pub use proxies::{ProxyError, TrustedProxies, parse_network};
pub use query::{CLIENTS_MAX, ClientInfo, ClientOrder, ClientQuery, ClientRequest, ClientResponse};
pub use refusals::Refusal;
pub use registry::{ClientCounts, Registry};
pub use stream::TrackedStream;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Shortens text that a client has chosen.
fn clip(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}
