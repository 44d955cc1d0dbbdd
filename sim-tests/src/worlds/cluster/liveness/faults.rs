//! Injects the lasting faults, as far as they leave a healthy majority.
//!
//! The healthy nodes hold a majority of every voter set, and any two of them reach each other
//! directly or through a third. A node or a link is spared if its loss would break that.

use std::collections::BTreeSet;

use sprawl_core::ids::{DiskId, NodeId};

use super::plan::LastingFault;
use crate::plan::SimRng;
use crate::worlds::cluster::machine::{Machine, MachineState, ip};
use crate::worlds::cluster::world::World;

/// A directed link, as two machine numbers.
type Link = (usize, usize);

/// The lasting faults in effect.
pub(super) struct Damage {
    pub(super) healthy: Vec<Machine>,
    /// The other machines, each with its fault.
    victims: Vec<(Machine, LastingFault)>,
    /// The broken links between healthy machines.
    broken: BTreeSet<Link>,
}

impl Damage {
    pub(super) fn inflict(world: &World) -> Self {
        let staying = world.machines.iter().filter(|one| one.state() != MachineState::Gone);
        let healthy = staying.cloned().collect();
        let mut damage = Self { healthy, victims: Vec::new(), broken: BTreeSet::new() };
        // Nodes come first, because they decide which relays are left.
        let (nodes, links): (Vec<_>, Vec<_>) =
            world.plan.lasting.iter().copied().partition(LastingFault::removes_nodes);
        for fault in nodes.into_iter().chain(links) {
            world.observer.log_world(&format!("lasting fault {fault:?}"));
            damage.inject(world, fault);
        }
        let victims: Vec<_> = damage.victims.iter().map(|(one, _)| one.number).collect();
        let Self { broken, .. } = &damage;
        world.observer.log_world(&format!("lost machines {victims:?}, broken links {broken:?}"));
        damage
    }

    /// Returns the running machines that hear nothing from the healthy ones.
    pub(super) fn cut_off(&self) -> Vec<Machine> {
        let deaf = self.victims.iter().filter(|(_, fault)| fault.cuts_nodes_off());
        deaf.map(|(machine, _)| machine.clone()).collect()
    }

    /// Ends the lasting faults.
    pub(super) fn repair(self, world: &World) {
        world.observer.log_world("the lasting faults are healed");
        world.net.heal();
        for (machine, fault) in self.victims {
            machine.hide(false);
            match fault {
                LastingFault::Dead { .. } => machine.start(),
                LastingFault::Paused { .. } => machine.pause(false),
                _ => {}
            }
        }
    }

    fn inject(&mut self, world: &World, fault: LastingFault) {
        match fault {
            // A victim keeps the state `Up`, or the timer of an earlier fault would revive it.
            LastingFault::Dead { node, power } => {
                self.take(world, node, fault).iter().for_each(|machine| machine.kill(power));
            }
            LastingFault::Paused { node } => {
                self.take(world, node, fault).iter().for_each(|machine| machine.pause(true));
            }
            LastingFault::Deaf { node } => self.isolate(world, node, 1, true, false, fault),
            LastingFault::Mute { node } => self.isolate(world, node, 1, false, true, fault),
            LastingFault::Minority { node, size } => {
                self.isolate(world, node, size, true, true, fault);
            }
            LastingFault::Link { node, other, one_way } => {
                let mut numbers = self.numbers();
                let from = numbers.remove(node as usize % numbers.len());
                if let Some(at) = (other as usize).checked_rem(numbers.len()) {
                    self.break_link(world, (from, numbers[at]), one_way);
                }
            }
            LastingFault::CutLeader { pick } => self.cut_leader(world, pick),
            LastingFault::CutController => self.cut_controller(world),
            LastingFault::Ragged { draw } => self.cut_at_random(world, draw),
        }
    }

    fn numbers(&self) -> Vec<usize> {
        self.healthy.iter().map(|machine| machine.number).collect()
    }

    /// Takes a machine that can be spared out of the healthy ones.
    fn take(&mut self, world: &World, pick: u64, fault: LastingFault) -> Option<Machine> {
        let all = 0..self.healthy.len();
        let spare: Vec<_> = all.filter(|at| self.can_spare(world, &self.healthy[*at])).collect();
        let machine = self.healthy.remove(spare[(pick as usize).checked_rem(spare.len())?]);
        machine.hide(true);
        self.victims.push((machine.clone(), fault));
        Some(machine)
    }

    fn can_spare(&self, world: &World, machine: &Machine) -> bool {
        let observer = &world.observer;
        let view = world.observer.newest_view();
        let others = self.healthy.iter().filter(|other| other.number != machine.number);
        let others: BTreeSet<NodeId> =
            others.filter_map(|one| observer.raft_id(one.number)).collect();
        let has_quorum =
            |voters: &BTreeSet<NodeId>| voters.intersection(&others).count() * 2 > voters.len();
        // A corrupt leader would remove the last intact replica from the ISR (P7).
        let disk = disk_of(world, machine);
        let guards_corrupt = observer.corrupt_partitions().iter().any(|id| {
            view.partitions.get(id).is_some_and(|one| one.members().any(|held| Some(held) == disk))
        });
        others.len() > self.victims.len() + 1
            && observer.voters().iter().all(has_quorum)
            && !guards_corrupt
    }

    /// Drops the traffic to a group of victims, from it, or both.
    fn isolate(
        &mut self,
        world: &World,
        node: u64,
        size: u64,
        to: bool,
        from: bool,
        fault: LastingFault,
    ) {
        let group = (0..size).filter_map(|_| self.take(world, node, fault));
        let group: Vec<usize> = group.map(|machine| machine.number).collect();
        for other in (0..world.machines.len()).filter(|other| !group.contains(other)) {
            for &one in &group {
                let links = [to.then_some((other, one)), from.then_some((one, other))];
                links.into_iter().flatten().for_each(|(a, b)| world.net.cut(ip(a), ip(b)));
            }
        }
    }

    fn cut_leader(&mut self, world: &World, pick: u64) {
        let view = world.observer.newest_view();
        let at = (pick as usize).checked_rem(view.partitions.len());
        if let Some(partition) = at.and_then(|at| view.partitions.values().nth(at)) {
            self.cut_between(world, partition.leader, &partition.replicas);
        }
    }

    fn cut_controller(&mut self, world: &World) {
        let mut nodes = self.healthy.iter().filter_map(Machine::handle);
        let Some(node) = nodes.find(|node| node.group().is_leader_ready) else { return };
        let view = node.view();
        let voters = node.group().voters;
        let voters: Vec<DiskId> = voters.iter().filter_map(|id| view.nodes.disk_of(*id)).collect();
        self.cut_between(world, node.identity().disk, &voters);
    }

    fn cut_between(&mut self, world: &World, one: DiskId, others: &[DiskId]) {
        let number_of = |disk: &DiskId| {
            let machine = self.healthy.iter().find(|one| disk_of(world, one) == Some(*disk));
            machine.map(|machine| machine.number)
        };
        let Some(one) = number_of(&one) else { return };
        let others: Vec<usize> = others.iter().filter_map(number_of).collect();
        for other in others.into_iter().filter(|other| *other != one) {
            self.break_link(world, (one, other), false);
        }
    }

    fn cut_at_random(&mut self, world: &World, draw: u64) {
        let numbers = self.numbers();
        let mut rng = SimRng::new(draw, 0);
        let links = numbers.iter().flat_map(|from| numbers.iter().map(move |to| (*from, *to)));
        let links = rng.shuffled(links.filter(|(from, to)| from != to));
        // Each pair is listed twice.
        for &link in &links[..links.len().div_ceil(3)] {
            self.break_link(world, link, rng.percent(30));
        }
    }

    fn break_link(&mut self, world: &World, link: Link, one_way: bool) {
        let (from, to) = link;
        let security = world.security.as_ref();
        if security.is_some_and(|it| it.lacks_relays(from) || it.lacks_relays(to)) {
            return;
        }
        let mut broken = self.broken.clone();
        broken.insert((from, to));
        broken.extend((!one_way).then_some((to, from)));
        if is_within_one_relay(&self.numbers(), &broken) {
            broken.iter().for_each(|&(from, to)| world.net.cut(ip(from), ip(to)));
            self.broken = broken;
        }
    }
}

/// Returns the disk id with which a machine is registered.
pub(super) fn disk_of(world: &World, machine: &Machine) -> Option<DiskId> {
    let id = world.observer.raft_id(machine.number).filter(|id| !world.destroyed.contains(id))?;
    world.observer.newest_view().nodes.disk_of(id)
}

/// Whether any two machines are connected directly or through a third. A connection needs both
/// directions of its link.
fn is_within_one_relay(machines: &[usize], broken: &BTreeSet<Link>) -> bool {
    let works = |one, other| !broken.contains(&(one, other)) && !broken.contains(&(other, one));
    let is_bridged =
        |&(from, to): &Link| machines.iter().any(|&via| works(from, via) && works(via, to));
    broken.iter().all(is_bridged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_link_needs_a_machine_that_reaches_both_ends() {
        let allows = |machines: &[usize], broken: &[Link]| {
            is_within_one_relay(machines, &broken.iter().copied().collect())
        };
        assert!(allows(&[0, 1, 2], &[(0, 1), (1, 0)]));
        assert!(!allows(&[0, 1], &[(0, 1)]));
        assert!(!allows(&[0, 1, 2], &[(0, 1), (2, 0)]));
        assert!(allows(&[0, 1, 2, 3], &[(0, 1), (2, 0)]));
        assert!(!allows(&[0, 1, 2, 3], &[(0, 2), (0, 3), (1, 3)]), "a chain needs two relays");
    }
}
