//! Counts instructions and system calls during a measurement, if `BENCH_COUNTERS` is 1.
//!
//! A counter that the machine does not offer does not fail the benchmark. It has a cause in place
//! of a number.

use anyhow::{bail, ensure};

use super::perf::PerfStat;
use crate::settings::variable;

/// A number per message, or the reason why there is none.
pub(super) type Count = Result<f64, String>;

/// The counters of a measurement in progress.
pub(super) struct Counters {
    instructions: anyhow::Result<PerfStat>,
    system_calls: anyhow::Result<PerfStat>,
}

/// The totals of all servers, per message.
#[derive(Clone)]
pub(super) struct Counts {
    /// In user space and in the kernel.
    pub(super) instructions: Count,
    pub(super) system_calls: Count,
    /// These need a run of their own: see [`super::allocations`].
    pub(super) allocations: Count,
}

impl Counters {
    /// Starts to count, or returns `None` if counting is off.
    pub(super) fn start(pids: &[u32]) -> anyhow::Result<Option<Self>> {
        match variable("BENCH_COUNTERS").as_deref() {
            None | Some("" | "0") => Ok(None),
            Some("1") => Ok(Some(Self {
                instructions: PerfStat::attach(pids, "instructions"),
                system_calls: attach_to_system_calls(pids),
            })),
            Some(other) => bail!("BENCH_COUNTERS must be 0 or 1, not '{other}'"),
        }
    }

    /// Ends a measurement in which the servers handled `messages`.
    pub(super) fn finish(self, messages: u64) -> Counts {
        let per_message = |perf: anyhow::Result<PerfStat>| {
            let total = perf.and_then(PerfStat::finish).map_err(cause);
            total.map(|total| total as f64 / messages as f64)
        };
        Counts {
            instructions: per_message(self.instructions),
            system_calls: per_message(self.system_calls),
            allocations: Err("this case does not count them".to_owned()),
        }
    }
}

/// Formats an error with its sources, on one line.
pub(super) fn cause(error: anyhow::Error) -> String {
    format!("{error:#}")
}

fn attach_to_system_calls(pids: &[u32]) -> anyhow::Result<PerfStat> {
    // Run as root, perf would mount tracefs itself. A benchmark must not change the machine.
    let mounts = std::fs::read_to_string("/proc/mounts")?;
    let has_tracefs = mounts.lines().any(|mount| mount.split(' ').nth(2) == Some("tracefs"));
    ensure!(has_tracefs, "tracefs is not mounted, and perf needs it for tracepoints");
    PerfStat::attach(pids, "raw_syscalls:sys_enter")
}
