//! Runs the baseline server (`src/bin/baseline`) as child processes.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use sprawl_launcher::Process;

/// The layer that does the least work.
pub(crate) const BARE: &str = "bare";
/// The baseline's layers. Each includes the work of those before it.
pub(crate) const LAYERS: [&str; 6] = [BARE, "http", "json", "ids", "entries", "results"];

/// A leader and its followers, killed on drop.
pub(crate) struct Baseline {
    processes: Vec<Process>,
    /// The leader's HTTP address. Followers take no requests.
    pub(crate) address: String,
}

impl Baseline {
    /// Starts `count` processes, of which one leads.
    pub(crate) fn cluster(folder: &Path, count: usize, layer: &str) -> anyhow::Result<Self> {
        let program = std::env::current_exe()?.with_file_name("baseline");
        let mut leader = Command::new(&program);
        leader.args(["leader", layer]).arg(folder.join("leader"));
        let mut processes = Vec::new();
        for number in 1..count {
            let file = folder.join(format!("follower-{number}"));
            let (process, address) = start(Command::new(&program).arg("follower").arg(file))?;
            processes.push(process);
            leader.arg(address);
        }
        let (process, address) = start(&mut leader)?;
        processes.push(process);
        Ok(Self { processes, address })
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(|process| process.id()).collect()
    }
}

/// Starts a process, and waits for the address that it prints.
fn start(command: &mut Command) -> anyhow::Result<(Process, String)> {
    let mut process = Process::spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()))
        .context("failed to start the baseline; build all binaries of sprawl-bench")?;
    let mut line = String::new();
    BufReader::new(process.stdout.take().expect("the stream is piped")).read_line(&mut line)?;
    ensure!(!line.is_empty(), "the baseline ended before it printed its address");
    Ok((process, line.trim_end().to_owned()))
}
