//! The process and the files of one node of a sandbox.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process};

use super::event::Addresses;
use super::plan::Plan;
use super::ports::Ports;

/// The starts of the variables that configure a node. They could point it at real data.
const SETTING_PREFIXES: [&str; 3] = ["SPRAWL_", "OTEL_", "MINIO_"];
/// The number of lines of its log that explain a node's failure.
const LOG_LINES_MAX: usize = 10;

/// A node, which keeps its ports and data when it restarts.
pub(super) struct Node {
    pub(super) name: String,
    /// The ports at which clients and other nodes reach it.
    pub(super) ports: Ports,
    /// The ports on which it listens, if proxies listen on the others.
    pub(super) private_ports: Option<Ports>,
    /// The time at which to start a node that someone else has stopped.
    pub(super) restart_at: Option<Instant>,
    /// The data directory. The log and the process id are in files beside it.
    data: PathBuf,
    process: Option<Child>,
}

impl Node {
    pub(super) fn new(plan: &Plan, index: usize, ports: Ports) -> io::Result<Self> {
        let name = format!("node-{}", index + 1);
        let data = plan.folder.join(&name);
        let private_ports = plan.seed.map(|_| Ports::free()).transpose()?;
        Ok(Self { name, ports, private_ports, restart_at: None, data, process: None })
    }

    pub(super) fn addresses(&self) -> Addresses {
        Addresses {
            name: self.name.clone(),
            http: format!("http://{}", self.ports.http.address()),
            kafka: self.ports.kafka.address().to_string(),
            mqtt: self.ports.mqtt.address().to_string(),
            grpc: self.ports.grpc.address().to_string(),
        }
    }

    /// Starts the node. If it is new and `seeds` is empty, it bootstraps the cluster.
    pub(super) fn start(&mut self, plan: &Plan, seeds: &str) -> io::Result<()> {
        self.kill();
        let mut command = Command::new(&plan.server);
        for (name, _) in std::env::vars_os() {
            if SETTING_PREFIXES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                command.env_remove(name);
            }
        }
        // The nodes share the machine's CPUs. A variable, unlike a flag, yields to --node-flag.
        command.env("SPRAWL_SHARDS", "1").env("SPRAWL_CLUSTER_SEEDS", seeds);
        command.arg("--node-id").arg(&self.name).arg("--data-dir").arg(&self.data);
        if self.private_ports.is_some() {
            command.env("SPRAWL_ADVERTISE_PORT", self.ports.peer.number.to_string());
            command.env("SPRAWL_KAFKA_ADVERTISE_ADDR", self.ports.kafka.address().to_string());
        }
        for (flag, port) in self.private_ports.as_ref().unwrap_or(&self.ports).flags() {
            command.arg(flag).arg(port.number.to_string());
        }
        let log =
            File::options().create(true).append(true).open(self.data.with_extension("log"))?;
        command.args(&plan.node_flags).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let pid = self.process.insert(command.spawn()?).id();
        fs::write(self.data.with_extension("pid"), format!("{pid}\n"))
    }

    /// Sends a signal, if the node is running.
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            let _ = kill_process(Pid::from_child(process), signal);
        }
    }

    /// Kills the node, and waits until it has released its files and ports.
    pub(super) fn kill(&mut self) {
        self.restart_at = None;
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
            // The id may now go to another process.
            let _ = fs::remove_file(self.data.with_extension("pid"));
        }
    }

    /// Returns the status of a process that has ended, once.
    pub(super) fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.try_wait().ok().flatten()?;
        self.kill();
        Some(status)
    }

    /// Returns the last lines of the log, each indented on a new line.
    pub(super) fn log_tail(&self) -> String {
        let log = fs::read(self.data.with_extension("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let earlier = log.lines().count().saturating_sub(LOG_LINES_MAX);
        log.lines().skip(earlier).map(|line| format!("\n  {line}")).collect()
    }
}
