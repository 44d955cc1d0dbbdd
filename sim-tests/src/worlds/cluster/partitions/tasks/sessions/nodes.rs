//! The front ends' side of the notices (rule H3), and the times at which their connections break.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use sprawl_core::tasks::mqtt::{
    ConnectionId, NodeRun, Notices, SessionReply, SessionRequest, Watch,
};

use super::traffic::topic_name;
use super::{PARTITION, RETRY_PAUSE, Run, reply_in};
use crate::plan::SimRng;

/// The time for which a node that is down keeps its connections (rule H7).
const DOWN_GRACE: Duration = Duration::from_secs(8);
/// The number of machines that accept connections. Two suffice for every kind of takeover.
const LISTENERS: usize = 2;

#[derive(Default)]
pub(super) struct Nodes {
    hubs: BTreeMap<NodeRun, NodeConnections>,
    /// The connections that were taken over or deleted, and so must get a notice.
    pub(super) replaced: Vec<ConnectionId>,
}

/// The connections of one process.
struct NodeConnections {
    machine: usize,
    /// Whether each open connection has a notice.
    open: BTreeMap<u64, bool>,
    gone: BTreeSet<u64>,
    /// The time from which the task may consider the connections broken.
    breaks_from: Duration,
}

impl Nodes {
    pub(super) fn register(&mut self, id: ConnectionId) {
        self.hub(id.node).open.insert(id.number, false);
    }

    /// Forgets a connection, and reports it as gone.
    pub(super) fn drop_connection(&mut self, id: ConnectionId) {
        let hub = self.hub(id.node);
        hub.open.remove(&id.number);
        hub.gone.insert(id.number);
    }

    pub(super) fn take_notice(&mut self, id: ConnectionId) -> bool {
        self.hub(id.node).open.get_mut(&id.number).is_some_and(std::mem::take)
    }

    fn hub(&mut self, node: NodeRun) -> &mut NodeConnections {
        self.hubs.get_mut(&node).expect("connections are on known nodes")
    }
}

impl NodeConnections {
    fn on_notices(&mut self, notices: &Notices, reported: &[u64]) {
        self.gone.retain(|number| !reported.contains(number));
        self.gone.extend(notices.open.iter().filter(|number| !self.open.contains_key(number)));
        for (number, has_notice) in &mut self.open {
            let is_missing = notices.is_complete && !notices.open.contains(number);
            *has_notice |= is_missing || notices.wake.contains(number);
        }
    }
}

impl Run {
    /// Starts the watch of each new process, and notes failures, for the whole run.
    pub(super) async fn follow_nodes(self: Rc<Self>) {
        loop {
            if self.cluster.is_healed() && self.healed_at.get().is_none() {
                self.healed_at.set(Some(self.cluster.now()));
            }
            self.note_failures();
            for machine in 0..LISTENERS {
                let Some((disk, boot)) = self.cluster.process(machine) else { continue };
                let node = NodeRun { disk, boot };
                let mut nodes = self.nodes.borrow_mut();
                if nodes.hubs.contains_key(&node)
                    || !self.cluster.view().nodes.has_registered(disk, boot)
                {
                    continue;
                }
                let hub = NodeConnections {
                    machine,
                    open: BTreeMap::new(),
                    gone: BTreeSet::new(),
                    breaks_from: Duration::MAX,
                };
                nodes.hubs.insert(node, hub);
                self.cluster.spawn(self.clone().watch(machine, node));
            }
            self.cluster.sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns a process that accepts connections, if there is one.
    pub(super) fn pick_node(&self, rng: &mut SimRng) -> Option<NodeRun> {
        let nodes = self.nodes.borrow();
        let running = Vec::from_iter(nodes.hubs.keys().copied().filter(|it| self.is_running(*it)));
        (!running.is_empty()).then(|| rng.pick(&running))
    }

    pub(super) fn is_running(&self, node: NodeRun) -> bool {
        let machine = self.nodes.borrow().hubs[&node].machine;
        self.cluster.process(machine) == Some((node.disk, node.boot))
    }

    /// Returns the time from which the task may have closed a node's connections by itself.
    pub(super) fn breaks_from(&self, node: NodeRun) -> Duration {
        self.note_failures();
        self.nodes.borrow().hubs[&node].breaks_from
    }

    pub(super) fn may_be_broken(&self, id: ConnectionId) -> bool {
        self.breaks_from(id.node) <= self.cluster.now()
    }

    /// Describes a replaced connection whose node does not know of that.
    pub(super) fn unnoticed_takeover(&self) -> Option<String> {
        let nodes = self.nodes.borrow();
        let is_unnoticed = |id: &&ConnectionId| {
            self.is_running(id.node) && nodes.hubs[&id.node].open.get(&id.number) == Some(&false)
        };
        let id = nodes.replaced.iter().find(is_unnoticed)?;
        Some(format!("connection {} has lost its session, but got no notice", id.number))
    }

    fn note_failures(&self) {
        let view = self.cluster.view();
        let previous_check = self.cluster.now().saturating_sub(RETRY_PAUSE);
        for (run, hub) in &mut self.nodes.borrow_mut().hubs {
            let grace = match view.nodes.get(&run.disk).filter(|node| node.boot == run.boot) {
                Some(node) if node.down.is_none() => continue,
                Some(_) => DOWN_GRACE,
                None => Duration::ZERO,
            };
            hub.breaks_from = hub.breaks_from.min(previous_check + grace);
        }
    }

    async fn watch(self: Rc<Self>, machine: usize, node: NodeRun) {
        let mut cursor = None;
        while self.is_running(node) {
            let gone = Vec::from_iter(self.nodes.borrow().hubs[&node].gone.iter().copied());
            let topics = (0..self.plan.topics.len()).map(topic_name).collect();
            let watch = Watch { partition: PARTITION, node, cursor, topics, gone: gone.clone() };
            let request = SessionRequest::Watch(watch).to_request(self.cluster.view().level);
            let response = self.cluster.request_at(machine, request).await;
            if let Some(SessionReply::Notices(notices)) = reply_in(&response) {
                self.cluster.log(|| format!("machine {machine} reported {gone:?}: {notices:?}"));
                self.nodes.borrow_mut().hub(node).on_notices(&notices, &gone);
                cursor = Some(notices.cursor);
            } else {
                self.cluster.sleep(2 * RETRY_PAUSE).await;
            }
        }
    }
}
