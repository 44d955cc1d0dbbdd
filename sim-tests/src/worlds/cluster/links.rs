//! Network faults of a cluster. The protocol must survive all of them, so the fault budget does not
//! apply.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use sprawl_core::ids::DiskId;

use super::event::Event;
use super::machine::{Machine, ip};
use super::world::World;
use crate::env::net::{LinkConfig, SimNetwork};
use crate::plan::SimRng;

impl World {
    /// Injects a network fault. Returns `None` for other events, and if the fault has no target.
    pub(super) fn inject_link_fault(&mut self, event: &Event) -> Option<()> {
        let ms = Duration::from_millis;
        match *event {
            Event::CutLeader { pick, for_ms } => self.cut_leader(pick, ms(for_ms))?,
            Event::Halves { draw, for_ms } => {
                let some: Vec<IpAddr> = self.subset(draw).iter().map(|m| ip(m.number)).collect();
                self.isolate(&some, ms(for_ms), true, true);
            }
            Event::Isolate { node, for_ms } => {
                let one = ip(self.pick(node)?.number);
                self.isolate(&[one], ms(for_ms), true, true);
            }
            Event::OneWay { node, deaf, for_ms } => {
                let one = ip(self.pick(node)?.number);
                self.isolate(&[one], ms(for_ms), deaf, !deaf);
            }
            Event::Ragged { draw, for_ms } => self.ragged(draw, ms(for_ms)),
            Event::Ring { draw, for_ms } => {
                let links = ring_cuts(&self.running(), draw);
                if links.is_empty() {
                    return None;
                }
                self.cut(links, ms(for_ms));
            }
            Event::Swizzle { draw, for_ms } => self.swizzle(draw, ms(for_ms))?,
            Event::Flap { node, times, each_ms } => {
                let one = ip(self.pick(node)?.number);
                self.flap(one, times, ms(each_ms));
            }
            Event::Lossy { permille, for_ms } => {
                let usual = self.plan.link.loss_permille;
                let set = |knobs: &mut LinkConfig, to| knobs.loss_permille = to;
                self.degrade_all_links(set, permille, usual, ms(for_ms));
            }
            Event::Narrow { bytes_per_ms, for_ms } => {
                let set = |knobs: &mut LinkConfig, to| knobs.bytes_per_ms = to;
                self.degrade_all_links(set, bytes_per_ms, 0, ms(for_ms));
            }
            _ => return None,
        }
        Some(())
    }

    /// Cuts the links between a partition's leader and its followers, and no others.
    fn cut_leader(&mut self, pick: u64, duration: Duration) -> Option<()> {
        let view = self.observer.newest_view();
        let at = (pick as usize).checked_rem(view.partitions.len())?;
        let partition = view.partitions.values().nth(at)?;
        let leader = partition.led_by()?;
        let on = |disk: DiskId| {
            let is_its = |machine: &&Machine| {
                let member = self.observer.raft_id(machine.number);
                member.is_some_and(|member| view.nodes.disk_of(member) == Some(disk))
            };
            self.machines.iter().find(is_its).map(|machine| ip(machine.number))
        };
        let one = on(leader)?;
        let others = partition.replicas.iter().filter(|disk| **disk != leader);
        let links =
            others.filter_map(|disk| on(*disk)).flat_map(|other| [(one, other), (other, one)]);
        let links: Vec<_> = links.collect();
        (!links.is_empty()).then(|| self.cut(links, duration))
    }

    /// Drops traffic to a group of machines, from it, or both, for a while.
    pub(super) fn isolate(&mut self, some: &[IpAddr], duration: Duration, to: bool, from: bool) {
        let mut links = Vec::new();
        for other in self.machines.iter().map(|machine| ip(machine.number)) {
            if !some.contains(&other) {
                for &one in some {
                    links.extend(to.then_some((other, one)));
                    links.extend(from.then_some((one, other)));
                }
            }
        }
        self.cut(links, duration);
    }

    fn ragged(&mut self, draw: u64, duration: Duration) {
        let mut links = Vec::new();
        for from in 0..self.machines.len() {
            for to in 0..self.machines.len() {
                let bit = draw.rotate_left((from * 7 + to * 3) as u32 % 64);
                if from != to && bit & 3 == 0 {
                    links.push((ip(from), ip(to)));
                }
            }
        }
        self.cut(links, duration);
    }

    /// Cuts the links of some machines one by one during the first half of the duration, and
    /// restores them during the second: FoundationDB's swizzle-clogging.
    fn swizzle(&mut self, draw: u64, duration: Duration) -> Option<()> {
        let some = self.subset(draw);
        let all = self.running();
        let pairs = some.iter().flat_map(|one| all.iter().map(|other| (ip(one.number), *other)));
        let pairs = pairs.filter(|(one, other)| one != other);
        let pairs: BTreeSet<_> =
            pairs.map(|(one, other)| (one.min(other), one.max(other))).collect();
        let net = self.net.clone();
        let each = duration.checked_div(2 * pairs.len() as u32)?;
        let mut rng = SimRng::new(draw, 0);
        self.until_healed(async move {
            for cut in [true, false] {
                for (one, other) in rng.shuffled(pairs.iter().copied()) {
                    net.set(one, other, |knobs| knobs.cut = cut);
                    net.set(other, one, |knobs| knobs.cut = cut);
                    tokio::time::sleep(each).await;
                }
            }
        });
        Some(())
    }

    /// Returns the addresses of the running machines.
    fn running(&self) -> Vec<IpAddr> {
        self.endpoints.up().iter().map(|machine| ip(machine.number)).collect()
    }

    fn cut(&mut self, links: Vec<(IpAddr, IpAddr)>, duration: Duration) {
        let net = self.net.clone();
        links.iter().for_each(|&(from, to)| net.cut(from, to));
        self.until_healed(async move {
            tokio::time::sleep(duration).await;
            links.iter().for_each(|&(from, to)| net.set(from, to, |knobs| knobs.cut = false));
        });
    }

    fn flap(&mut self, one: IpAddr, times: u64, each: Duration) {
        let net = self.net.clone();
        let others = self.machines.clone();
        self.until_healed(async move {
            for turn in 0..times * 2 {
                let cut = turn % 2 == 0;
                for other in others.iter().map(|machine| ip(machine.number)) {
                    net.set(one, other, |knobs| knobs.cut = cut);
                    net.set(other, one, |knobs| knobs.cut = cut);
                }
                tokio::time::sleep(each).await;
            }
        });
    }

    /// Degrades one setting of every link for a while, then restores it.
    fn degrade_all_links(
        &mut self,
        set: fn(&mut LinkConfig, u64),
        worse: u64,
        usual: u64,
        duration: Duration,
    ) {
        let net = self.net.clone();
        let count = self.machines.len();
        every_link(&net, count, |knobs| set(knobs, worse));
        self.until_healed(async move {
            tokio::time::sleep(duration).await;
            every_link(&net, count, |knobs| set(knobs, usual));
        });
    }

    /// Turns off loss, duplication and tail latency on every link, including those of the next
    /// machine to be added.
    pub(super) fn make_links_reliable(&self) {
        every_link(&self.net, self.machines.len() + 1, |knobs| {
            knobs.tail_permille = 0;
            knobs.loss_permille = 0;
            knobs.duplicate_permille = 0;
        });
    }
}

fn every_link(net: &SimNetwork, count: usize, change: impl Fn(&mut LinkConfig)) {
    for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))) {
        net.set(ip(from), ip(to), &change);
    }
}

/// Returns the links to cut so that each machine reaches just enough neighbours in a ring for a
/// majority: Jepsen's majorities-ring. Empty for three machines or fewer.
fn ring_cuts(all: &[IpAddr], draw: u64) -> Vec<(IpAddr, IpAddr)> {
    let ring = SimRng::new(draw, 0).shuffled(all.iter().copied());
    let count = all.len();
    let reach = (count / 2).div_ceil(2);
    let beyond = |from| (reach + 1..count - reach).map(move |step| (from, (from + step) % count));
    (0..count).flat_map(beyond).map(|(from, to)| (ring[from], ring[to])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ring_gives_each_machine_a_different_majority() {
        for count in 4..=15 {
            let all: Vec<IpAddr> = (0..count).map(ip).collect();
            let cut = ring_cuts(&all, 7);
            let reached = |from: &IpAddr| -> Vec<_> {
                all.iter().filter(|to| !cut.contains(&(*from, **to))).collect()
            };
            let majorities: BTreeSet<_> = all.iter().map(reached).collect();
            assert_eq!(majorities.len(), count);
            assert!(majorities.iter().all(|some| some.len() * 2 > count), "{count} machines");
            assert!(cut.iter().all(|&(from, to)| cut.contains(&(to, from))));
        }
        assert_eq!(ring_cuts(&[0, 1, 2].map(ip), 7), []);
    }
}
