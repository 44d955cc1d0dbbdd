//! Measures the costs of a day, and gives each its budget. No budget depends on the age of the run.
//! `docs/simulation/ageing.md` lists them.

use std::fmt::Debug;

use sprawl_core::broker::log::Segment;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::level::OLDEST_LEVEL;

use super::meter::{Meter, PartitionUsage};
use super::topics::MESSAGE_BYTES;
use super::{AgeingWorld, MACHINE};
use crate::invariants::costs::{Cost, Sample};
use crate::worlds::cluster::partitions::metadata::CLUSTER;

const KIB: u64 = 1 << 10;

impl AgeingWorld {
    pub(super) fn check_budgets(&mut self, day: u64) {
        let view = self.world.metadata.view();
        let meter = self.world.meter.replace(Meter::default()).unwrap_or_default();
        let mut on_disk = self.world.nodes[MACHINE].disk.log_bytes_by_partition();
        let mut stray_objects = self.world.archive.sizes("").len() as u64;
        for partition in view.partitions.values() {
            let objects = self.world.archive.sizes(&Segment::prefix(CLUSTER, partition.id));
            stray_objects -= objects.len() as u64;
            let local_bytes = on_disk.remove(&partition.id).unwrap_or(0) as u64;
            self.check_partition(day, partition, meter.of(partition.id), local_bytes, &objects);
        }
        let stray_bytes = on_disk.values().sum::<usize>() as u64;
        self.check(day, "deleted topics", Cost::Storage, stray_bytes, 0);
        self.check(day, "deleted topics", Cost::Objects, stray_objects, 0);
        self.check_node(day);
    }

    fn check_partition(
        &mut self,
        day: u64,
        partition: &Partition,
        work: PartitionUsage,
        local_bytes: u64,
        objects: &[u64],
    ) {
        // The tables of the internal topics fit in the fixed parts of the budgets.
        let live = self.topics.get(&partition.topic).map_or(0..0, |it| it.live(self.world.now));
        let live_bytes = (live.end - live.start) * MESSAGE_BYTES;
        let stored_bytes = local_bytes + objects.iter().sum::<u64>();
        let mut writes = 8 * KIB + 4 * work.message_bytes + 24 * work.largest_checkpoint;
        if partition.config.compaction {
            // A small table is compacted soon after each change (rule K5).
            writes += work.messages * (live_bytes + work.largest_checkpoint);
        }
        let subject = format!("{}/{}", partition.topic, partition.number);
        for (cost, value, budget) in [
            (Cost::Checkpoint, work.largest_checkpoint, 20 * KIB),
            (Cost::Writes, work.written_bytes, writes),
            // A lone message has its own control records. A merged segment stays until all of it
            // has expired, and its inputs stay for an hour.
            (Cost::Storage, stored_bytes, 24 * KIB + 8 * live_bytes),
            (Cost::Objects, objects.len() as u64, 48 + 2 * work.messages),
            (Cost::Requests, work.store_operations, 16 + 4 * work.messages),
        ] {
            self.check(day, &subject, cost, value, budget);
        }
    }

    fn check_node(&mut self, day: u64) {
        let view = self.world.metadata.view();
        let partitions = view.partitions.len() as u64;
        let visitors = self.visitors.len() as u64;
        let process = self.world.process(MACHINE);
        let machines = [
            ("shard", printed_bytes(&process.shard), 36 * KIB * partitions + KIB * visitors),
            ("control", printed_bytes(&process.control), KIB * partitions + 128 * visitors),
            ("task host", printed_bytes(&process.tasks.host), 48 * KIB + KIB * visitors),
        ];
        for (subject, value, budget) in machines {
            self.check(day, subject, Cost::State, value, budget);
        }
        // Compression would hide a leak, so this measures the uncompressed form of level 10.
        let mut positional = View::clone(&view);
        positional.level = OLDEST_LEVEL;
        let snapshot_bytes = positional.snapshot().len() as u64;
        self.check(day, "metadata", Cost::Metadata, snapshot_bytes, 128 * (partitions + visitors));
    }

    fn check(&mut self, day: u64, subject: &str, cost: Cost, value: u64, budget: u64) {
        let sample = Sample { day, cost, subject: subject.to_owned(), value, budget };
        if value > 0 {
            self.world.observer.log_world(&sample.to_string());
        }
        self.costs.on_sample(sample, &self.world.findings);
    }
}

/// Returns the length of a state machine's `Debug` output. Unlike an estimate by the machine
/// itself, that includes the collections that are not expected to grow.
fn printed_bytes(machine: &impl Debug) -> u64 {
    format!("{machine:?}").len() as u64
}
