//! A topic with enough messages to fill the windows and pages of production.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{MessageHistory, TOPICS, topic};
use crate::plan::SimRng;
use crate::worlds::cluster::plan::{BACKFILL_BYTES, ClusterPlan};
use crate::worlds::cluster::subscribers::ClusterSubscriber;

/// RNG stream of the plan, and RNG stream and `Source` of the publisher.
const PLAN_STREAM: u64 = 17_200;
const STREAM: u64 = 47_000;
/// The topic after those of the ordinary workload.
const BACKLOG_TOPIC: u64 = TOPICS;
const BATCH_MESSAGES: u64 = 250;
const PAUSE: Duration = Duration::from_millis(100);

impl ClusterPlan {
    /// Adds a backlog, unless the plan has small limits, under which it could not drain in time.
    pub(crate) fn with_backlog(mut self) -> Self {
        if !self.limits.is_empty() {
            return self;
        }
        let mut rng = SimRng::new(self.seed, PLAN_STREAM);
        self.backlog = Some(rng.log_range(1_500, 6_000));
        self.older_bytes = BACKFILL_BYTES as u32;
        self.older_rate = 0;
        if let Some(bucket) = &mut self.bucket {
            bucket.segment_bytes = bucket.segment_bytes.max(64 << 10);
        }
        self.subscribers.push(ClusterSubscriber {
            at_ms: self.chaos_ms / 2,
            topics: vec![BACKLOG_TOPIC],
            latest: false,
            ack_wait_ms: 2_000,
            max_deliver: None,
            max: rng.pick(&[300, 1_000]),
            work_ms: 0,
            nacks_percent: 0,
            nack_delay_ms: 0,
            forgets_percent: 10,
            rejects_percent: 0,
            filter: None,
            prefetches: false,
        });
        self
    }
}

impl MessageHistory {
    /// Publishes large batches until `count` messages are acknowledged, or the workload stops.
    pub(crate) async fn publish_backlog(self, count: u64, seed: u64) {
        // Only the log shows whether an acknowledgement without a response took effect.
        self.findings.lock().watched.watch(topic(BACKLOG_TOPIC));
        let mut rng = SimRng::new(seed, STREAM);
        for batch in 0..count.div_ceil(BATCH_MESSAGES) {
            let ids = (0..BATCH_MESSAGES).map(|at| format!("bulk-{batch}-{at}"));
            let mut pending: Vec<_> = ids.map(|id| (id, topic(BACKLOG_TOPIC))).collect();
            let mut uncertain = BTreeSet::new();
            self.begin_publish(&pending);
            while !pending.is_empty() && !self.endpoints.is_closed() {
                if let Some(machine) = self.endpoints.pick(&mut rng) {
                    self.attempt(&machine, STREAM, &mut pending, &mut uncertain).await;
                }
                tokio::time::sleep(PAUSE).await;
            }
            self.end_publish(pending, &uncertain);
        }
    }
}
