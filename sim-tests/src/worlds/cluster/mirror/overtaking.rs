//! A purge of the source that overtakes the mirror. The mirror must stop and say so, and may pass
//! over the gap only once it is resumed.

use std::time::Duration;

use serde_json::Value;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::ids::Offset;
use tokio::time::sleep;

use super::client::{BACKOFF_MS, Client};
use super::features::PARTITION;
use super::link::{FAR, NEAR};
use super::{WorldState, topic_name};
use crate::invariants::mirrors::Side;

/// The time for which the mirror falls behind.
const LAG: Duration = Duration::from_secs(2);

impl Client {
    pub(super) async fn overtake_mirror(mut self, after: Duration) {
        sleep(after).await;
        // An empty copy starts wherever its source does.
        while self.end(Side::Target, PARTITION).await.is_none_or(|end| end == 0) {
            self.pause(BACKOFF_MS).await;
        }
        self.cut(vec![(NEAR, FAR), (FAR, NEAR)], 2 * LAG);
        sleep(LAG).await;
        let below = self.read_all(Side::Source).await[&PARTITION];
        self.world.state().on_overtaking(below);
        let (topic, partition) = PARTITION;
        let trim =
            Request::Trim { topic: topic_name(topic), partition, of: None, below: Offset(below) };
        while !matches!(
            self.request(Side::Source, trim.clone()).await,
            Some(Response::Trimmed { .. })
        ) {
            self.pause(BACKOFF_MS).await;
        }
    }
}

impl WorldState {
    /// Whether the mirror's status reports the gap that the purge has made.
    pub(super) fn reports_gap(&self, mirror: &Value) -> bool {
        let expected = format!("{}: the source removed offsets", PARTITION.0);
        let error = mirror["error"].as_str().unwrap_or_default();
        self.overtaken_below.is_some() && error.starts_with(&expected)
    }

    /// Allows the target to lack the purged messages from now on.
    pub(super) fn on_resume(&mut self) {
        self.was_resumed = true;
        if let Some(below) = self.overtaken_below {
            self.history.purged.insert(PARTITION, below);
        }
    }

    fn on_overtaking(&mut self, below: u64) {
        self.overtaken_below = Some(below);
        // A resume also accepts the gaps that appear soon after it.
        if self.was_resumed {
            self.on_resume();
        }
    }
}
