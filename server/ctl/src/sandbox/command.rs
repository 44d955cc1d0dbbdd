//! The user's command, which runs against a sandbox.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde::{Deserialize, Serialize};

/// The time that a command has to end after a signal, before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The variables that describe another cluster. A profile would even override `SPRAWL_NODES`.
const FOREIGN_VARIABLES: [&str; 5] =
    ["SPRAWL_PROFILE", "SPRAWL_TOKEN", "SPRAWL_CA_CERT", "SPRAWL_CERT", "SPRAWL_KEY"];

/// A running command. Dropping it kills what is left of it.
pub(super) struct UserCommand {
    child: Child,
    target: Target,
    kill_at: Option<Instant>,
}

/// The recipient of the signals for a command.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct Target {
    pid: u32,
    /// Whether the command leads a process group, through which signals reach its children too.
    has_group: bool,
}

impl UserCommand {
    /// Starts the program `words[0]`, with `variables` added to its environment.
    pub(super) fn start(
        words: &[OsString],
        variables: &BTreeMap<String, String>,
    ) -> io::Result<Self> {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).envs(variables);
        for name in FOREIGN_VARIABLES {
            command.env_remove(name);
        }
        if let Some(path) = path_with_own_folder() {
            command.env("PATH", path);
        }
        // Only the foreground group may read from a terminal, as shells and debuggers do.
        let has_group = !io::stdin().is_terminal();
        if has_group {
            command.process_group(0);
        }
        let child = command.spawn()?;
        let target = Target { pid: child.id(), has_group };
        Ok(Self { child, target, kill_at: None })
    }

    pub(super) fn target(&self) -> Target {
        self.target
    }

    /// Passes on a request to stop. The cluster stays up while the command shuts down.
    pub(super) fn forward(&mut self, signal: Signal) {
        // The terminal has sent Ctrl-C to the command too, and an interactive one goes on.
        if signal == Signal::INT && !self.target.has_group {
            return;
        }
        self.target.signal(signal);
        self.kill_at.get_or_insert(Instant::now() + STOP_TIMEOUT);
    }

    /// Returns the exit code if the command has ended, and kills it if it is overdue.
    pub(super) fn poll(&mut self) -> io::Result<Option<u8>> {
        if self.kill_at.is_some_and(|deadline| Instant::now() >= deadline) {
            self.target.signal(Signal::KILL);
        }
        let Some(status) = self.child.try_wait()? else { return Ok(None) };
        Ok(Some(match status.signal() {
            Some(signal) => code_of_signal(signal),
            None => status.code().unwrap_or(1) as u8,
        }))
    }
}

impl Drop for UserCommand {
    fn drop(&mut self) {
        if self.target.has_group {
            self.target.signal(Signal::KILL);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Target {
    /// Sends a signal, unless the processes have ended.
    pub(super) fn signal(self, signal: Signal) {
        let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) else { return };
        let send = if self.has_group { kill_process_group } else { kill_process };
        let _ = send(pid, signal);
    }
}

/// Returns the exit code that a shell gives to a command that a signal has ended.
pub(super) fn code_of_signal(signal: i32) -> u8 {
    (128 + signal) as u8
}

/// Returns the exit code that a shell gives to a command that it cannot start.
pub(super) fn code_of_failed_start(error: &io::Error) -> u8 {
    if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }
}

/// Lets the command find `sprawlctl` if that is not installed. The folder comes last, so that it
/// hides no other program.
fn path_with_own_folder() -> Option<OsString> {
    let folder = env::current_exe().ok()?.parent()?.to_owned();
    let path = env::var_os("PATH")?;
    env::join_paths(env::split_paths(&path).chain([folder])).ok()
}
