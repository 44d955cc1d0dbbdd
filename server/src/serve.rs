//! The accept loop: connections in, a bounded number of them, and a graceful end.

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use sprawl_io::handle::NodeHandle;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::api;
use crate::api::ApiState;
#[cfg(not(no_compat))]
#[doc(hidden)]
pub use crate::compat::serve::*;
use crate::net::connection::{Terms, converse};
use crate::origins::AllowedOrigins;
use crate::service::Service;
pub use crate::settings::Settings;

/// How many connections the port for health has at once.
const PROBES_MAX: usize = 64;
/// How long the loop rests after an `accept` that failed, for want of descriptors mostly.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Where a node listens for requests.
#[derive(Debug)]
pub struct Doors {
    /// For all of the API.
    pub api: TcpListener,
    /// For the health pages alone. Their connections are not counted among those of clients, and
    /// they answer until the process ends.
    pub health: Option<TcpListener>,
}

/// Answers clients of `node` until `stop` returns.
///
/// Then it accepts no more, cuts long polls short, finishes what is in flight and returns when the
/// last connection has ended, at the latest after [`Limits::drain_wait_max`]. The node itself goes
/// on: whoever started it shuts it down afterwards.
pub async fn serve(
    doors: Doors,
    node: NodeHandle,
    settings: Settings,
    stop: impl Future<Output = ()>,
) {
    serve_with_origins(doors, node, settings, AllowedOrigins::default(), stop).await;
}

/// Like [`serve`], and lets browser pages of `origins` use the API.
pub async fn serve_with_origins(
    doors: Doors,
    node: NodeHandle,
    settings: Settings,
    origins: AllowedOrigins,
    stop: impl Future<Output = ()>,
) {
    let limits = settings.limits;
    let http_port = doors.api.local_addr().map_or(0, |address| address.port());
    let stopping = CancellationToken::new();
    let service = Service::new(node, settings, stopping.clone());
    let state = ApiState::new(service.clone(), http_port);
    if let Some(listener) = doors.health {
        let router = api::health_router(state.clone(), origins.clone());
        let terms = Terms { router, limits, stopping: CancellationToken::new() };
        let slots = Arc::new(Semaphore::new(PROBES_MAX));
        tokio::spawn(admit(listener, slots, service.clone(), terms));
    }
    let terms = Terms { router: api::router(state, origins), limits, stopping: stopping.clone() };
    let slots = Arc::new(Semaphore::new(limits.connections_max));
    tokio::select! {
        biased;
        () = stop => {}
        never = admit(doors.api, slots.clone(), service, terms) => match never {},
    }
    stopping.cancel();
    let all = u32::try_from(limits.connections_max).unwrap_or(u32::MAX);
    let drained = tokio::time::timeout(limits.drain_wait_max, slots.acquire_many(all)).await;
    if drained.is_err() {
        tracing::warn!("connections did not end in time and are cut");
    }
}

/// Accepts connections and has each served, for as long as it is polled.
async fn admit(
    listener: TcpListener,
    slots: Arc<Semaphore>,
    service: Service,
    terms: Terms,
) -> Infallible {
    loop {
        match accept(&listener, &slots).await {
            Ok((stream, address, slot)) => {
                let place = service.connect(address.ip(), slot);
                tokio::spawn(converse(stream, place, terms.clone()));
            }
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn accept(
    listener: &TcpListener,
    slots: &Arc<Semaphore>,
) -> std::io::Result<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    let slot = slots.clone().acquire_owned().await.expect("the semaphore is never closed");
    let (stream, address) = listener.accept().await?;
    // Answers are written whole; waiting for more to send with them would only delay them.
    stream.set_nodelay(true)?;
    Ok((stream, address, slot))
}
