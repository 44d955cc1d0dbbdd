//! The supervisor as its parent sees it: a child process that exchanges lines of JSON.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Serialize;
use tokio::sync::mpsc;

use super::POLL_INTERVAL;
use super::command::Target;
use super::event::Event;
use super::plan::Plan;

/// The most attempts to remove a folder in which killed nodes may still finish a write.
const REMOVALS_MAX: u32 = 20;

/// A running supervisor.
pub(super) struct SupervisorProcess {
    child: Child,
    events: mpsc::Receiver<Event>,
    folder: PathBuf,
}

impl SupervisorProcess {
    pub(super) fn start(plan: &Plan) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("cannot find this program's file")?;
        // In their own group, the supervisor and the nodes outlive a signal to the user's group.
        let mut child = Command::new(program)
            .args(["sandbox", "--supervise"])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start the sandbox's supervisor")?;
        let output = child.stdout.take().context("the supervisor has no output")?;
        let (sender, events) = mpsc::channel(1);
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let Ok(event) = serde_json::from_str::<Event>(&line) else { return };
                if sender.blocking_send(event).is_err() {
                    return;
                }
            }
        });
        let mut process = Self { child, events, folder: plan.folder.clone() };
        process.send(plan).context("cannot pass the options to the sandbox's supervisor")?;
        Ok(process)
    }

    /// Returns `None` once the supervisor has ended.
    pub(super) async fn next_event(&mut self) -> Option<Event> {
        self.events.recv().await
    }

    /// Names the command that the supervisor must kill if this process dies.
    pub(super) fn guard(&mut self, command: Option<Target>) {
        // `next_event` reports the end of the supervisor.
        let _ = self.send(&command);
    }

    /// Returns once the nodes and their folder are gone. The user's command must have ended.
    pub(super) async fn stop(mut self) -> anyhow::Result<()> {
        self.guard(None);
        self.events.close();
        // This closes the supervisor's input, which tells it to clean up.
        let status = self.child.wait().context("cannot wait for the sandbox's supervisor")?;
        if status.code().is_some() {
            return Ok(());
        }
        // The supervisor was killed. Its group is empty if it had no nodes at the time.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let removed = remove_folder(&self.folder).await;
        removed.with_context(|| format!("cannot remove {}", self.folder.display()))
    }

    fn send(&mut self, value: &impl Serialize) -> anyhow::Result<()> {
        let input = self.child.stdin.as_mut().context("its input is closed")?;
        writeln!(input, "{}", serde_json::to_string(value)?)?;
        Ok(())
    }
}

async fn remove_folder(folder: &Path) -> io::Result<()> {
    let mut attempts = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        attempts += 1;
        match std::fs::remove_dir_all(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(_) if attempts < REMOVALS_MAX => {}
            result => return result,
        }
    }
}
