//! A TCP proxy that injects network faults between two nodes.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// The faults to inject. Changes apply from the next bytes on.
#[derive(Default)]
pub(super) struct Faults {
    /// Delay of each chunk.
    pub(super) delay_ms: AtomicU64,
    /// Silently drops all bytes.
    pub(super) drop_all: AtomicBool,
    /// Flips one bit after this many more bytes towards the target. Negative means never.
    pub(super) flip_after: AtomicI64,
    /// All bytes forwarded to the target.
    pub(super) recorded: Mutex<Vec<u8>>,
    cut: Notify,
}

impl Faults {
    /// Closes all connections.
    pub(super) fn cut(&self) {
        self.cut.notify_waiters();
    }
}

/// Starts a proxy to `target` on a free port.
pub(super) async fn start(target: SocketAddr) -> (SocketAddr, Arc<Faults>) {
    let listener = TcpListener::bind(super::any_port()).await.expect("bind");
    let at = listener.local_addr().expect("local address");
    let faults = Arc::new(Faults { flip_after: AtomicI64::new(-1), ..Faults::default() });
    let handle = faults.clone();
    tokio::spawn(async move {
        loop {
            let (caller, _) = listener.accept().await.expect("accept");
            let Ok(called) = TcpStream::connect(target).await else { continue };
            let (from_caller, to_caller) = caller.into_split();
            let (from_called, to_called) = called.into_split();
            tokio::spawn(forward(from_caller, to_called, faults.clone(), true));
            tokio::spawn(forward(from_called, to_caller, faults.clone(), false));
        }
    });
    (at, handle)
}

async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    faults: Arc<Faults>,
    to_target: bool,
) {
    let mut buffer = vec![0; 16 << 10];
    loop {
        let count = tokio::select! {
            biased;
            () = faults.cut.notified() => return,
            read = from.read(&mut buffer) => read.unwrap_or(0),
        };
        if count == 0 {
            return;
        }
        if faults.drop_all.load(SeqCst) {
            continue;
        }
        let delay = Duration::from_millis(faults.delay_ms.load(SeqCst));
        sleep_until(Instant::now() + delay).await;
        if to_target {
            faults.recorded.lock().expect("lock is not poisoned").extend(&buffer[..count]);
            let remaining = faults.flip_after.fetch_sub(count as i64, SeqCst);
            if (0..count as i64).contains(&remaining) {
                buffer[remaining as usize] ^= 1 << (remaining % 8);
            } else if remaining < 0 {
                faults.flip_after.store(-1, SeqCst);
            }
        }
        if to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}
