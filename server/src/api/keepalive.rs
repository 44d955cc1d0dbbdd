//! Keeps a subscription from expiring while a stream or socket is open on it, even an idle one.

use std::time::Duration;

use sprawl_core::ids::SubscriptionId;
use sprawl_core::machine::{Request, Verdict};
use tokio::task::JoinHandle;

use super::Face;

/// The interval between two reports of use; far below the shortest `expires`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Reports the use of a subscription until it is dropped.
pub(super) struct Keepalive(JoinHandle<()>);

impl Keepalive {
    pub(super) fn start(face: &Face, subscription: &SubscriptionId) -> Self {
        let (face, id) = (face.clone(), subscription.clone());
        Self(tokio::spawn(async move {
            loop {
                // A settle request without tokens counts as use, and has no other effect.
                let (subscription, tokens, verdict) = (id.clone(), Vec::new(), Verdict::Release);
                face.0.node.request(Request::Settle { subscription, tokens, verdict }).await;
                tokio::time::sleep(KEEPALIVE_INTERVAL).await;
            }
        }))
    }
}

impl Drop for Keepalive {
    fn drop(&mut self) {
        self.0.abort();
    }
}
