//! A client that moves the start of a topic past its slower readers, subscribers and replicas.

use std::time::Duration;

use sprawl_core::broker::request::Request;
use tokio::time::{sleep, timeout};

use super::{MessageHistory, RESPONSE_TIMEOUT, topic};
use crate::plan::SimRng;

/// RNG stream of the client.
const STREAM: u64 = 46_000;
/// A topic that is never compacted.
const PURGED_TOPIC: u64 = 1;

impl MessageHistory {
    /// Purges up to the newest message that any reader has seen, until the workload stops.
    pub(crate) async fn run_purger(self, seed: u64) {
        let mut rng = SimRng::new(seed, STREAM);
        let purged = topic(PURGED_TOPIC);
        self.lock().trimmed.insert(purged.clone());
        while !self.endpoints.is_closed() {
            sleep(Duration::from_millis(rng.log_range(100, 3_000))).await;
            // An acknowledged offset may be lost and used again, but not one that was read.
            let newest = self.lock().seen.keys().rfind(|(topic, ..)| *topic == purged).cloned();
            let Some((topic, partition, below)) = newest else { continue };
            let node = self.endpoints.pick(&mut rng).and_then(|machine| machine.handle());
            let Some(node) = node else { continue };
            let request = Request::Trim { topic, partition, of: None, below };
            let response = timeout(RESPONSE_TIMEOUT, node.request(request)).await;
            self.observer.log_client(&format!("purge of '{purged}' below {below}: {response:?}"));
        }
    }
}
