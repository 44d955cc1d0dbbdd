//! The faults of a run, and their end. No fault destroys the last copy of a committed entry.

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::event::ShardInput;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Change, IsrMember, Partition, PartitionChange};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{DiskId, EntryIndex, PartitionId};

use super::node::{Ending, Node, NodeInput};
use super::plan::FaultKind;
use super::{Address, Event, World};
use crate::env::disk::{Corruption, DiskImage};
use crate::worlds::cluster::aimed::{AimedAction, Strike};

/// The id of the disk that replaces a wiped one. A run has at most one.
pub(super) const NEW_DISK: DiskId = DiskId(0x100);
const CORRUPTIONS: [Corruption; 4] =
    [Corruption::Bit, Corruption::Sector, Corruption::Lost, Corruption::Misdirected];

/// The end of a fault.
pub(super) enum Recovery {
    Start(usize),
    Resume(Address),
    Reconnect(Vec<(usize, usize)>),
}

/// An entry of which some copies were corrupted.
pub(super) struct Damage {
    pub(super) partition: PartitionId,
    pub(super) index: EntryIndex,
    original: Bytes,
}

impl Damage {
    pub(super) fn is_intact_on(&self, node: &Node) -> bool {
        node.disk.readable_entry((self.partition, self.index)).as_ref() == Some(&self.original)
    }

    /// Whether the entry is not before the start of a node's log.
    pub(super) fn is_retained_on(&self, node: &Node) -> bool {
        node.disk.retains(self.partition, self.index)
    }
}

impl World {
    pub(super) fn inject(&mut self, fault: &FaultKind) {
        self.observer.log_world(&format!("fault: {fault:?}"));
        if self.try_inject(fault).is_some() {
            *self.outcome.faults.entry(fault.class()).or_default() += 1;
        } else {
            let event = "the fault is withheld: it has no target, or the fault budget forbids it";
            self.observer.log_world(event);
            self.outcome.faults_rejected += 1;
        }
    }

    pub(super) fn strike(&mut self, strike: &Strike) {
        if self.is_healed {
            return;
        }
        self.observer.log_world(&strike.describe());
        let machine = strike.machine;
        let duration = Duration::from_millis(strike.fault.for_ms);
        let struck = match strike.fault.action {
            AimedAction::Crash => self.restart(machine, Ending::Crash, duration),
            AimedAction::PowerFailure => self.restart(machine, Ending::PowerFailure, duration),
            AimedAction::Pause => self.pause(machine, duration),
            AimedAction::Isolate => {
                self.isolate(machine, duration);
                Some(())
            }
            AimedAction::Lead => strike.partition.and_then(|id| self.move_leader(id, machine)),
        };
        *self.outcome.faults.entry("aimed").or_default() += u64::from(struck.is_some());
    }

    pub(super) fn recover(&mut self, recovery: Recovery) {
        match recovery {
            Recovery::Start(machine) => self.start(machine),
            Recovery::Reconnect(links) => self.set_cut(&links, false),
            Recovery::Resume(address) => {
                let node = &mut self.nodes[address.machine];
                if node.address() == address
                    && let Some(held) = node.process.as_mut().and_then(|it| it.held.take())
                {
                    self.observer.log_pause(address.machine, false);
                    held.into_iter().for_each(|input| self.deliver(address, input));
                }
            }
        }
    }

    /// Ends every fault now. Disk operations that a stall has delayed keep their delay.
    pub(super) fn heal(&mut self) {
        self.observer.log_world("all faults are healed");
        self.is_healed = true;
        self.outcome.stored_before_healing = self.clients.history.stored.len() as u64;
        for node in &mut self.nodes {
            node.stalled_until = Duration::ZERO;
            node.stale_until = Duration::ZERO;
        }
        let pending = self.events.extract_if(.., |_, event| matches!(**event, Event::Recover(_)));
        for (_, recovery) in Vec::from_iter(pending) {
            self.handle(*recovery);
        }
    }

    /// Reports each corrupt entry to the shard that stores it, as its scrubber would.
    pub(super) fn scrub(&mut self) {
        for machine in 0..self.nodes.len() {
            let node = &mut self.nodes[machine];
            if !node.is_responsive() {
                continue;
            }
            let corrupt = Vec::from_iter(self.damage.iter().filter(|it| !it.is_intact_on(node)));
            if corrupt.is_empty() {
                continue;
            }
            let Some(process) = node.process.as_mut() else {
                continue;
            };
            for &Damage { partition, index, .. } in corrupt {
                let stored = process.shard.partitions().stored_entries(partition, index);
                if stored.is_some_and(|entries| entries.contains(&index)) {
                    let reason = "the scrubber cannot read it".to_owned();
                    process.shard.partitions_mut().report_damage(ReadFailure {
                        partition,
                        index,
                        reason,
                    });
                }
            }
            self.post(machine, Duration::ZERO, NodeInput::Shard(ShardInput::Woke));
        }
    }

    /// Checks LastCopyIsKept.
    pub(super) fn check_last_copies(&self) {
        for damage @ Damage { partition, index, .. } in &self.damage {
            if !self.nodes.iter().any(|node| damage.is_intact_on(node))
                && self.holders(*partition).iter().all(|node| damage.is_retained_on(node))
            {
                let detail = format!("no disk has entry {index} of partition {partition} any more");
                self.findings.violated("LastCopyIsKept", detail);
            }
        }
    }

    /// Returns the nodes that are assigned a replica of a partition.
    pub(super) fn holders(&self, partition: PartitionId) -> Vec<&Node> {
        let view = self.metadata.view();
        let replicas = &view.partitions[&partition].replicas;
        self.nodes.iter().filter(|node| replicas.contains(&node.id)).collect()
    }

    /// Returns `None` if the fault finds no target, or might destroy committed entries.
    fn try_inject(&mut self, fault: &FaultKind) -> Option<()> {
        let count = self.nodes.len();
        let ms = Duration::from_millis;
        match *fault {
            FaultKind::Crash { nodes, power, down_ms } => {
                let ending = if power { Ending::PowerFailure } else { Ending::Crash };
                let mut struck = None;
                for machine in (0..count).filter(|machine| nodes >> machine & 1 == 1) {
                    let down = ms(self.rng.range(down_ms / 2, down_ms));
                    struck = self.restart(machine, ending, down).or(struck);
                }
                struck?;
            }
            FaultKind::Stop { node, down_ms } => self.shut_down(node % count, ms(down_ms))?,
            FaultKind::Pause { node, for_ms } => self.pause(node % count, ms(for_ms))?,
            FaultKind::Isolate { node, for_ms } => self.isolate(node % count, ms(for_ms)),
            FaultKind::Strand { topic, writes, for_ms } => {
                let machine = self.address_of(self.partition_of(topic).led_by()?)?.machine;
                self.isolate(machine, ms(for_ms));
                for _ in 0..writes {
                    let append = self.next_append(self.plan.topic(topic));
                    self.send_request_to(machine, append);
                }
            }
            FaultKind::Cut { from, to, for_ms } => {
                self.cut(vec![(from % count, to % count)], ms(for_ms));
            }
            FaultKind::Stall { node, for_ms } => {
                self.nodes[node % count].stalled_until = self.now + ms(for_ms);
            }
            FaultKind::StaleViews { nodes, changes, for_ms } => {
                for node in self.nodes.iter_mut().filter(|node| nodes >> node.machine & 1 == 1) {
                    node.stale_changes = changes;
                    node.stale_until = self.now + ms(for_ms);
                }
            }
            FaultKind::Damage { topic, entries } => {
                // This finds the newest committed entries.
                self.inspect_replicas();
                let partition = self.partition_of(topic);
                let damaged = (0..entries).filter_map(|_| self.damage_entry(&partition)).count();
                if damaged == 0 {
                    return None;
                }
            }
            FaultKind::Scrub => self.scrub(),
            FaultKind::Wipe { node, down_ms } => self.wipe(node % count, ms(down_ms))?,
            FaultKind::Lead { topic, node } if self.plan.tasks.is_some() => {
                self.move_task(topic, node % count)?;
            }
            FaultKind::Lead { topic, node } => {
                self.move_leader(self.partition_of(topic).id, node % count)?;
            }
            FaultKind::Replicate { topic, factor } => {
                let name = self.plan.topic(topic);
                let replication = Some(factor);
                let patch = ConfigPatch { replication, ..ConfigPatch::default() };
                let request = ControlRequest::ConfigureTopic { name, patch, reset: false };
                self.administer(self.working_leader()?, request);
            }
            FaultKind::Purge { topic } => self.purge(self.plan.topic(topic)),
        }
        Some(())
    }

    fn partition_of(&self, topic: usize) -> Partition {
        let view = self.metadata.view();
        let partition = view.partition_number(&self.plan.topic(topic), 0);
        Partition::clone(partition.expect("no topic is deleted"))
    }

    fn shut_down(&mut self, machine: usize, down: Duration) -> Option<()> {
        self.nodes[machine].process.as_ref().filter(|process| process.shutdown.is_none())?;
        let request = self.administer(machine, ControlRequest::Shutdown);
        self.process(machine).shutdown = Some((request, down));
        Some(())
    }

    fn pause(&mut self, machine: usize, duration: Duration) -> Option<()> {
        if !self.nodes[machine].is_responsive() {
            return None;
        }
        self.process(machine).held = Some(Vec::new());
        self.observer.log_pause(machine, true);
        self.schedule(duration, Event::Recover(Recovery::Resume(self.nodes[machine].address())));
        Some(())
    }

    fn isolate(&mut self, machine: usize, duration: Duration) {
        let links = (0..self.nodes.len()).flat_map(|other| [(machine, other), (other, machine)]);
        self.cut(links.collect(), duration);
    }

    fn cut(&mut self, links: Vec<(usize, usize)>, duration: Duration) {
        self.set_cut(&links, true);
        self.schedule(duration, Event::Recover(Recovery::Reconnect(links)));
    }

    /// Elects an ISR member whatever its log end, as the controller does if no other one responds.
    pub(super) fn move_leader(&mut self, id: PartitionId, machine: usize) -> Option<()> {
        let view = self.metadata.view();
        let partition = view.partitions.get(&id)?;
        let disk = self.nodes[machine].id;
        partition.member(disk).filter(IsrMember::is_electable)?;
        let change = PartitionChange {
            partition: id,
            epoch: partition.epoch,
            version: partition.version,
            leader: Some(disk),
            filled: Vec::new(),
            removed: Vec::new(),
            lost: Vec::new(),
            placed: Vec::new(),
            dropped: Vec::new(),
        };
        self.propose(
            self.working_leader()?,
            Change::ChangePartitions { changes: vec![change] },
            None,
        );
        Some(())
    }

    /// Replaces a disk, if two other members of each of its ISRs have everything.
    fn wipe(&mut self, machine: usize, down: Duration) -> Option<()> {
        let view = self.metadata.view();
        let is_safe = view.partitions.values().all(|partition| {
            let complete = partition.in_sync.iter().filter(|member| member.is_electable());
            partition.min_in_sync > 1 && complete.count() > 2
        });
        let is_first = self.nodes.iter().all(|node| node.id != NEW_DISK);
        if !is_safe || !is_first || !self.damage.is_empty() {
            return None;
        }
        self.restart(machine, Ending::PowerFailure, down)?;
        let node = &mut self.nodes[machine];
        node.disk.restore(DiskImage::default());
        self.observer.claims(|claims| claims.on_disk_replaced(node.machine, false));
        node.id = NEW_DISK;
        node.applied = 0;
        Some(())
    }

    /// Corrupts a committed entry on all replicas but one complete ISR member.
    fn damage_entry(&mut self, partition: &Partition) -> Option<()> {
        // The decision to drop a surplus replica may already be on its way.
        let wanted = self.metadata.view().replicas_wanted(&partition.config);
        if partition.replicas.len() > wanted {
            return None;
        }
        let committed = self.replicas.committed(partition.id).0;
        // A short span puts damage next to each other, or above the checkpoint.
        let span = self.rng.pick(&[3, 8, 40, committed]).min(committed);
        let index = EntryIndex(committed - self.rng.range(0, span.checked_sub(1)?));
        let key = (partition.id, index);
        let keeper = self.rng.pick(&partition.in_sync);
        let is_new = self.damage.iter().all(|known| (known.partition, known.index) != key);
        if !is_new || !keeper.holds_committed() {
            return None;
        }
        let keeper = self.nodes.iter().find(|node| node.id == keeper.disk)?;
        let original = keeper.disk.readable_entry(key)?;
        let damage = Damage { partition: partition.id, index, original };
        self.observer
            .log_world(&format!("entry {index} stays intact only on machine {}", keeper.machine));
        for node in self.nodes.iter().filter(|node| node.id != keeper.id) {
            let kind = self.rng.pick(&CORRUPTIONS);
            let bit = self.rng.range(0, u64::MAX);
            if damage.is_intact_on(node) && node.disk.corrupt_at(key, kind, bit) {
                self.observer.mark_corrupt(node.machine, partition.id);
            }
        }
        self.damage.push(damage);
        Some(())
    }
}
