//! Decides when the connections of a node count as broken (rule H7).

use std::collections::BTreeMap;
use std::time::Duration;

use super::request::NodeRun;
use crate::cluster::metadata::View;
use crate::time::Time;

/// The time for which a node that is down keeps its connections. It may only have paused.
const DOWN_GRACE: Duration = Duration::from_secs(8);

/// The nodes with connections that are not up, each with the time at which those break.
#[derive(Debug, Default)]
pub(super) struct Liveness(BTreeMap<NodeRun, Time>);

impl Liveness {
    /// Checks the nodes that have connections against a new view.
    pub(super) fn on_view(&mut self, runs: impl Iterator<Item = NodeRun>, view: &View, now: Time) {
        let deadline = |run: NodeRun| match view.nodes.get(&run.disk) {
            Some(node) if node.boot == run.boot => *self.0.get(&run).unwrap_or(&(now + DOWN_GRACE)),
            Some(_) | None => now,
        };
        self.0 = runs.filter(|run| has_ended(*run, view)).map(|run| (run, deadline(run))).collect();
    }

    /// Returns a node whose connections are broken.
    pub(super) fn pop_due(&mut self, now: Time) -> Option<NodeRun> {
        self.0.extract_if(.., |_, at| *at <= now).next().map(|(run, _)| run)
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.0.values().min().copied()
    }
}

/// Whether a node has restarted, is down or is retired. A view that lags does not say so.
pub(super) fn has_ended(run: NodeRun, view: &View) -> bool {
    match view.nodes.get(&run.disk) {
        Some(node) => node.boot > run.boot || (node.boot == run.boot && node.down.is_some()),
        None => view.nodes.retired().contains_key(&run.disk),
    }
}
