//! The nodes of a sandbox: starts them, watches them, and removes them.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use reqwest::Method;
use serde_json::Value;

use super::event::{self, Addresses, Event, Ready};
use super::network::Network;
use super::node::Node;
use super::plan::Plan;
use super::ports::Ports;
use super::{POLL_INTERVAL, proxy};
use crate::client::Client;
use crate::credentials::Credentials;
use crate::{models, output};

/// The time within which the cluster must form, and should recover from a fault.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for which a node that the user has stopped stays down, so that the failover shows.
const RESTART_DELAY: Duration = Duration::from_secs(10);

/// A running cluster. Dropping it kills the nodes and removes their folder.
pub(super) struct Cluster<'a> {
    plan: &'a Plan,
    nodes: Vec<Node>,
    network: Network,
    client: Client,
    started: Instant,
}

impl<'a> Cluster<'a> {
    pub(super) fn start(plan: &'a Plan) -> anyhow::Result<Self> {
        let nodes = create_nodes(plan).context("cannot reserve ports on 127.0.0.1")?;
        let network = Network::default();
        proxy::start(&network, &nodes).context("cannot start the proxies")?;
        let urls: Vec<String> = nodes.iter().map(|node| node.addresses().http).collect();
        let client = Client::new(&urls, true, &Credentials::default())?;
        DirBuilder::new().mode(0o700).create(&plan.folder).with_context(|| {
            format!("cannot create {}; TMPDIR chooses the place", plan.folder.display())
        })?;
        let mut cluster = Self { plan, nodes, network, client, started: Instant::now() };
        // Without seeds, the first node bootstraps at once, instead of looking for a cluster.
        let first = cluster.nodes[0].ports.peer.address().to_string();
        for index in 0..cluster.nodes.len() {
            cluster.start_node(index, if index == 0 { "" } else { first.as_str() })?;
        }
        Ok(cluster)
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn network(&self) -> &Network {
        &self.network
    }

    pub(super) fn node(&mut self, index: usize) -> &mut Node {
        &mut self.nodes[index]
    }

    pub(super) fn describe(&self) -> Ready {
        let nodes: Vec<Addresses> = self.nodes.iter().map(Node::addresses).collect();
        let variables = event::variables(&nodes, &self.plan.folder);
        let seconds = self.started.elapsed().as_secs_f64();
        Ready { seconds, seed: self.plan.seed, nodes, variables }
    }

    /// Tells the user the new state of a node.
    pub(super) fn report(&self, index: usize, state: &str, detail: &str) {
        let event = Event::Node {
            seconds: self.started.elapsed().as_secs_f64(),
            node: self.nodes[index].name.clone(),
            state: state.to_owned(),
            detail: detail.to_owned(),
        };
        event.report();
    }

    /// Waits for the first start of all nodes. Fails with the log of a node that exits.
    pub(super) async fn wait_until_formed(&mut self) -> anyhow::Result<()> {
        loop {
            let obstacle = self.obstacle().await?;
            for node in &mut self.nodes {
                if let Some(status) = node.take_exit() {
                    bail!("{} did not start ({status}):{}", node.name, node.log_tail());
                }
            }
            let Some(obstacle) = obstacle else { return Ok(()) };
            ensure!(
                self.started.elapsed() < READY_TIMEOUT,
                "the cluster did not form within {} s: {obstacle}{}",
                READY_TIMEOUT.as_secs(),
                self.nodes[0].log_tail()
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the cluster can take another fault, and says why if that takes long.
    pub(super) async fn wait_until_recovered(&mut self) -> anyhow::Result<()> {
        let mut explain_at = Instant::now() + READY_TIMEOUT;
        while let Some(obstacle) = self.obstacle().await? {
            if Instant::now() >= explain_at {
                output::warn(&format!("no faults until the cluster has recovered: {obstacle}"));
                explain_at += READY_TIMEOUT;
            }
            self.watch(4 * POLL_INTERVAL).await?;
        }
        Ok(())
    }

    /// Lets time pass, while it reports the nodes that exit and starts them again.
    pub(super) async fn watch(&mut self, duration: Duration) -> anyhow::Result<()> {
        let until = Instant::now() + duration;
        while Instant::now() < until {
            for index in 0..self.nodes.len() {
                self.watch_node(index)?;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Starts a node again, with its data.
    pub(super) fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        let seeds: Vec<String> =
            self.nodes.iter().map(|node| node.ports.peer.address().to_string()).collect();
        self.start_node(index, &seeds.join(","))?;
        self.report(index, "started", "");
        Ok(())
    }

    fn start_node(&mut self, index: usize, seeds: &str) -> anyhow::Result<()> {
        let started = self.nodes[index].start(self.plan, seeds);
        started.with_context(|| format!("cannot start {}", self.plan.server.display()))
    }

    fn watch_node(&mut self, index: usize) -> anyhow::Result<()> {
        let node = &mut self.nodes[index];
        if node.restart_at.is_some_and(|due| Instant::now() >= due) {
            return self.restart(index);
        }
        let Some(status) = node.take_exit() else { return Ok(()) };
        // A node that gives up by itself, as a decommissioned one does, would do so again.
        if status.code().is_some_and(|code| code != 0) {
            let detail = format!("({status}), and stays down:{}", node.log_tail());
            self.report(index, "failed", &detail);
        } else {
            node.restart_at = Some(Instant::now() + RESTART_DELAY);
            let detail = format!("({status}), and starts again in {} s", RESTART_DELAY.as_secs());
            self.report(index, "exited", &detail);
        }
        Ok(())
    }

    /// Returns what keeps the cluster from its full fault tolerance, in the view of any node.
    async fn obstacle(&self) -> anyhow::Result<Option<String>> {
        for url in self.client.nodes().iter().rev() {
            let get = |path: &'static str| {
                self.client.request_once(url, Method::GET, path, None, Duration::ZERO)
            };
            if !get("/health/ready").await.is_ok_and(|response| response.status.is_success()) {
                return Ok(Some(format!("{url} is not ready")));
            }
            let status = match get("/cluster/status").await {
                Ok(status) => status,
                Err(error) => return Ok(Some(error.to_string())),
            };
            ensure!(!status.is_denied(), "a sandbox cannot have authentication");
            if let Some(obstacle) = obstacle_in(&status.body, self.nodes.len()) {
                return Ok(Some(obstacle.to_owned()));
            }
        }
        Ok(None)
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill);
        if let Err(error) = fs::remove_dir_all(&self.plan.folder) {
            output::warn(&format!("cannot remove {}: {error}", self.plan.folder.display()));
        }
    }
}

fn create_nodes(plan: &Plan) -> io::Result<Vec<Node>> {
    let numbered = reserve_ports(plan)?.into_iter().enumerate();
    numbered.map(|(index, ports)| Node::new(plan, index, ports)).collect()
}

fn reserve_ports(plan: &Plan) -> io::Result<Vec<Ports>> {
    if plan.prefers_usual_ports {
        match (0..plan.size).map(Ports::usual).collect::<io::Result<Vec<Ports>>>() {
            Ok(ports) => return Ok(ports),
            Err(error) => output::warn(&format!(
                "{error}; the sandbox takes other ports, so give clients the addresses below"
            )),
        }
    }
    (0..plan.size).map(|_| Ports::free()).collect()
}

/// Finds an obstacle in the `/cluster/status` of a cluster that should have `size` nodes.
fn obstacle_in(status: &Value, size: usize) -> Option<&'static str> {
    let models::ClusterStatus { leader, nodes, partitions, .. } =
        models::ClusterStatus::read(status);
    let up = nodes
        .iter()
        .filter(|node| node.state.as_deref() == Some("healthy") && node.down_since.is_none());
    let voters =
        nodes.iter().filter(|node| matches!(node.role.as_deref(), Some("leader" | "voter")));
    if up.count() < size {
        Some("a node is down, or has not joined")
    } else if leader.is_none() || voters.count() < 2 * (size / 3) + 1 {
        Some("the controller or a voter is missing")
    } else if partitions.leaderless != Some(0) || partitions.under_replicated != Some(0) {
        Some("a partition lacks a leader or a replica")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cluster_is_ready_only_with_its_full_fault_tolerance() {
        let node = |role: &str| json!({"state": "healthy", "down_since": null, "role": role});
        let whole = json!({
            "leader": "node-1",
            "nodes": [node("leader"), node("voter"), node("voter")],
            "partitions": {"leaderless": 0, "under_replicated": 0},
        });
        assert_eq!(obstacle_in(&whole, 3), None);
        for (field, value) in [
            ("/leader", Value::Null),
            ("/nodes/2/role", json!("learner")),
            ("/nodes/2/state", json!("suspect")),
            ("/partitions/under_replicated", json!(1)),
        ] {
            let mut status = whole.clone();
            *status.pointer_mut(field).expect("the field exists") = value;
            assert!(obstacle_in(&status, 3).is_some(), "{field}");
        }
    }
}
