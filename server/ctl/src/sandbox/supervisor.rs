//! The process that owns a sandbox's nodes. It reads a plan, reports events, and cleans up when its
//! standard input closes.

use std::io;

use anyhow::Context as _;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use super::cluster::Cluster;
use super::command::Target;
use super::event::Event;
use super::plan::Plan;
use super::schedule::Schedule;
use super::{POLL_INTERVAL, StopSignals, chaos, demo};

/// Runs the cluster until the parent has ended or asks to stop.
pub(super) async fn run(signals: &mut StopSignals) -> anyhow::Result<()> {
    // If the parent dies while a node is paused, the kernel sends SIGHUP to this process group.
    let _hangups = signal(SignalKind::hangup()).context("cannot install a signal handler")?;
    let mut line = String::new();
    io::stdin().read_line(&mut line).context("cannot read standard input")?;
    let plan: Plan = serde_json::from_str(&line).context("the supervisor received no plan")?;
    let parent_left = watch_parent();
    let mut cluster = Cluster::start(&plan)?;
    tokio::select! {
        biased;
        _ = parent_left => Ok(()),
        _ = signals.next() => Ok(()),
        failed = operate(&mut cluster, &plan) => failed,
    }
}

/// Resolves when standard input has closed, after killing a command that the parent left behind.
fn watch_parent() -> oneshot::Receiver<()> {
    let (sender, receiver) = oneshot::channel();
    // Use a dedicated thread, because a read of standard input cannot be cancelled.
    std::thread::spawn(move || {
        let last = io::stdin().lines().map_while(Result::ok).last().unwrap_or_default();
        if let Ok(Some(command)) = serde_json::from_str::<Option<Target>>(&last) {
            command.signal(Signal::KILL);
        }
        let _ = sender.send(());
    });
    receiver
}

/// Returns only if something fails.
async fn operate(cluster: &mut Cluster<'_>, plan: &Plan) -> anyhow::Result<()> {
    cluster.wait_until_formed().await?;
    if plan.has_demo {
        demo::start(cluster.client()).await.context("cannot start the sample traffic")?;
    }
    Event::Ready(cluster.describe()).report();
    let mut schedule = plan.seed.map(|seed| Schedule::new(seed, plan.size, plan.chaos_interval));
    loop {
        match &mut schedule {
            Some(schedule) => {
                for fault in schedule.next_turn() {
                    chaos::inject(cluster, fault).await?;
                }
            }
            None => cluster.watch(POLL_INTERVAL).await?,
        }
    }
}
