//! The values that a plan may have. With others, a run would panic, never end, ignore the value,
//! or miss a time limit of its final checks and blame the nodes.

use std::ops::RangeInclusive;

use anyhow::anyhow;

use super::plan::{ArchivePlan, FaultKind, PartitionsPlan, REPLICAS_MAX, REPLICAS_MIN, all_of};

const TOPICS_MAX: u64 = 100;
/// The latest time and the longest duration: an hour.
const TIME_MS_MAX: u64 = 3_600_000;
/// The longest latencies. They last through the final checks.
const LINK_US_MAX: u64 = 100_000;
const DISK_US_MAX: u64 = 250_000;
const ARCHIVE_US_MAX: u64 = 1_000_000;
/// The longest stall. Healing does not end it for the operations that have begun.
const STALL_MS_MAX: u64 = 10_000;
const DAMAGED_ENTRIES_MAX: u64 = 1_000;
const STRANDED_WRITES_MAX: u64 = 1_000;
const SIZE_MAX: u64 = 1 << 30;

impl PartitionsPlan {
    /// Checks every number but `nodes`, which must be valid.
    pub(super) fn check_ranges(&self) -> anyhow::Result<()> {
        check("the number of topics", self.topics.len() as u64, 0..=TOPICS_MAX)?;
        check("pause_ms", self.pause_ms, 1..=TIME_MS_MAX)?;
        check("link_us_max", self.link_us_max, 0..=LINK_US_MAX)?;
        check("disk_us_max", self.disk_us_max, 0..=DISK_US_MAX)?;
        check("loss_permille", self.loss_permille, 0..=1_000)?;
        check("cache_bytes", self.cache_bytes as u64, 1..=SIZE_MAX)?;
        check("checkpoint_entries", self.checkpoint_entries, 1..=SIZE_MAX)?;
        check("newest_first_bytes", self.newest_first_bytes, 0..=SIZE_MAX)?;
        check("older_bytes", self.older_bytes.into(), 1..=SIZE_MAX)?;
        check_time("chaos_ms", self.chaos_ms)?;
        self.archive.map_or(Ok(()), check_archive)?;
        if let Some(tasks) = &self.tasks {
            check("tasks.unknown_permille", tasks.unknown_permille, 0..=1_000)?;
        }
        for (at, topic) in self.topics.iter().enumerate() {
            check_factor(&format!("topics[{at}].replication"), topic.replication)?;
        }
        for (at, fault) in self.faults.iter().enumerate() {
            check_time(&format!("faults[{at}].at_ms"), fault.at_ms)?;
            check_fault(&fault.what, self.nodes)
                .map_err(|error| anyhow!("faults[{at}]: {error}"))?;
        }
        for (at, fault) in self.aimed.iter().enumerate() {
            check_time(&format!("aimed[{at}].after_ms"), fault.after_ms)?;
            check_time(&format!("aimed[{at}].for_ms"), fault.for_ms)?;
        }
        Ok(())
    }
}

fn check_archive(archive: ArchivePlan) -> anyhow::Result<()> {
    check("archive.segment_bytes", archive.segment_bytes, 1..=SIZE_MAX)?;
    check("archive.segment_age_ms", archive.segment_age_ms, 1..=TIME_MS_MAX)?;
    check_time("archive.keep_ms", archive.keep_ms)?;
    check("archive.latency_us_max", archive.latency_us_max, 0..=ARCHIVE_US_MAX)?;
    // A replaced segment must outlast the reads that have begun.
    let linger_ms_min = archive.latency_us_max.div_ceil(1_000);
    check("archive.linger_ms", archive.linger_ms, linger_ms_min..=TIME_MS_MAX)?;
    check("archive.failure_percent", archive.failure_percent, 0..=100)
}

fn check_fault(fault: &FaultKind, count: usize) -> anyhow::Result<()> {
    match *fault {
        FaultKind::Crash { nodes, .. } | FaultKind::StaleViews { nodes, .. }
            if nodes & all_of(count) == 0 =>
        {
            Err(anyhow!("nodes is {nodes}; it must have a bit for one of the {count} nodes"))
        }
        FaultKind::Cut { from, to, .. } if from % count == to % count => {
            Err(anyhow!("from and to both name node {}; a link joins two nodes", from % count))
        }
        FaultKind::Crash { down_ms, .. }
        | FaultKind::Stop { down_ms, .. }
        | FaultKind::Wipe { down_ms, .. } => check_time("down_ms", down_ms),
        FaultKind::Pause { for_ms, .. }
        | FaultKind::Isolate { for_ms, .. }
        | FaultKind::StaleViews { for_ms, .. }
        | FaultKind::Cut { for_ms, .. } => check_time("for_ms", for_ms),
        FaultKind::Strand { writes, for_ms, .. } => {
            check("writes", writes, 0..=STRANDED_WRITES_MAX)?;
            check_time("for_ms", for_ms)
        }
        FaultKind::Stall { for_ms, .. } => check("for_ms", for_ms, 0..=STALL_MS_MAX),
        FaultKind::Damage { entries, .. } => check("entries", entries, 1..=DAMAGED_ENTRIES_MAX),
        FaultKind::Replicate { factor, .. } => check_factor("factor", factor),
        FaultKind::Scrub | FaultKind::Lead { .. } | FaultKind::Purge { .. } => Ok(()),
    }
}

fn check_factor(name: &str, factor: u32) -> anyhow::Result<()> {
    check(name, factor.into(), u64::from(REPLICAS_MIN)..=u64::from(REPLICAS_MAX))
}

fn check_time(name: &str, ms: u64) -> anyhow::Result<()> {
    check(name, ms, 0..=TIME_MS_MAX)
}

fn check(name: &str, value: u64, range: RangeInclusive<u64>) -> anyhow::Result<()> {
    if range.contains(&value) {
        return Ok(());
    }
    Err(anyhow!("{name} is {value}; it must be from {} to {}", range.start(), range.end()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn error_with(field: &str, value: Value) -> String {
        let mut plan = json!(PartitionsPlan::of_seed(1, Some(3), true));
        plan[field] = value;
        let plan: PartitionsPlan = serde_json::from_value(plan).expect("the plan parses");
        plan.validate().expect_err(field).to_string()
    }

    #[test]
    fn generated_plans_are_valid() {
        for seed in 0..500 {
            let plan = PartitionsPlan::of_seed(seed, None, false).varied();
            plan.validate().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        }
    }

    #[test]
    fn bad_number_is_refused_by_its_name() {
        for (field, value) in [
            ("pause_ms", 0),
            ("link_us_max", u64::MAX),
            ("disk_us_max", 60_000_000),
            ("loss_permille", 1_001),
            ("checkpoint_entries", 0),
            ("older_bytes", 0),
            ("chaos_ms", u64::MAX),
        ] {
            assert!(error_with(field, json!(value)).starts_with(&format!("{field} is {value}; ")));
        }
    }

    #[test]
    fn bad_fault_is_refused_by_its_position() {
        for what in [
            FaultKind::Crash { nodes: 8, power: true, down_ms: 1 },
            FaultKind::Cut { from: 0, to: 3, for_ms: 1 },
            FaultKind::Stall { node: 0, for_ms: 60_000 },
            FaultKind::Damage { topic: 0, entries: u64::MAX },
            FaultKind::Replicate { topic: 0, factor: 1 },
        ] {
            let error = error_with("faults", json!([{"at_ms": 0, "what": what}]));
            assert!(error.starts_with("faults[0]: "), "{error}");
        }
    }
}
