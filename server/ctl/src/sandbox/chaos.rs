//! Causes the faults of `sandbox --chaos`. They come one at a time, which three nodes must survive.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::POLL_INTERVAL;
use super::cluster::Cluster;
use super::network::{Disruption, Links};
use super::schedule::{Fault, FaultKind};

/// The time for a controlled shutdown, after which the node is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that a slow link takes in each direction.
const LINK_DELAY: Duration = Duration::from_millis(250);

/// Causes a fault, undoes it, and waits until the cluster has recovered.
pub(super) async fn inject(cluster: &mut Cluster<'_>, fault: Fault) -> anyhow::Result<()> {
    let Fault { delay, node, kind, length, .. } = fault;
    cluster.watch(delay).await?;
    // The user may have stopped a node in the meantime.
    cluster.wait_until_recovered().await?;
    let seconds = length.as_secs_f64();
    let millis = LINK_DELAY.as_millis();
    match kind {
        FaultKind::Kill => {
            cluster.node(node).kill();
            cluster.report(node, "killed", &format!("(SIGKILL), and down for {seconds:.1} s"));
            cluster.watch(length).await?;
            cluster.restart(node)?;
        }
        FaultKind::Pause => {
            cluster.node(node).signal(Signal::STOP);
            cluster.report(node, "paused", &format!("(SIGSTOP) for {seconds:.1} s"));
            cluster.watch(length).await?;
            cluster.node(node).signal(Signal::CONT);
            cluster.report(node, "resumed", "");
        }
        FaultKind::Restart => {
            cluster.node(node).signal(Signal::TERM);
            cluster.report(node, "stopping", "(SIGTERM) for a restart");
            let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
            while cluster.node(node).take_exit().is_none() && Instant::now() < deadline {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            cluster.restart(node)?;
        }
        FaultKind::Isolate => {
            let cut = Disruption::Cut(Links::PeersOf(node));
            disrupt(cluster, fault, cut, "isolated", "from the other nodes").await?;
        }
        FaultKind::CutLink => {
            let cut = Disruption::Cut(Links::Between(node, fault.peer));
            let detail = format!("off from {}", cluster.node(fault.peer).name);
            disrupt(cluster, fault, cut, "cut", &detail).await?;
        }
        FaultKind::CutClients => {
            let cut = Disruption::Cut(Links::ClientsOf(node));
            disrupt(cluster, fault, cut, "unreachable", "by clients").await?;
        }
        FaultKind::DelayPeers => {
            let slow = Disruption::Delay(Links::PeersOf(node), LINK_DELAY);
            let detail = format!("by {millis} ms to and from the other nodes");
            disrupt(cluster, fault, slow, "delayed", &detail).await?;
        }
        FaultKind::DelayClients => {
            let slow = Disruption::Delay(Links::AllClients, LINK_DELAY);
            let detail = format!("like all nodes, by {millis} ms to and from clients,");
            disrupt(cluster, fault, slow, "slow", &detail).await?;
        }
        FaultKind::LoseResponses => {
            let detail = "responses to clients, like all nodes,";
            disrupt(cluster, fault, Disruption::LoseResponses, "losing", detail).await?;
        }
    }
    cluster.wait_until_recovered().await?;
    cluster.report(node, "recovered", "");
    Ok(())
}

async fn disrupt(
    cluster: &mut Cluster<'_>,
    fault: Fault,
    disruption: Disruption,
    state: &str,
    detail: &str,
) -> anyhow::Result<()> {
    cluster.network().set(Some(disruption));
    let seconds = fault.length.as_secs_f64();
    cluster.report(fault.node, state, &format!("{detail} for {seconds:.1} s"));
    cluster.watch(fault.length).await?;
    cluster.network().set(None);
    Ok(())
}
