//! The nodes of a benchmark: their flags, startup and shutdown.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::Value;
use sprawl_launcher::{NodeProcess, Signal, reserve_port, signal};

use super::connection::{Connection, get};

/// Timeout and poll interval of the wait for nodes to form a cluster.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);
const CLUSTER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A node process, killed on drop.
pub(crate) struct Node(NodeProcess);

impl Deref for Node {
    type Target = NodeProcess;

    fn deref(&self) -> &NodeProcess {
        &self.0
    }
}

impl Node {
    /// Starts a node on free ports.
    pub(crate) fn start(folder: &Path) -> anyhow::Result<Self> {
        let flags = ["--bind-port", "0", "--http-port", "0", "--log-level", "warn"];
        Self::start_with(folder, &flags)
    }

    /// Starts a node with the given flags.
    pub(crate) fn start_with(folder: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        let mut command = Command::new(program()?);
        let node = NodeProcess::launch(command.args(flags).arg("--data-dir").arg(folder));
        node.map(Self).context("failed to start a node; build it with `make fast`")
    }

    /// Starts `count` nodes and waits until they form a cluster.
    pub(crate) async fn cluster(folder: &Path, count: usize) -> anyhow::Result<Vec<Self>> {
        Self::cluster_with(folder, count, &[]).await
    }

    /// Like `cluster`, with more flags for each node.
    pub(crate) async fn cluster_with(
        folder: &Path,
        count: usize,
        flags: &[&str],
    ) -> anyhow::Result<Vec<Self>> {
        let ports = (0..count).map(|_| reserve_port()).collect::<Result<Vec<u16>, _>>()?;
        let seeds: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let seeds = seeds.join(",");
        let mut nodes = Vec::new();
        for port in &ports {
            let port = port.to_string();
            let data = folder.join(&port);
            std::fs::create_dir_all(&data)?;
            let single = ["--bind-port", &port, "--http-port", "0", "--log-level", "error"];
            let single = [&single[..], flags].concat();
            let clustered = [&single[..], &["--seeds", &seeds]].concat();
            nodes.push(Self::start_with(&data, if count == 1 { &single } else { &clustered })?);
        }
        let started = Instant::now();
        for node in &nodes {
            while node.members().await? < count {
                anyhow::ensure!(
                    started.elapsed() < CLUSTER_TIMEOUT,
                    "timed out waiting for {count} nodes to form a cluster"
                );
                tokio::time::sleep(CLUSTER_POLL_INTERVAL).await;
            }
        }
        Ok(nodes)
    }

    /// The number of nodes that this node sees as healthy, including itself.
    async fn members(&self) -> anyhow::Result<usize> {
        let mut connection = Connection::open(&self.address).await?;
        let response = connection.send(&get("/cluster/status")).await?;
        let status: Value = serde_json::from_slice(response.body).unwrap_or_default();
        let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
        Ok(nodes.iter().filter(|node| node["state"] == "healthy").count())
    }

    /// Stops the node with SIGTERM, and waits for its clean shutdown.
    pub(crate) fn shut_down(mut self) -> anyhow::Result<()> {
        signal(self.pid(), Signal::TERM)?;
        let status = self.0.process.wait()?;
        anyhow::ensure!(status.success(), "the node did not shut down cleanly: {status}");
        Ok(())
    }
}

/// The path of the `sprawl` binary: `BENCH_SERVER`, or next to this program.
fn program() -> anyhow::Result<PathBuf> {
    match std::env::var_os("BENCH_SERVER") {
        Some(program) => Ok(program.into()),
        None => Ok(std::env::current_exe()?.with_file_name("sprawl")),
    }
}
