//! The faults of `sandbox --chaos`. One node fails at a time, which three nodes must survive.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::POLL_INTERVAL;
use super::cluster::Cluster;

/// The mean length of a fault. Even half of it outlasts a node's session, and causes a failover.
const FAULT_LENGTH: Duration = Duration::from_secs(4);
/// The time for a controlled shutdown, after which the node is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// An endless sequence of faults that depends only on its seed and options.
pub(super) struct Schedule {
    state: u64,
    size: u16,
    interval: Duration,
    /// The rest of this round. Each round hits every node, so that short tests meet a failover too.
    victims: Vec<usize>,
}

/// One fault of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    /// The quiet time before the fault.
    delay: Duration,
    node: usize,
    kind: FaultKind,
    length: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultKind {
    Kill,
    Pause,
    Restart,
}

const KINDS: [FaultKind; 3] = [FaultKind::Kill, FaultKind::Pause, FaultKind::Restart];

impl Schedule {
    pub(super) fn new(seed: u64, size: u16, interval: Duration) -> Self {
        Self { state: seed, size, interval, victims: Vec::new() }
    }

    pub(super) fn next_fault(&mut self) -> Fault {
        if self.victims.is_empty() {
            self.victims.extend(0..usize::from(self.size));
        }
        let delay = self.around(self.interval);
        let victim = self.below(self.victims.len());
        let kind = KINDS[self.below(KINDS.len())];
        let length = self.around(FAULT_LENGTH);
        Fault { delay, node: self.victims.remove(victim), kind, length }
    }

    /// Draws from half to one and a half times the mean.
    fn around(&mut self, mean: Duration) -> Duration {
        let percent = 50 + self.below(101) as u32;
        mean * percent / 100
    }

    /// Draws from a linear congruential generator, whose high bits are the most random.
    fn below(&mut self, bound: usize) -> usize {
        self.state = self.state.wrapping_add(1).wrapping_mul(6_364_136_223_846_793_005);
        (self.state >> 33) as usize % bound
    }
}

/// Causes a fault, undoes it, and waits until the cluster has recovered.
pub(super) async fn inject(cluster: &mut Cluster<'_>, fault: Fault) -> anyhow::Result<()> {
    let Fault { delay, node, kind, length } = fault;
    cluster.watch(delay).await?;
    // The user may have stopped a node in the meantime.
    cluster.wait_until_recovered().await?;
    let seconds = length.as_secs_f64();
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
    }
    cluster.wait_until_recovered().await?;
    cluster.report(node, "recovered", "");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(seed: u64) -> Vec<Fault> {
        let mut schedule = Schedule::new(seed, 3, Duration::from_secs(2));
        (0..60).map(|_| schedule.next_fault()).collect()
    }

    #[test]
    fn seed_decides_the_faults() {
        assert_eq!(faults(1), faults(1));
        assert_ne!(faults(1), faults(2));
    }

    #[test]
    fn each_round_hits_every_node_and_all_kinds_occur() {
        let faults = faults(0);
        for round in faults.chunks(3) {
            assert!((0..3).all(|node| round.iter().any(|fault| fault.node == node)), "{round:?}");
        }
        assert!(KINDS.iter().all(|kind| faults.iter().any(|fault| fault.kind == *kind)));
    }
}
