//! Runs `nats-server` with JetStream as a child process.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::bail;
use sprawl_launcher::{Process, reserve_port};

/// The path of Debian's `nats-server`, which is often not in `PATH`.
const DEBIAN_SERVER_PATH: &str = "/usr/sbin/nats-server";
/// Timeout and poll interval of the wait for a server to start.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const START_INTERVAL: Duration = Duration::from_millis(20);

/// A `nats-server` child process, killed on drop.
pub(crate) struct Server {
    child: Process,
    pub(crate) address: String,
}

/// Finds `nats-server` and prints its version. Prints a hint and returns `None` if it is missing.
pub(crate) fn program() -> Option<PathBuf> {
    let candidates: Vec<PathBuf> = match std::env::var_os("NATS_SERVER") {
        Some(program) => vec![program.into()],
        None => vec!["nats-server".into(), DEBIAN_SERVER_PATH.into()],
    };
    for program in candidates {
        if let Ok(version) = Command::new(&program).arg("--version").output() {
            println!("{}", String::from_utf8_lossy(&version.stdout).trim());
            return Some(program);
        }
    }
    println!("nats-server not found: run .ci/nats-server FILE, and set NATS_SERVER to FILE");
    None
}

impl Server {
    /// Starts `count` servers with default settings. Several form a cluster.
    pub(crate) async fn cluster(
        program: &Path,
        folder: &Path,
        count: usize,
    ) -> anyhow::Result<Vec<Self>> {
        let peers = (0..count).map(|_| reserve_port()).collect::<Result<Vec<u16>, _>>()?;
        let routes: Vec<String> =
            peers.iter().map(|port| format!("nats-route://127.0.0.1:{port}")).collect();
        let routes = routes.join(", ");
        let mut servers = Vec::new();
        for (number, peer) in peers.iter().enumerate() {
            let clustered = format!(
                "server_name: s{number}\ncluster {{\n  name: c\n  \
                 listen: \"127.0.0.1:{peer}\"\n  routes: [{routes}]\n}}\n"
            );
            let extra = if count == 1 { "" } else { clustered.as_str() };
            servers.push(Self::start(program, &folder.join(number.to_string()), extra).await?);
        }
        Ok(servers)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Starts a server with `extra` in its configuration, and waits until it listens.
    async fn start(program: &Path, folder: &Path, extra: &str) -> anyhow::Result<Self> {
        std::fs::create_dir_all(folder)?;
        let port = reserve_port()?;
        let store = folder.join("store");
        let config = folder.join("nats.conf");
        let text =
            format!("host: 127.0.0.1\nport: {port}\njetstream {{\n  store_dir: {store:?}\n}}\n");
        std::fs::write(&config, text + extra)?;
        let mut command = Command::new(program);
        command.arg("-c").arg(config).stdout(Stdio::null()).stderr(Stdio::null());
        let mut server =
            Self { child: Process::spawn(&mut command)?, address: format!("127.0.0.1:{port}") };
        let started = Instant::now();
        while started.elapsed() < START_TIMEOUT {
            if let Some(status) = server.child.try_wait()? {
                bail!("nats-server did not start: {status}");
            }
            if tokio::net::TcpStream::connect(&server.address).await.is_ok() {
                return Ok(server);
            }
            tokio::time::sleep(START_INTERVAL).await;
        }
        bail!("nats-server did not listen within {} s", START_TIMEOUT.as_secs())
    }
}
