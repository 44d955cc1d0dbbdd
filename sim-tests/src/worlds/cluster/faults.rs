//! Fault injection for clusters, and the fault budget: a fault that the protocol is not meant to
//! survive is skipped and counted.
//!
//! In every voter set whose quorum may still matter, only a minority of voters may have destroyed
//! disks at a time; a voter counts until it is replaced. No disk is destroyed, and no node is
//! decommissioned without draining, if a partition would lose its last electable replica.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Leaving, Partition};
use sprawl_core::ids::{DiskId, NodeId, PartitionId};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_io::handle::NodeHandle;
use tokio::sync::oneshot;

use super::event::Event;
use super::machine::{Machine, MachineState, ip};
use super::world::World;
use crate::env::disk::Corruption;

/// Cluster size below which no node is decommissioned.
const NODES_MIN: usize = 3;
/// Cluster size beyond which no node joins.
const NODES_MAX: usize = 15;
/// Maximum number of destroyed disks whose nodes the metadata has not yet marked down. Less than a
/// topic's replication factor.
const UNNOTICED_MAX: usize = 2;
/// Time for which a grey (intermittently stalling) disk stalls in each period.
const GREY_STALL: Duration = Duration::from_millis(1_400);
const GREY_PERIOD: Duration = Duration::from_secs(2);

impl World {
    pub(super) fn inject(&mut self, what: &Event) {
        self.observer.log_world(&format!("{what:?}"));
        if self.try_inject(what).is_some() {
            self.count_fault(what);
        } else {
            self.outcome.faults_rejected += 1;
            self.observer.log_world("rejected by the fault budget");
            if self.plan.defers_faults && what.awaits_budget() {
                self.deferred_faults.push(what.clone());
            }
        }
        self.replicas.check_disks(&self.machines);
    }

    /// Tries the rejected fault that has waited longest since its last try.
    pub(super) fn inject_deferred(&mut self) {
        if self.deferred_faults.is_empty() {
            return;
        }
        let what = self.deferred_faults.remove(0);
        if self.try_inject(&what).is_none() {
            return self.deferred_faults.push(what);
        }
        self.observer.log_world(&format!("the fault budget now allows {what:?}"));
        self.outcome.faults_rejected -= 1;
        self.count_fault(&what);
        self.replicas.check_disks(&self.machines);
    }

    fn count_fault(&mut self, what: &Event) {
        // A triggered fault is counted when its trigger fires.
        let is_triggered = what.is_triggered();
        *self.outcome.faults.entry(what.class()).or_insert(0) += u64::from(!is_triggered);
        // A fault that waits for an answer records its coverage when it takes effect.
        if !is_triggered && !matches!(what, Event::PowerAnswered { .. }) {
            self.observer.on_fault(what.class());
        }
    }

    fn try_inject(&mut self, what: &Event) -> Option<()> {
        let ms = Duration::from_millis;
        match *what {
            Event::Crash { node, down_ms } => self.pick(node)?.restart(false, ms(down_ms)),
            Event::Stop { node, down_ms } => {
                let machine = self.pick(node)?;
                if !self.may_shut_down(&machine) {
                    return None;
                }
                machine.stop(ms(down_ms));
            }
            Event::PowerFailure { node, down_ms } => self.pick(node)?.restart(true, ms(down_ms)),
            Event::PowerSome { draw, down_ms } => self.power_off_subset(draw, down_ms),
            Event::PowerAll { down_ms } => {
                self.subset(u64::MAX).iter().for_each(|machine| machine.restart(true, ms(down_ms)));
            }
            Event::PowerAnswered { draw, down_ms } => {
                self.power_off_after_early_ack(what.class(), draw, down_ms);
            }
            Event::PowerAt { node, point, passes, down_ms } => {
                let fired = self.pick(node)?.sync_trigger.arm(point, passes);
                self.power_off_on_trigger(what, fired, ms(down_ms));
            }
            Event::PowerIn { phase, passes, down_ms } => {
                let fired = self.observer.arm_phase(phase, passes);
                self.power_off_on_trigger(what, fired, ms(down_ms));
            }
            Event::CrashInStore { .. } => self.crash_in_store(what)?,
            Event::PowerAgain { times, each_ms } => self.power_cycle_all(times, ms(each_ms)),
            Event::PowerMeanwhile { draw, node, for_ms } => {
                self.power_off_during_pause(draw, &self.pick(node)?, ms(for_ms));
            }
            Event::AllAtOnce { draw, for_ms } => self.all_at_once(draw, ms(for_ms))?,
            Event::Pause { node, for_ms } => self.pick(node)?.pause_for(ms(for_ms)),
            Event::Wipe { node, down_ms } => {
                self.wipe_and_restart(&self.pick(node)?, ms(down_ms))?
            }
            Event::Spoil { node, draw, down_ms } => {
                self.corrupt_metadata(&self.pick(node)?, draw, ms(down_ms))?
            }
            Event::RollBack { node, down_ms } => self.roll_back(&self.pick(node)?, ms(down_ms))?,
            Event::WipeFirst { for_ms } => self.wipe_first(ms(for_ms))?,
            Event::Flip { node, .. }
            | Event::LostWrite { node, .. }
            | Event::Misdirect { node, .. }
            | Event::BadSector { node, .. } => {
                let machine = self.pick(node)?;
                let (how, pick) = what.corruption()?;
                self.corrupt_replica(&machine, how, pick)?
            }
            Event::FileGone { node, down_ms } => {
                self.delete_identity(&self.pick(node)?, ms(down_ms))?
            }
            Event::SyncError { node } => self.pick(node)?.disk().lock().fail_next_sync = true,
            Event::NoSpace { node, for_ms } => self.no_space(&self.pick(node)?, ms(for_ms)),
            Event::Memory { draw, level, for_ms } => self.press(draw, level, ms(for_ms))?,
            Event::Grey { node, times } => self.stall_disk(self.pick(node)?, times),
            Event::ClockJump { node, by_ms } => self.jump_clock(&self.pick(node)?, by_ms)?,
            Event::CutLeader { .. }
            | Event::Halves { .. }
            | Event::Isolate { .. }
            | Event::OneWay { .. }
            | Event::Ragged { .. }
            | Event::Ring { .. }
            | Event::Swizzle { .. }
            | Event::Flap { .. }
            | Event::Lossy { .. }
            | Event::Narrow { .. } => self.inject_link_fault(what)?,
            Event::Join => {
                if self.machines.len() >= NODES_MAX {
                    return None;
                }
                self.add_machine().start();
            }
            Event::Leave { node, at_once } => self.decommission(&self.pick(node)?, at_once)?,
            Event::Readdress { .. } | Event::ReaddressAll { .. } => self.readdress(what)?,
        }
        Some(())
    }

    /// Cuts the power of the machines that `draw` selects. They return at different times.
    fn power_off_subset(&self, draw: u64, down_ms: u64) {
        for machine in self.subset(draw) {
            machine.restart(true, Duration::from_millis(down_ms + 97 * machine.number as u64));
        }
    }

    fn wipe_and_restart(&mut self, machine: &Machine, down: Duration) -> Option<()> {
        self.wipe(machine)?;
        machine.start_after(down);
        Some(())
    }

    /// Cuts the power of the machine on which a trigger fires, if it fires before healing.
    fn power_off_on_trigger(
        &mut self,
        what: &Event,
        fired: oneshot::Receiver<usize>,
        down: Duration,
    ) {
        let endpoints = self.endpoints.clone();
        let what = what.clone();
        self.until_healed(async move {
            // A trigger that was replaced never fires.
            let Ok(number) = fired.await else { return };
            if let Some(machine) = endpoints.up().into_iter().find(|one| one.number == number) {
                machine.observer.on_trigger_fired(number, &what);
                machine.restart(true, down);
            }
        });
    }

    /// Cuts the power of some machines right after an early acknowledgement, when the message may
    /// not be synced yet.
    fn power_off_after_early_ack(&mut self, class: &'static str, draw: u64, down_ms: u64) {
        let some = self.subset(draw);
        let answered = self.messages.next_early_ack();
        let endpoints = self.endpoints.clone();
        let observer = self.observer.clone();
        self.until_healed(async move {
            answered.await;
            observer.on_fault(class);
            let mut up = endpoints.up();
            up.retain(|one| some.iter().any(|other| other.number == one.number));
            for machine in up {
                machine.restart(true, Duration::from_millis(down_ms + 97 * machine.number as u64));
            }
        });
    }

    /// Repeatedly cuts the power of all running machines, with some uptime in between.
    fn power_cycle_all(&mut self, times: u64, each: Duration) {
        let endpoints = self.endpoints.clone();
        self.until_healed(async move {
            for _ in 0..times {
                for machine in endpoints.up() {
                    machine.restart(true, each / 2);
                }
                tokio::time::sleep(each * 2).await;
            }
        });
    }

    /// Cuts the power of one machine while others are paused. They resume with stale state.
    fn power_off_during_pause(&mut self, draw: u64, victim: &Machine, duration: Duration) {
        let mut others = self.subset(draw);
        others.retain(|other| other.number != victim.number);
        others.into_iter().for_each(|other| other.pause_for(duration));
        victim.restart(true, duration / 2);
    }

    /// Kills one node, isolates a second, and decommissions a third.
    fn all_at_once(&mut self, draw: u64, duration: Duration) -> Option<()> {
        self.pick(draw)?.restart(false, duration / 2);
        let alone = ip(self.pick(draw >> 8)?.number);
        self.isolate(&[alone], duration, true, true);
        self.decommission(&self.pick(draw >> 16)?, false)
    }

    /// Replaces the first node's disk by an empty one, and isolates the node for a while.
    fn wipe_first(&mut self, duration: Duration) -> Option<()> {
        let machine = self.machines.first().cloned()?;
        if machine.state() != MachineState::Up {
            return None;
        }
        self.wipe(&machine)?;
        self.isolate(&[ip(0)], duration, true, true);
        machine.start_after(Duration::from_millis(50));
        Some(())
    }

    fn no_space(&mut self, machine: &Machine, duration: Duration) {
        let disk = machine.disk();
        disk.lock().full = true;
        self.until_healed(async move {
            tokio::time::sleep(duration).await;
            disk.lock().full = false;
        });
    }

    fn stall_disk(&mut self, machine: Machine, times: u64) {
        self.until_healed(async move {
            for _ in 0..times {
                let until = tokio::time::Instant::now() + GREY_STALL;
                machine.disk().lock().stalled_until = Some(until);
                tokio::time::sleep(GREY_PERIOD).await;
            }
        });
    }

    pub(super) fn pick(&self, draw: u64) -> Option<Machine> {
        let up = self.endpoints.up();
        let at = (draw as usize).checked_rem(up.len())?;
        up.get(at).cloned()
    }

    /// Returns the running machines whose bit is set in the mask.
    pub(super) fn subset(&self, draw: u64) -> Vec<Machine> {
        let mut up = self.endpoints.up();
        up.retain(|machine| draw >> (machine.number % 32) & 1 == 1);
        up
    }

    /// Makes a machine's wall clock jump, unless more than a third of the machines would then be
    /// far off true time. A majority of the voters' clocks must be correct when all nodes start;
    /// with fewer than three voters, that means each voter's clock (rule T4).
    fn jump_clock(&self, machine: &Machine, by_ms: i64) -> Option<()> {
        // A cluster of any size has one voter until its learners are promoted.
        let sets = self.observer.voters();
        let is_one_of_few = |id: NodeId| sets.iter().any(|set| set.len() < 3 && set.contains(&id));
        let may_decide_time =
            sets.is_empty() || self.observer.raft_id(machine.number).is_some_and(is_one_of_few);
        if may_decide_time && machine.is_far_off(by_ms) {
            return None;
        }
        let others = self.machines.iter().filter(|other| other.state() != MachineState::Gone);
        let mut others: Vec<&Machine> = others.collect();
        let wrong_max = others.len() / 3;
        others.retain(|other| other.number != machine.number && other.is_far_off(0));
        (!machine.is_far_off(by_ms) || others.len() < wrong_max).then(|| machine.jump_clock(by_ms))
    }

    /// Corrupts a partition's data on a machine, provided that another electable replica holds the
    /// data and will stay in the ISR.
    ///
    /// At most one replica per partition is corrupted, and only if the minimum ISR is at least two.
    /// In a topic that acknowledges early, a power failure can remove all other replicas from the
    /// ISR, so such topics are corrupted only after healing.
    fn corrupt_replica(&self, machine: &Machine, how: Corruption, pick: u64) -> Option<()> {
        let view = self.observer.newest_view();
        let corrupt = self.observer.corrupt_partitions();
        let allowed = |partition| {
            let is_first = !corrupt.contains(&partition);
            let known = view.partitions.get(&partition);
            let keeps_two = known.is_none_or(|known| known.min_in_sync > 1);
            let is_early = known.is_none_or(|known| self.messages.acks_early(&known.topic));
            keeps_two
                && (!is_early || self.endpoints.is_closed())
                && (is_first || self.observer.is_corrupt(machine.number, partition))
                && self.is_held_elsewhere(partition, machine.number, true)
        };
        // Prefer partitions that the machine leads, because their data is read sooner.
        let disk = machine.disk();
        let own =
            self.observer.raft_id(machine.number).and_then(|member| view.nodes.disk_of(member));
        let leads =
            |partition| view.partitions.get(&partition).is_some_and(|one| own == one.led_by());
        let partition = disk.corrupt(how, pick, |one| allowed(one) && leads(one));
        let partition = partition.or_else(|| disk.corrupt(how, pick, allowed))?;
        self.observer.mark_corrupt(machine.number, partition);
        Some(())
    }

    /// Repeats the plan's corruptions just before the final read-back. No node restarts after this,
    /// so reads have to detect them.
    pub(super) fn repeat_corruptions(&self) {
        let up = self.endpoints.up();
        let corruptions = self.plan.faults.iter().filter_map(|fault| fault.what.corruption());
        for ((how, pick), machine) in corruptions.zip(up.iter().cycle()) {
            let _ = self.corrupt_replica(machine, how, pick);
        }
    }

    /// Whether another machine holds an intact copy of all committed entries of a partition and
    /// will stay in its ISR. A machine does not count if a pending change or an undetected crash
    /// may be about to remove it.
    ///
    /// If a replica of the partition is corrupt, or is about to be, the other machine must be
    /// running and registered, and before healing two such machines are required. This is because
    /// the corrupt replica may be the leader, which removes unresponsive followers from the ISR
    /// even if they are intact (P7).
    fn is_held_elsewhere(&self, partition: PartitionId, machine: usize, is_corrupt: bool) -> bool {
        let view = self.observer.newest_view();
        let Some(known) = view.partitions.get(&partition) else { return true };
        let is_responsive = |other: &Machine| {
            let is_known = |node: NodeHandle| {
                let run = node.identity();
                view.nodes.has_registered(run.disk, run.boot)
            };
            other.state() == MachineState::Up && other.handle().is_some_and(is_known)
        };
        // The controller removes a member that is down as soon as enough others are up.
        let members_up = known.members().filter(|disk| view.nodes.is_up(*disk)).count();
        let keeps_members_down = members_up < known.min_in_sync as usize;
        let holds = |other: &Machine| {
            let node =
                self.observer.raft_id(other.number).filter(|id| !self.destroyed.contains(id));
            let stays =
                |disk: &DiskId| view.nodes.get(disk).is_some_and(|one| one.leaving.is_none());
            let is_kept = |disk| {
                if view.nodes.is_up(disk) { is_responsive(other) } else { keeps_members_down }
            };
            let stays_in_isr =
                |disk: &DiskId| !self.observer.is_leaving_isr(partition, *disk) && is_kept(*disk);
            let disk =
                node.and_then(|node| view.nodes.disk_of(node)).filter(stays).filter(stays_in_isr);
            let member = disk.and_then(|disk| known.member(disk));
            other.number != machine
                && other.state() != MachineState::Gone
                // Its shutdown or decommission request may still be in flight.
                && !other.is_stopping()
                && !self.observer.is_corrupt(other.number, partition)
                && member.is_some_and(|member| member.is_electable())
                && (!is_corrupt || is_responsive(other))
        };
        let wanted = if is_corrupt && !self.endpoints.is_closed() { 2 } else { 1 };
        self.machines.iter().filter(|other| holds(other)).count() >= wanted
    }

    /// Whether the fault budget allows losing a machine's disk: every partition that it holds, and
    /// every corrupt partition, must also be held elsewhere.
    ///
    /// False while partitions are being created, because their placement is not known yet. Also
    /// false until the cluster serves data, because the requests that wait for that create some.
    fn may_lose(&self, machine: usize) -> bool {
        let view = self.observer.newest_view();
        let corrupt = self.observer.corrupt_partitions();
        let disk = self.observer.raft_id(machine).and_then(|member| view.nodes.disk_of(member));
        let in_isr = |one: &Partition| disk.is_some_and(|disk| one.member(disk).is_some());
        let mut held = view.partitions.values().filter(|one| in_isr(one));
        view.level >= OLDEST_LEVEL
            && !self.observer.is_creating_partitions()
            && held.all(|one| self.is_held_elsewhere(one.id, machine, corrupt.contains(&one.id)))
            && corrupt.iter().all(|partition| self.is_held_elsewhere(*partition, machine, true))
    }

    /// Whether the fault budget allows a controlled shutdown, which removes the node's replicas
    /// from their ISRs. False if that would leave a partition with only a replica whose destruction
    /// or corruption is still undetected.
    pub(super) fn may_shut_down(&self, machine: &Machine) -> bool {
        let view = self.observer.newest_view();
        let disk =
            self.observer.raft_id(machine.number).and_then(|member| view.nodes.disk_of(member));
        let in_isr = |one: &Partition| disk.is_some_and(|disk| one.member(disk).is_some());
        let gone: BTreeSet<DiskId> =
            self.destroyed.iter().filter_map(|member| view.nodes.disk_of(*member)).collect();
        let corrupt = self.observer.corrupt_partitions();
        let at_risk = |one: &Partition| {
            corrupt.contains(&one.id) || one.members().any(|disk| gone.contains(&disk))
        };
        let mut held = view.partitions.values().filter(|one| in_isr(one) && at_risk(one));
        held.all(|one| self.is_held_elsewhere(one.id, machine.number, corrupt.contains(&one.id)))
    }

    /// Cuts a machine's power and corrupts its metadata, if the fault budget allows.
    fn corrupt_metadata(&mut self, machine: &Machine, draw: u64, down: Duration) -> Option<()> {
        let destroyed_before = self.destroyed.clone();
        self.destroy(machine)?;
        let what = machine.corrupt_metadata(draw);
        self.observer.log_world(&format!("machine {}: corrupted {what:?}", machine.number));
        machine.start_after(down);
        if what.is_none() {
            // With nothing to corrupt, this was only a power failure, and the node stays a member.
            self.destroyed = destroyed_before;
        }
        what.map(drop)
    }

    /// Cuts a machine's power and deletes its identity file, if the fault budget allows.
    fn delete_identity(&mut self, machine: &Machine, down: Duration) -> Option<()> {
        self.destroy(machine)?;
        machine.delete_identity();
        machine.start_after(down);
        Some(())
    }

    /// Cuts a machine's power and rolls its disk back to before the latest boot, if the fault
    /// budget allows and all voters know of that boot. A voter that does not know of it would trust
    /// the stale state.
    fn roll_back(&mut self, machine: &Machine, down: Duration) -> Option<()> {
        let run = machine.rollback_candidate()?;
        let voters: BTreeSet<NodeId> = self.observer.voters().into_iter().flatten().collect();
        let knows = |other: &&Machine| {
            let votes = self.observer.raft_id(other.number).is_some_and(|id| voters.contains(&id));
            let known =
                other.handle().is_some_and(|node| node.view().nodes.has_registered(run.0, run.1));
            votes && known && other.state() == MachineState::Up
        };
        let own = self.observer.raft_id(machine.number).is_some_and(|id| voters.contains(&id));
        let others = self.machines.iter().filter(|other| other.number != machine.number);
        if others.filter(knows).count() + usize::from(own) != voters.len() {
            return None;
        }
        self.destroy(machine)?;
        machine.roll_back();
        (0..down.as_millis() % 3).for_each(|_| machine.fail_a_start());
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
        let member = if names_itself { None } else { self.observer.raft_id(machine.number) };
        let mut destroyed = self.destroyed.clone();
        destroyed.extend(member);
        let sets = self.observer.voters();
        let majority_lives = sets.iter().all(|voters| {
            let lost = voters.intersection(&destroyed).count();
            lost * 2 < voters.len()
        });
        // A node that has just bootstrapped a cluster is not yet known as a member.
        let is_known = !sets.is_empty() && member.is_some();
        // New topics may get replicas on destroyed nodes until the metadata marks them down.
        let view = self.observer.newest_view();
        let seem_up = view.nodes.values().filter(|node| node.down.is_none());
        let unnoticed = seem_up.filter(|node| destroyed.contains(&node.id)).count();
        let is_noticed = unnoticed <= UNNOTICED_MAX;
        let allowed = majority_lives && is_known && is_noticed && self.may_lose(machine.number);
        if !allowed || !self.has_other_seed(machine.number) {
            return None;
        }
        self.destroyed = destroyed;
        machine.set_state(MachineState::Faulted);
        machine.kill(true);
        Some(())
    }

    /// Whether a seed node other than `machine` is a cluster member and will stay one. If all seed
    /// nodes are gone or empty, a node with an empty disk waits until it is given other seeds.
    fn has_other_seed(&self, machine: usize) -> bool {
        let mut seeds = self.machines.iter().take(self.plan.starts_ms.len());
        seeds.any(|seed| {
            let member = self.observer.raft_id(seed.number);
            seed.number != machine
                && seed.state() != MachineState::Gone
                && !seed.is_decommissioning()
                && member.is_some_and(|member| !self.destroyed.contains(&member))
        })
    }

    /// Runs an ongoing fault until it ends or all faults are healed.
    pub(super) fn until_healed(&mut self, fault: impl Future<Output = ()> + Send + 'static) {
        self.active_faults.push(tokio::spawn(fault));
    }

    /// Decommissions a node, if enough nodes remain.
    fn decommission(&self, machine: &Machine, at_once: bool) -> Option<()> {
        let node = machine.handle()?;
        let disk = node.identity().disk;
        let view = node.view();
        let staying = view.nodes.values().filter(|node| node.leaving.is_none()).count();
        let allowed = !at_once || self.may_lose(machine.number);
        let allowed = allowed && self.has_other_seed(machine.number);
        if !allowed || staying <= NODES_MIN || !view.nodes.contains_key(&disk) {
            return None;
        }
        machine.mark_decommissioning();
        let how = if at_once { Leaving::AtOnce } else { Leaving::Empty };
        let request = ControlRequest::Decommission { disk, how };
        tokio::spawn(async move { node.control(request).await });
        Some(())
    }
}
