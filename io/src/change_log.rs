//! Logs leader changes, under-replication and deletions, as this node learns of them.

use std::time::Duration;

use sprawl_core::cluster::change_summary::{ChangeSummarizer, Summary};
use tokio::time::{Instant, sleep_until};

use crate::handle::NodeHandle;

/// The least time between two lines about one kind of change.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

impl NodeHandle {
    /// Logs summaries of the cluster's changes until the node stops.
    pub async fn log_changes(self) {
        let mut changes = ChangeSummarizer::default();
        let mut view = self.view();
        let mut log_at = Instant::now();
        changes.observe(&view);
        loop {
            tokio::select! {
                biased;
                _ = self.ended() => break,
                () = sleep_until(log_at), if !changes.is_empty() => {
                    changes.take().iter().for_each(log);
                    log_at = Instant::now() + LOG_INTERVAL;
                }
                newer = self.view_after(view.version) => {
                    changes.observe(&newer);
                    view = newer;
                }
            }
        }
        changes.take().iter().for_each(log);
    }
}

fn log(summary: &Summary) {
    let count = summary.count;
    let remaining = summary.remaining;
    let names = summary.to_string();
    if summary.is_warning() {
        tracing::warn!(count, remaining, names, "{}", summary.message());
    } else {
        tracing::info!(count, remaining, names, "{}", summary.message());
    }
}
