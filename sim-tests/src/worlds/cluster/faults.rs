//! Fault injection for clusters, and the fault budget: a fault that the protocol is not meant to
//! survive is skipped and counted.
//!
//! Only the disks of a minority of voters may be destroyed, in every voter set whose quorum may
//! still matter, until those voters are replaced. No disk is destroyed, and no node is
//! decommissioned at once, if a partition would lose its last electable replica.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Leaving, Partition, REPLICATION_LEVEL};
use sprawl_core::ids::{DiskId, NodeId, PartitionId};
use sprawl_io::handle::NodeHandle;
use tokio::sync::oneshot;

use super::event::Event;
use super::machine::{Machine, Standing, ip};
use super::world::World;
use crate::env::disk::Harm;

/// Cluster size below which no node is decommissioned.
const NODES_MIN: usize = 3;
/// Cluster size beyond which no node joins.
const NODES_MAX: usize = 15;
/// Maximum number of destroyed disks whose nodes the metadata has not yet marked down. Less than a
/// topic's replication factor.
const UNNOTICED_MAX: usize = 2;
/// Time for which a grey disk stalls in each period.
const GREY_STALL: Duration = Duration::from_millis(1_400);
const GREY_TURN: Duration = Duration::from_secs(2);

impl World {
    pub(super) fn strike(&mut self, what: &Event) {
        self.watch.world(&format!("{what:?}"));
        if self.allowed_and_done(what).is_some() {
            // A triggered fault is counted when its trigger fires.
            let is_trap = matches!(what, Event::PowerAt { .. } | Event::PowerIn { .. });
            *self.outcome.faults.entry(what.class()).or_insert(0) += u64::from(!is_trap);
            // A deferred fault records its coverage when it takes effect.
            if !is_trap && !matches!(what, Event::PowerAnswered { .. }) {
                self.watch.strikes(what.class());
            }
        } else {
            self.outcome.forbidden += 1;
            self.watch.world("rejected by the fault budget");
        }
        self.replicas.check_disks(&self.machines);
    }

    fn allowed_and_done(&mut self, what: &Event) -> Option<()> {
        let ms = Duration::from_millis;
        match *what {
            Event::Crash { node, down_ms } => self.pick(node)?.restart(false, ms(down_ms)),
            Event::Stop { node, down_ms } => {
                let machine = self.pick(node)?;
                self.may_end(&machine).then(|| machine.stop(ms(down_ms)))?;
            }
            Event::PowerFailure { node, down_ms } => self.pick(node)?.restart(true, ms(down_ms)),
            Event::PowerSome { draw, down_ms } => {
                for machine in self.some(draw) {
                    machine.restart(true, ms(down_ms + 97 * machine.number as u64));
                }
            }
            Event::PowerAll { down_ms } => {
                self.some(u64::MAX).iter().for_each(|machine| machine.restart(true, ms(down_ms)));
            }
            Event::PowerAnswered { draw, down_ms } => {
                self.power_answered(what.class(), draw, down_ms);
            }
            Event::PowerAt { node, point, passes, down_ms } => {
                self.power_when(what, self.pick(node)?.trap.arm(point, passes), ms(down_ms));
            }
            Event::PowerIn { phase, passes, down_ms } => {
                self.power_when(what, self.watch.ambush(phase, passes), ms(down_ms));
            }
            Event::PowerAgain { times, each_ms } => self.power_again(times, ms(each_ms)),
            Event::PowerMeanwhile { draw, node, for_ms } => {
                self.power_meanwhile(draw, &self.pick(node)?, ms(for_ms));
            }
            Event::AllAtOnce { draw, for_ms } => self.all_at_once(draw, ms(for_ms))?,
            Event::Pause { node, for_ms } => pause(self.pick(node)?, ms(for_ms)),
            Event::Wipe { node, down_ms } => {
                let machine = self.pick(node)?;
                self.wipe(&machine)?;
                machine.start_after(ms(down_ms));
            }
            Event::Spoil { node, draw, down_ms } => {
                self.spoil(&self.pick(node)?, draw, ms(down_ms))?
            }
            Event::RollBack { node, down_ms } => self.roll_back(&self.pick(node)?, ms(down_ms))?,
            Event::WipeFirst { for_ms } => self.wipe_first(ms(for_ms))?,
            Event::Flip { node, .. }
            | Event::LostWrite { node, .. }
            | Event::Misdirect { node, .. }
            | Event::BadSector { node, .. } => self.harm(&self.pick(node)?, what.harm()?)?,
            Event::FileGone { node, down_ms } => self.forget(&self.pick(node)?, ms(down_ms))?,
            Event::SyncError { node } => self.pick(node)?.disk().lock().fail_next_sync = true,
            Event::NoSpace { node, for_ms } => self.no_space(&self.pick(node)?, ms(for_ms)),
            Event::Grey { node, times } => self.grey(self.pick(node)?, times),
            Event::ClockJump { node, by_ms } => self.jump(&self.pick(node)?, by_ms)?,
            Event::CutLeader { .. }
            | Event::Halves { .. }
            | Event::Isolate { .. }
            | Event::OneWay { .. }
            | Event::Ragged { .. }
            | Event::Ring { .. }
            | Event::Swizzle { .. }
            | Event::Flap { .. }
            | Event::Lossy { .. }
            | Event::Narrow { .. } => self.links_go_wrong(what)?,
            Event::Join => {
                (self.machines.len() < NODES_MAX).then_some(())?;
                self.machine().start();
            }
            Event::Leave { node, at_once } => self.leave(&self.pick(node)?, at_once)?,
            Event::Readdress { .. } | Event::ReaddressAll { .. } => self.readdress(what)?,
        }
        Some(())
    }

    /// Cuts the power of the machine on which a trigger fires, if it fires before healing.
    fn power_when(&mut self, what: &Event, sprung: oneshot::Receiver<usize>, down: Duration) {
        let (crowd, what) = (self.crowd.clone(), what.clone());
        self.until_healed(async move {
            // A trigger that was replaced never fires.
            let Ok(number) = sprung.await else { return };
            if let Some(machine) = crowd.up().into_iter().find(|one| one.number == number) {
                machine.watch.springs(number, &what);
                machine.restart(true, down);
            }
        });
    }

    /// Cuts the power of some machines right after a message that may be unsynced is acknowledged.
    fn power_answered(&mut self, class: &'static str, draw: u64, down_ms: u64) {
        let (some, answered) = (self.some(draw), self.mail.answered_early());
        let (crowd, watch) = (self.crowd.clone(), self.watch.clone());
        self.until_healed(async move {
            answered.await;
            watch.strikes(class);
            let mut up = crowd.up();
            up.retain(|one| some.iter().any(|other| other.number == one.number));
            for machine in up {
                machine.restart(true, Duration::from_millis(down_ms + 97 * machine.number as u64));
            }
        });
    }

    /// Repeatedly cuts the power of all running machines, with some uptime in between.
    fn power_again(&mut self, times: u64, each: Duration) {
        let crowd = self.crowd.clone();
        self.until_healed(async move {
            for _ in 0..times {
                for machine in crowd.up() {
                    machine.restart(true, each / 2);
                }
                tokio::time::sleep(each * 2).await;
            }
        });
    }

    /// Cuts the power of one machine while others are paused. They resume with stale state.
    fn power_meanwhile(&mut self, draw: u64, struck: &Machine, span: Duration) {
        let mut others = self.some(draw);
        others.retain(|other| other.number != struck.number);
        others.into_iter().for_each(|other| pause(other, span));
        struck.restart(true, span / 2);
    }

    /// Kills one node, isolates a second, and decommissions a third.
    fn all_at_once(&mut self, draw: u64, span: Duration) -> Option<()> {
        self.pick(draw)?.restart(false, span / 2);
        let alone = ip(self.pick(draw >> 8)?.number);
        self.part(&[alone], span, (true, true));
        self.leave(&self.pick(draw >> 16)?, false)
    }

    /// Replaces the first node's disk by an empty one, and isolates the node for a while.
    fn wipe_first(&mut self, span: Duration) -> Option<()> {
        let machine = self.machines.first().cloned()?;
        (machine.standing() == Standing::Up).then_some(())?;
        self.wipe(&machine)?;
        self.part(&[ip(0)], span, (true, true));
        machine.start_after(Duration::from_millis(50));
        Some(())
    }

    fn no_space(&mut self, machine: &Machine, span: Duration) {
        let disk = machine.disk();
        disk.lock().full = true;
        self.until_healed(async move {
            tokio::time::sleep(span).await;
            disk.lock().full = false;
        });
    }

    fn grey(&mut self, machine: Machine, times: u64) {
        self.until_healed(async move {
            for _ in 0..times {
                let until = tokio::time::Instant::now() + GREY_STALL;
                machine.disk().lock().stalled_until = Some(until);
                tokio::time::sleep(GREY_TURN).await;
            }
        });
    }

    pub(super) fn pick(&self, draw: u64) -> Option<Machine> {
        let up = self.crowd.up();
        let at = (draw as usize).checked_rem(up.len())?;
        up.get(at).cloned()
    }

    /// Returns the running machines whose bit is set in the mask.
    pub(super) fn some(&self, draw: u64) -> Vec<Machine> {
        let mut up = self.crowd.up();
        up.retain(|machine| draw >> (machine.number % 32) & 1 == 1);
        up
    }

    /// Moves a wall clock, if at most a third of the machines are then far off. A majority of the
    /// voters' clocks must be right when all nodes start; with fewer than three nodes, the only
    /// voter's clock must be.
    fn jump(&self, machine: &Machine, by_ms: i64) -> Option<()> {
        let others = self.machines.iter().filter(|other| other.standing() != Standing::Gone);
        let mut others: Vec<&Machine> = others.collect();
        let wrong_max = others.len() / 3;
        others.retain(|other| other.number != machine.number && other.is_far_off(0));
        (!machine.is_far_off(by_ms) || others.len() < wrong_max).then(|| machine.jump(by_ms))
    }

    /// Corrupts partition data that another electable replica, which will stay in the ISR, also
    /// holds.
    ///
    /// At most one replica per partition is corrupted, and only if the minimum ISR is at least two.
    /// In a topic that acknowledges early, a power failure can remove all other replicas from the
    /// ISR, so such topics are corrupted only after healing.
    fn harm(&self, machine: &Machine, (how, pick): (Harm, u64)) -> Option<()> {
        let (view, damaged) = (self.watch.newest(), self.watch.damaged());
        let may = |partition| {
            let is_first = !damaged.contains(&partition);
            let known = view.partitions.get(&partition);
            let keeps_two = known.is_none_or(|known| known.min_in_sync > 1);
            let is_early = known.is_none_or(|known| self.mail.is_early(&known.topic));
            keeps_two
                && (!is_early || self.crowd.is_closed())
                && (is_first || self.watch.is_harmed(machine.number, partition))
                && self.is_held_beside(partition, machine.number, true)
        };
        // Prefer partitions that the machine leads, because their data is read sooner.
        let disk = machine.disk();
        let own = self.watch.member(machine.number).and_then(|member| view.disk_of(member));
        let leads =
            |partition| view.partitions.get(&partition).is_some_and(|one| own == one.led_by());
        let partition = disk.harm(how, pick, |one| may(one) && leads(one));
        let partition = partition.or_else(|| disk.harm(how, pick, may))?;
        self.watch.harmed(machine.number, partition);
        Some(())
    }

    /// Repeats the plan's corruptions just before the final read-back. No node restarts after this,
    /// so reads have to detect them.
    pub(super) fn harm_again(&self) {
        let up = self.crowd.up();
        let harms = self.plan.faults.iter().filter_map(|fault| fault.what.harm());
        for (harm, machine) in harms.zip(up.iter().cycle()) {
            let _ = self.harm(machine, harm);
        }
    }

    /// Whether another machine holds an intact copy of all committed entries of a partition and
    /// will stay in its ISR. A pending change may be about to remove it, and so may a crash that
    /// has not been detected yet.
    ///
    /// If the partition is corrupt somewhere, or is about to be, that machine must be running and
    /// registered, and before healing there must be two. The corrupt replica may be the leader, and
    /// removes unresponsive followers from the ISR even if they are intact (P7).
    fn is_held_beside(&self, partition: PartitionId, machine: usize, is_harmed: bool) -> bool {
        let view = self.watch.newest();
        let Some(known) = view.partitions.get(&partition) else { return true };
        let answers = |other: &Machine| {
            let is_known = |node: NodeHandle| {
                let run = node.identity();
                view.has_registered(run.disk, run.boot)
            };
            other.standing() == Standing::Up && other.handle().is_some_and(is_known)
        };
        let holds = |other: &Machine| {
            let node = self.watch.member(other.number).filter(|id| !self.destroyed.contains(id));
            let stays =
                |disk: &DiskId| view.nodes.get(disk).is_some_and(|one| one.leaving.is_none());
            let is_noticed = |disk| answers(other) || !view.is_up(disk);
            let counts_on =
                |disk: &DiskId| !self.watch.is_leaving(partition, *disk) && is_noticed(*disk);
            let disk = node.and_then(|node| view.disk_of(node)).filter(stays).filter(counts_on);
            let member = disk.and_then(|disk| known.member(disk));
            other.number != machine
                && other.standing() != Standing::Gone
                // Its shutdown or decommission request may still be in flight.
                && !other.says_farewell()
                && !self.watch.is_harmed(other.number, partition)
                && member.is_some_and(|member| member.is_electable())
                && (!is_harmed || answers(other))
        };
        let wanted = if is_harmed && !self.crowd.is_closed() { 2 } else { 1 };
        self.machines.iter().filter(|other| holds(other)).count() >= wanted
    }

    /// Whether every partition that a machine holds, and every corrupt partition, is also held
    /// elsewhere.
    ///
    /// False while partitions are being created, because their placement is not known yet. Also
    /// false below the replication feature level, where a partition's only replica may be placed on
    /// the machine before its loss is detected.
    fn may_go(&self, machine: usize) -> bool {
        let (view, damaged) = (self.watch.newest(), self.watch.damaged());
        let disk = self.watch.member(machine).and_then(|member| view.disk_of(member));
        let counts = |one: &Partition| disk.is_some_and(|disk| one.member(disk).is_some());
        let mut held = view.partitions.values().filter(|one| counts(one));
        view.level >= REPLICATION_LEVEL
            && !self.watch.are_made()
            && held.all(|one| self.is_held_beside(one.id, machine, damaged.contains(&one.id)))
            && damaged.iter().all(|partition| self.is_held_beside(*partition, machine, true))
    }

    /// Whether a process may do a controlled shutdown, which removes its replicas from their ISRs.
    /// It may not if the remaining replica is destroyed or corrupt and this has not been detected
    /// yet.
    pub(super) fn may_end(&self, machine: &Machine) -> bool {
        let view = self.watch.newest();
        let disk = self.watch.member(machine.number).and_then(|member| view.disk_of(member));
        let counts = |one: &Partition| disk.is_some_and(|disk| one.member(disk).is_some());
        let gone: BTreeSet<DiskId> =
            self.destroyed.iter().filter_map(|member| view.disk_of(*member)).collect();
        let damaged = self.watch.damaged();
        let doubtful = |one: &Partition| {
            damaged.contains(&one.id) || one.members().any(|disk| gone.contains(&disk))
        };
        let mut held = view.partitions.values().filter(|one| counts(one) && doubtful(one));
        held.all(|one| self.is_held_beside(one.id, machine.number, damaged.contains(&one.id)))
    }

    /// Cuts a machine's power and corrupts its metadata, if the fault budget allows.
    fn spoil(&mut self, machine: &Machine, draw: u64, down: Duration) -> Option<()> {
        self.destroy(machine)?;
        let what = machine.spoil(draw);
        self.watch.world(&format!("machine {}: corrupted {what:?}", machine.number));
        machine.start_after(down);
        // With nothing to corrupt, this was only a power failure.
        what.map(drop)
    }

    /// Cuts a machine's power and deletes its identity file, if the fault budget allows.
    fn forget(&mut self, machine: &Machine, down: Duration) -> Option<()> {
        self.destroy(machine)?;
        machine.forgets_itself();
        machine.start_after(down);
        Some(())
    }

    /// Cuts a machine's power and rolls its disk back to before the latest boot, if the fault
    /// budget allows and all voters know of that boot. A voter that does not know of it would trust
    /// the stale state.
    fn roll_back(&mut self, machine: &Machine, down: Duration) -> Option<()> {
        let run = machine.can_be_rolled_back()?;
        let voters: BTreeSet<NodeId> = self.watch.voters().into_iter().flatten().collect();
        let knows = |other: &&Machine| {
            let votes = self.watch.member(other.number).is_some_and(|id| voters.contains(&id));
            let known = other.handle().is_some_and(|node| node.view().has_registered(run.0, run.1));
            votes && known && other.standing() == Standing::Up
        };
        let own = self.watch.member(machine.number).is_some_and(|id| voters.contains(&id));
        let others = self.machines.iter().filter(|other| other.number != machine.number);
        (others.filter(knows).count() + usize::from(own) == voters.len()).then_some(())?;
        self.destroy(machine)?;
        machine.roll_back();
        machine.start_after(down);
        Some(())
    }

    /// Replaces a machine's disk by an empty one, if the fault budget allows.
    fn wipe(&mut self, machine: &Machine) -> Option<()> {
        self.destroy(machine)?;
        machine.wipe();
        Some(())
    }

    /// Cuts the power of a machine whose disk is about to be destroyed, if the fault budget allows.
    fn destroy(&mut self, machine: &Machine) -> Option<()> {
        // A sole seed lists only itself, so with an empty disk it would bootstrap a new cluster.
        let names_itself = machine.number == 0 && self.plan.starts_ms.len() == 1;
        let member = self.watch.member(machine.number).filter(|_| !names_itself);
        let mut destroyed = self.destroyed.clone();
        destroyed.extend(member);
        let sets = self.watch.voters();
        let majority_lives = sets.iter().all(|voters| {
            let lost = voters.intersection(&destroyed).count();
            lost * 2 < voters.len()
        });
        // A node that has just bootstrapped a cluster is not yet known as a member.
        let is_known = !sets.is_empty() && member.is_some();
        // New topics may get replicas on destroyed nodes until the metadata marks them down.
        let view = self.watch.newest();
        let seem_up = view.nodes.values().filter(|node| node.down.is_none());
        let unnoticed = seem_up.filter(|node| destroyed.contains(&node.id)).count();
        let is_noticed = unnoticed <= UNNOTICED_MAX;
        let may = majority_lives && is_known && is_noticed && self.may_go(machine.number);
        (may && self.are_found_without(machine.number)).then_some(())?;
        self.destroyed = destroyed;
        machine.stands(Standing::Struck);
        machine.kill(true);
        Some(())
    }

    /// Whether another seed is a cluster member and will stay one. If all seeds are gone or empty,
    /// a node with an empty disk waits until it is given other seeds.
    fn are_found_without(&self, machine: usize) -> bool {
        let mut seeds = self.machines.iter().take(self.plan.starts_ms.len());
        seeds.any(|seed| {
            let member = self.watch.member(seed.number);
            seed.number != machine
                && seed.standing() != Standing::Gone
                && !seed.leaves()
                && member.is_some_and(|member| !self.destroyed.contains(&member))
        })
    }

    /// Runs an ongoing fault until it ends or all faults are healed.
    pub(super) fn until_healed(&mut self, fault: impl Future<Output = ()> + Send + 'static) {
        self.weather.push(tokio::spawn(fault));
    }

    /// Decommissions a node, if enough nodes remain.
    fn leave(&self, machine: &Machine, at_once: bool) -> Option<()> {
        let node = machine.handle()?;
        let disk = node.identity().disk;
        let view = node.view();
        let staying = view.nodes.values().filter(|node| node.leaving.is_none()).count();
        let may = !at_once || self.may_go(machine.number);
        let may = may && self.are_found_without(machine.number);
        (may && staying > NODES_MIN && view.nodes.contains_key(&disk)).then_some(())?;
        machine.is_told_to_leave();
        let how = if at_once { Leaving::AtOnce } else { Leaving::Empty };
        let request = ControlRequest::Decommission { disk, how };
        tokio::spawn(async move { node.control(request).await });
        Some(())
    }
}

fn pause(machine: Machine, span: Duration) {
    machine.stands(Standing::Struck);
    machine.pause(true);
    tokio::spawn(async move {
        tokio::time::sleep(span).await;
        if machine.standing() == Standing::Struck {
            machine.pause(false);
            machine.stands(Standing::Up);
        }
    });
}
