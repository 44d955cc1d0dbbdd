//! Waits until this node's view has the changes that other nodes have confirmed.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::ChangeIndex;
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::zoo::is_planted;
use tokio::time::{Instant, sleep, timeout};

use crate::Service;

/// The time that this node's view has to show a change that another node has confirmed.
const VIEW_LAG_WAIT: Duration = Duration::from_secs(2);
/// The time that a join or creation waits for the view versions of the other nodes.
const VERSION_QUERY_WAIT: Duration = Duration::from_millis(500);
/// The interval at which a lagging view is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Service {
    /// Returns the view once it meets a condition, or has every change that any node confirmed
    /// before the call. If some node does not report its version, or this one has not registered,
    /// waits up to [`VIEW_LAG_WAIT`].
    pub async fn await_view(&self, condition: impl Fn(&View) -> bool) -> Arc<View> {
        let deadline = Instant::now() + VIEW_LAG_WAIT;
        let mut query = pin!(self.monitoring().newest_view_version().fuse());
        let mut newest = None;
        let me = self.identity();
        loop {
            let view = self.view();
            let is_registered = view.nodes.has_registered(me.disk, me.boot);
            if is_current(&view, is_registered, newest)
                || condition(&view)
                || Instant::now() >= deadline
            {
                return view;
            }
            tokio::select! {
                biased;
                () = sleep(POLL_INTERVAL) => {}
                // The query asks the nodes in the view, and an earlier view may lack some.
                version = &mut query, if is_registered => newest = version,
            }
        }
    }

    /// Waits for the changes that other nodes have confirmed, so that a group that one of them has
    /// just deleted is not taken to exist. Does not wait if a node is down or slow.
    /// Returns whether the view is known to have them.
    pub async fn catch_up_view(&self) -> bool {
        let view = self.view();
        let me = self.identity();
        if view.nodes.len() <= 1 {
            // Until a node has registered, its view may lack the other nodes.
            return view.nodes.has_registered(me.disk, me.boot);
        }
        let newest = timeout(VERSION_QUERY_WAIT, self.monitoring().newest_view_version()).await;
        let Ok(Some(newest)) = newest else { return false };
        self.await_view(|view| view.version >= newest).await.version >= newest
    }

    /// Waits for a new cluster to set its first feature level, which it does just after it starts.
    pub async fn await_first_level(&self) {
        self.await_view(|view| view.level >= OLDEST_LEVEL).await;
    }
}

/// Returns whether a node's view has every confirmed change. `newest` is the highest version that
/// the nodes have reported.
fn is_current(view: &View, is_registered: bool, newest: Option<ChangeIndex>) -> bool {
    // A joining node replays the log, whose start describes a cluster of one node.
    if !is_registered {
        return false;
    }
    // A single node has every change, but raises its feature level just after it starts.
    let may_lag = view.nodes.len() > 1 || view.level < OLDEST_LEVEL;
    let newest = newest.filter(|_| !is_planted("absence-awaits-timeout"));
    !may_lag || newest.is_some_and(|newest| view.version >= newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn view_is_not_current_until_the_node_has_registered() {
        let view = View { level: OLDEST_LEVEL, ..View::default() };
        assert!(!is_current(&view, false, None));
        assert!(!is_current(&view, false, Some(view.version)));
        assert!(is_current(&view, true, None));
    }
}
