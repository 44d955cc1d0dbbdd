//! The faults of a mirror run. Each one ends by itself.

use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::NODES;
use super::client::Client;
use super::events::MirrorEvent;
use super::link::{FAR, NEAR};
use crate::invariants::mirrors::Side;
use crate::worlds::cluster::machine::ip;

/// The longest outage of a node, and of the link.
pub(super) const DOWN_MS_MAX: u64 = 4_000;
pub(super) const CUT_MS_MAX: u64 = 6_000;
/// The time that restarted nodes get before the faults count as healed.
const RESTART_TIME: Duration = Duration::from_secs(1);

impl Client {
    /// Injects faults during the fault phase, and returns when the last one has ended.
    pub(super) async fn inject_faults(mut self) {
        let chaos_end = Instant::now() + Duration::from_millis(self.world.plan.chaos_ms);
        let mut healed = chaos_end;
        for position in 0_u64.. {
            self.pause(self.world.plan.fault_pause_ms).await;
            if Instant::now() >= chaos_end {
                break;
            }
            // A fault that the plan leaves out is still drawn, so that later ones stay the same.
            let is_planned = self.world.plan.faults.contains(&position);
            let duration = if self.rng.percent(30) {
                self.cut_link(is_planned)
            } else {
                self.strike_nodes(is_planned)
            };
            healed = healed.max(Instant::now() + duration);
        }
        sleep_until(healed + RESTART_TIME).await;
        self.world.log("all faults are healed");
    }

    /// Cuts the link between the clusters in one direction or both, and returns for how long.
    fn cut_link(&mut self, is_planned: bool) -> Duration {
        let duration = Duration::from_millis(self.rng.log_range(200, CUT_MS_MAX));
        let links = match self.rng.range(0, 3) {
            0 => vec![(NEAR, FAR)],
            1 => vec![(FAR, NEAR)],
            _ => vec![(NEAR, FAR), (FAR, NEAR)],
        };
        if !is_planned {
            return Duration::ZERO;
        }
        self.world.log(&format!("the link is cut for {duration:?}: {links:?}"));
        self.world.count(MirrorEvent::LinkCut, 1);
        self.cut(links, duration);
        duration
    }

    /// Pauses, kills or isolates a node, or cuts the power of one node or of its whole cluster.
    /// Returns for how long.
    fn strike_nodes(&mut self, is_planned: bool) -> Duration {
        let (side, event) = self.rng.pick(&[
            (Side::Source, MirrorEvent::SourceFault),
            (Side::Target, MirrorEvent::TargetFault),
        ]);
        let endpoints = self.world.cluster(side).endpoints.clone();
        let mut up = self.rng.shuffled(endpoints.up().into_iter());
        let Some(victim) = up.pop() else { return Duration::ZERO };
        let duration = Duration::from_millis(self.rng.log_range(100, DOWN_MS_MAX));
        let kind = self.rng.range(0, 9);
        let disruption = if kind > 2 { self.rng.range(0, 2) } else { 0 };
        if !is_planned {
            return Duration::ZERO;
        }
        self.world.count(event, 1);
        match kind {
            0 => up.iter().chain([&victim]).for_each(|machine| machine.restart(true, duration)),
            1 | 2 => self.isolate(victim.number, duration),
            _ => victim.disrupt(disruption, duration),
        }
        duration
    }

    /// Cuts a machine off from the others of its cluster.
    pub(super) fn isolate(&self, machine: usize, duration: Duration) {
        self.world.log(&format!("machine {machine} is isolated for {duration:?}"));
        let first = machine - machine % NODES;
        let own = ip(machine);
        let others = (first..first + NODES).filter(|other| *other != machine).map(ip);
        self.cut(others.flat_map(|other| [(own, other), (other, own)]).collect(), duration);
    }

    pub(super) fn cut(&self, links: Vec<(IpAddr, IpAddr)>, duration: Duration) {
        let net = self.world.net.clone();
        links.iter().for_each(|&(from, to)| net.cut(from, to));
        tokio::spawn(async move {
            sleep(duration).await;
            links.iter().for_each(|&(from, to)| net.set(from, to, |link| link.cut = false));
        });
    }
}
