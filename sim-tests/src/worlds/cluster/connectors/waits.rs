//! The probe of a sink's wait for a new message.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use sprawl_connectors::{Connector, ConnectorFuture, Rejection, SinkBatch};
use tokio::time::{sleep, timeout};

use super::ConnectorsWorkload;
use crate::invariants::waits::SINK_WRITE;
use crate::worlds::cluster::waits::{LONG_POLL, Prober};

/// The name of the sink and of its topic.
pub(super) const PROBED: &str = "waits-sink";
/// The interval at which the probe looks at the destination.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A destination that takes no time, and only notes how far the sink has got.
pub(super) struct ProbedDestination(pub(super) ConnectorsWorkload);

impl Connector for ProbedDestination {
    fn write<'a>(&'a mut self, batch: &'a SinkBatch) -> ConnectorFuture<'a, Vec<Rejection>> {
        self.0.state().written_below.insert((PROBED.to_owned(), 0), batch.last_offset + 1);
        Box::pin(async { Ok(Vec::new()) })
    }
}

impl ConnectorsWorkload {
    pub(crate) async fn await_sink_write(self, prober: Prober) -> Option<()> {
        prober.create_topic(PROBED).await?;
        let config = json!({"batch_messages": 10, "inserts": false});
        let sink = json!({"name": PROBED, "type": "s3_sink", "topic": PROBED, "config": config});
        prober.http()?.post("/connectors", &sink, LONG_POLL).await;
        // The first write shows that the sink runs.
        let is_published = prober.publish(PROBED, Duration::ZERO).await.is_some();
        if is_published && timeout(LONG_POLL, self.await_written(2)).await.is_ok() {
            let publish = prober.publish(PROBED, Duration::ZERO);
            let what = "the write of a sink";
            prober.time(SINK_WRITE, what, Duration::ZERO, self.await_written(3), publish).await;
        }
        let path = format!("/connectors/{PROBED}");
        prober.http()?.request("DELETE", &path, &[], Bytes::new(), LONG_POLL).await;
        Some(())
    }

    async fn await_written(&self, count: u64) -> Option<()> {
        let sink = (PROBED.to_owned(), 0);
        let written = || self.state().written_below.get(&sink).copied().unwrap_or(0);
        while written() < count {
            sleep(POLL_INTERVAL).await;
        }
        Some(())
    }
}
