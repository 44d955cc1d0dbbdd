//! Test harness that runs a node or a command as a child process.

use std::fs::File;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use sprawl_launcher::NodeProcess;
pub(crate) use sprawl_launcher::{Process, Signal};

use crate::http;

/// The timeout of `eventually`.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval of `eventually`.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The binary under test.
pub(crate) const SPRAWL: &str = env!("CARGO_BIN_EXE_sprawl");
/// The command-line client under test.
pub(crate) const SPRAWLCTL: &str = env!("CARGO_BIN_EXE_sprawlctl");

/// Polls until `poll` returns a value. Panics after a minute.
#[track_caller]
pub(crate) fn eventually<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(began.elapsed() < TIMEOUT, "timed out after {TIMEOUT:?} waiting for: {what}");
        std::thread::park_timeout(POLL_INTERVAL);
    }
}

/// Reads a number from an environment variable, or returns `default` if it is unset.
pub(crate) fn env_count(variable: &str, default: usize) -> usize {
    let Some(value) = std::env::var_os(variable) else { return default };
    let number = value.to_str().and_then(|value| value.parse().ok());
    number.unwrap_or_else(|| panic!("{variable} must be a number"))
}

/// Creates a command without the caller's Sprawl, S3, telemetry and proxy variables. A node that it
/// starts binds a free peer port, unless one is given.
pub(crate) fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["SPRAWL_", "MINIO_", "AWS_", "OTEL_", "MIMALLOC_"]
            .iter()
            .any(|prefix| text.starts_with(prefix))
            || text.to_ascii_uppercase().ends_with("_PROXY")
        {
            command.env_remove(&name);
        }
    }
    command.env("SPRAWL_BIND_PORT", "0");
    // The developer's own profile must not select a cluster.
    command.env("SPRAWL_PROFILES_FILE", "/dev/null/profiles.toml");
    command
}

/// Starts a command. Panics with the name of the program if it is missing.
#[track_caller]
pub(crate) fn spawn(command: &mut Command) -> Process {
    Process::spawn(command).expect("the program is installed")
}

/// Runs a command to completion. Panics after a minute.
#[track_caller]
pub(crate) fn run(command: &mut Command) -> Output {
    let mut child =
        spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()));
    let stdout = drain(child.stdout.take().expect("the stream is piped"));
    let stderr = drain(child.stderr.take().expect("the stream is piped"));
    let status = wait_for_exit(&mut child);
    let [stdout, stderr] = [stdout, stderr].map(|reader| reader.join().expect("the pipe is read"));
    Output { status, stdout, stderr }
}

/// Reads a pipe in the background, so that a long output does not block its writer.
fn drain(mut pipe: impl std::io::Read + Send + 'static) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        pipe.read_to_end(&mut bytes).expect("the pipe is readable");
        bytes
    })
}

#[track_caller]
pub(crate) fn wait_for_exit(child: &mut Child) -> ExitStatus {
    eventually("the process exits", || child.try_wait().expect("poll the child process"))
}

#[track_caller]
pub(crate) fn signal(pid: u32, signal: Signal) {
    sprawl_launcher::signal(pid, signal).expect("the process exists");
}

/// A running node. Dropping it kills it.
#[derive(Debug)]
pub(crate) struct Node {
    launched: NodeProcess,
    log: PathBuf,
}

impl Deref for Node {
    type Target = NodeProcess;

    fn deref(&self) -> &NodeProcess {
        &self.launched
    }
}

impl Node {
    /// Starts a node on a free port.
    #[track_caller]
    pub(crate) fn start(data: &Path) -> Self {
        Self::start_with(data, &[])
    }

    /// Starts a node with extra flags. Its log goes to a file next to the data directory.
    #[track_caller]
    pub(crate) fn start_with(data: &Path, flags: &[&str]) -> Self {
        let mut command = command(SPRAWL);
        if !flags.contains(&"--http-port") {
            command.args(["--http-port", &reserve_port()]);
        }
        command.arg("--data-dir").arg(data).args(flags);
        Self::spawn(command, data.with_extension("log"))
    }

    /// Runs a command that starts a node, and waits until the node is ready.
    #[track_caller]
    pub(crate) fn spawn(command: Command, log: PathBuf) -> Self {
        let node = Self::launch(command, log);
        node.wait_until_ready();
        node
    }

    /// Runs a command that starts a node, without waiting for readiness, which may depend on other
    /// nodes.
    #[track_caller]
    pub(crate) fn launch(mut command: Command, log: PathBuf) -> Self {
        let to = File::options().create(true).append(true).open(&log).expect("a log file");
        match NodeProcess::launch(command.stderr(to)) {
            Ok(launched) => Self { launched, log },
            Err(error) => panic!("{error}\n{}", std::fs::read_to_string(&log).unwrap_or_default()),
        }
    }

    /// Waits until the node is ready.
    #[track_caller]
    pub(crate) fn wait_until_ready(&self) {
        eventually("a node that is ready", || {
            (http::get(&self.address, "/health/ready").status == 200).then_some(())
        });
    }

    /// Returns the node's log so far.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).expect("a log file")
    }

    /// Kills the node with SIGKILL.
    #[track_caller]
    pub(crate) fn kill(mut self) {
        self.launched.process.kill().expect("the node is running");
        self.launched.process.wait().expect("wait for the killed process");
    }

    /// Stops the node with SIGTERM, and returns its exit status.
    #[track_caller]
    pub(crate) fn stop(mut self) -> ExitStatus {
        signal(self.pid(), Signal::TERM);
        wait_for_exit(&mut self.launched.process)
    }

    /// Stops the node, and asserts that every connection ended without being cut off.
    #[track_caller]
    pub(crate) fn stop_drained(self) {
        let log = self.log.clone();
        assert_eq!(self.stop().code(), Some(0));
        let log = std::fs::read_to_string(log).expect("a log file");
        assert!(!log.contains("timed out draining"), "{log}");
    }

    /// Waits for the node to exit by itself.
    #[track_caller]
    pub(crate) fn wait_for_exit(mut self) -> ExitStatus {
        wait_for_exit(&mut self.launched.process)
    }
}

/// Returns a port that no other test gets until this process exits, even while nothing listens.
pub(crate) fn reserve_port() -> String {
    sprawl_launcher::reserve_port().expect("a free port").to_string()
}
