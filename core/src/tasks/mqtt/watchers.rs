//! The notices that wait for each node, and the calls that wait for notices (rule H3).
//!
//! Each node holds one call open per partition of the task. The reply names the connections that
//! have news, and carries a cursor, which the node repeats in its next call.
//!
//! All of this is in memory. After a lost reply, a failover or too many notices, the node's cursor
//! does not match the task's. The reply then lists all of the node's connections, and the node
//! compares them with its own. A lost notice therefore cannot leave a connection open after its
//! session was taken over.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::reply::{Notices, SessionError, SessionReply};
use super::request::{CALL_WAIT, ConnectionId, NodeRun, WatchCursor};
use crate::broker::event::Freshness;
use crate::small_limits::Limit;
use crate::tasks::runtime::{CallId, TaskContext};
use crate::time::Time;
use crate::zoo::is_planted;

/// The maximum number of notices that wait for a node. Beyond it the node gets a complete list.
const NOTICES_MAX: Limit<usize> = Limit::new(65_536, "mqtt-notices", &[1, 2]);
/// The time after its last reply at which a node is forgotten.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The nodes that watch the task.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    by_node: BTreeMap<NodeRun, Watcher>,
    replies: u64,
}

#[derive(Debug, Default)]
struct Watcher {
    /// The cursor of the latest reply; `None` if notices were dropped since.
    cursor: Option<WatchCursor>,
    open: BTreeSet<u64>,
    wake: BTreeSet<u64>,
    call: Option<CallId>,
    /// The time at which the call is answered or, without one, the node is forgotten.
    deadline: Time,
}

impl Watchers {
    /// Holds a node's call. `list` returns the node's connections, each with whether to wake it.
    pub(super) fn watch(
        &mut self,
        call: CallId,
        node: NodeRun,
        cursor: Option<WatchCursor>,
        list: impl FnOnce() -> Vec<(u64, bool)>,
        ctx: &mut TaskContext<'_>,
    ) {
        let watcher = self.by_node.entry(node).or_default();
        if let Some(earlier) = watcher.call.replace(call) {
            answer(earlier, &SessionReply::Refused(SessionError::Superseded), ctx);
        }
        watcher.deadline = ctx.now.since_start + CALL_WAIT;
        if cursor.is_none() || cursor != watcher.cursor {
            let all = list();
            watcher.open = all.iter().map(|(number, _)| *number).collect();
            watcher.wake = all.iter().filter(|(_, wake)| *wake).map(|one| one.0).collect();
            self.reply(node, true, ctx);
        } else if !watcher.wake.is_empty() {
            self.reply(node, false, ctx);
        }
    }

    /// Notes an accepted connection. The notice is not urgent.
    pub(super) fn on_opened(&mut self, connection: ConnectionId) {
        if let Some(watcher) = self.with_space(connection.node) {
            watcher.open.insert(connection.number);
        }
    }

    /// Tells a connection to send an update.
    pub(super) fn wake(&mut self, connection: ConnectionId) {
        if let Some(watcher) = self.with_space(connection.node) {
            watcher.wake.insert(connection.number);
            if watcher.call.is_some() && !is_planted("mqtt-notice-not-urgent") {
                watcher.deadline = Time(0);
            }
        }
    }

    pub(super) fn on_timer(&mut self, ctx: &mut TaskContext<'_>) {
        let now = ctx.now.since_start;
        self.by_node.retain(|_, watcher| watcher.call.is_some() || watcher.deadline > now);
        let due = self.by_node.iter().filter(|(_, watcher)| watcher.deadline <= now);
        for node in due.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.reply(node, false, ctx);
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.by_node.values().map(|watcher| watcher.deadline).min()
    }

    /// Returns a node's watcher, after making space for a notice.
    fn with_space(&mut self, node: NodeRun) -> Option<&mut Watcher> {
        let watcher = self.by_node.get_mut(&node)?;
        if NOTICES_MAX.is_reached(watcher.open.len() + watcher.wake.len()) {
            (watcher.cursor, watcher.open, watcher.wake) = Default::default();
        }
        Some(watcher)
    }

    fn reply(&mut self, node: NodeRun, is_complete: bool, ctx: &mut TaskContext<'_>) {
        let Some(watcher) = self.by_node.get_mut(&node) else { return };
        self.replies += 1;
        let cursor = WatchCursor { leader_epoch: ctx.term().1, number: self.replies };
        let has_all = is_complete || watcher.cursor.is_some();
        let deadline = ctx.now.since_start + IDLE_MAX;
        let next = Watcher { cursor: has_all.then_some(cursor), deadline, ..Watcher::default() };
        let Watcher { open, wake, call, .. } = std::mem::replace(watcher, next);
        let open = open.into_iter().collect();
        let wake = wake.into_iter().collect();
        if let Some(call) = call {
            answer(call, &SessionReply::Notices(Notices { cursor, is_complete, open, wake }), ctx);
        }
    }
}

/// Replies without waiting for a commit: no row has the empty key, and notices are only hints.
fn answer(call: CallId, reply: &SessionReply, ctx: &mut TaskContext<'_>) {
    ctx.reply_from(&[], call, reply, Freshness::Recent);
}
