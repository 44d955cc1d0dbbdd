//! `sprawlctl sandbox`: a throwaway cluster of real nodes on loopback.
//!
//! A process cannot clean up after its own SIGKILL, so there are two. The one that the user starts
//! prints events and runs the user's command. Its child, the supervisor, owns the nodes and their
//! folder. Each notices the end of the other by a closed pipe, and removes what is left.

mod chaos;
mod cluster;
mod command;
mod demo;
mod event;
mod network;
mod node;
mod plan;
mod ports;
mod proxy;
mod schedule;
mod supervisor;
mod supervisor_process;

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use rustix::process::Signal;
use sprawl_server_formats::duration;
use tokio::signal::unix::{self, SignalKind};

use crate::output::{self, Format};
use command::UserCommand;
use event::Event;
use plan::Plan;
use supervisor_process::SupervisorProcess;

/// The most nodes. With more, the usual ports of two protocols would soon overlap.
const SIZE_MAX: i64 = 9;
/// The time between two checks of a process or of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The arguments of `sandbox`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The number of nodes
    #[arg(long, value_name = "COUNT", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=SIZE_MAX))]
    size: u16,
    /// Publish and consume sample messages
    #[arg(long)]
    demo: bool,
    /// Kill, pause and restart nodes, cut and delay links, and lose responses, one fault at a time
    #[arg(long)]
    chaos: bool,
    /// The seed of the faults; defaults to a random one, which is printed
    #[arg(long, requires = "chaos")]
    seed: Option<u64>,
    /// The mean time between the recovery from one fault and the next fault
    #[arg(long, value_name = "DURATION", default_value = "2s", requires = "chaos")]
    #[arg(value_parser = duration::parse)]
    chaos_interval: Duration,
    /// Listen on any free ports instead of the usual ones; implied by a command
    #[arg(long)]
    free_ports: bool,
    /// A flag for every node, such as --node-flag=--log-level=debug; repeat it for more
    #[arg(long = "node-flag", value_name = "FLAG", allow_hyphen_values = true)]
    node_flags: Vec<String>,
    /// Be the supervisor of the parent process
    #[arg(long, hide = true)]
    supervise: bool,
    /// Run this with the addresses in its environment, and exit with its code
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Runs a sandbox until its command ends or it is interrupted.
pub(crate) fn run(arguments: &Arguments, format: Format) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    runtime.block_on(async {
        let mut signals = StopSignals::install().context("cannot install a signal handler")?;
        if arguments.supervise {
            return supervisor::run(&mut signals).await.map(|()| ExitCode::SUCCESS);
        }
        let mut supervisor = SupervisorProcess::start(&Plan::new(arguments)?)?;
        let code = attend(&mut supervisor, &mut signals, &arguments.command, format).await;
        supervisor.stop().await?;
        code.map(ExitCode::from)
    })
}

/// Prints the events, and runs the command `words` once the cluster is ready. Returns the exit
/// code.
async fn attend(
    supervisor: &mut SupervisorProcess,
    signals: &mut StopSignals,
    words: &[OsString],
    format: Format,
) -> anyhow::Result<u8> {
    let mut running: Option<UserCommand> = None;
    loop {
        tokio::select! {
            biased;
            signal = signals.next() => match &mut running {
                Some(running) => running.forward(signal),
                None if words.is_empty() => return Ok(0),
                // The command has not run, which must not look like its success.
                None => return Ok(command::code_of_signal(signal.as_raw())),
            },
            event = supervisor.next_event() => {
                let event = event.context("the sandbox has stopped")?;
                event.print(format, !words.is_empty())?;
                if let Event::Ready(ready) = &event && !words.is_empty() {
                    match UserCommand::start(words, &ready.variables) {
                        Ok(started) => supervisor.guard(Some(running.insert(started).target())),
                        Err(error) => {
                            output::warn(&format!("cannot run {}: {error}", words[0].display()));
                            return Ok(command::code_of_failed_start(&error));
                        }
                    }
                }
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        if let Some(running) = &mut running
            && let Some(code) = running.poll().context("cannot wait for the command")?
        {
            return Ok(code);
        }
    }
}

/// The signals that end a sandbox in an orderly way.
struct StopSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
}

impl StopSignals {
    fn install() -> io::Result<Self> {
        Ok(Self {
            interrupt: unix::signal(SignalKind::interrupt())?,
            terminate: unix::signal(SignalKind::terminate())?,
        })
    }

    async fn next(&mut self) -> Signal {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.interrupt.recv() => Signal::INT,
        }
    }
}
