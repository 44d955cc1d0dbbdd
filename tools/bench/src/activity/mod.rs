//! Measures what the servers do during a measurement: the CPU time of each kind of thread, context
//! switches, and calls that read or write.
//!
//! With `BENCH_COUNTERS=1`, `perf` also counts instructions, all system calls, and allocations.
//! These vary less with the machine's other load than rates and times do.

mod allocations;
mod counters;
mod perf;
mod table;

use std::collections::{BTreeMap, HashMap};

use self::counters::{Counters, Counts};
pub(crate) use self::table::ActivityTable;
use super::load::Load;
use super::system::System;
use super::usage::{self, Thread};

/// The counters of the servers at the start of a measurement.
pub(crate) struct ActivityMeter {
    servers: Vec<Snapshot>,
    counters: Option<Counters>,
}

/// The total activity of all servers during a measurement.
#[derive(Clone, Default)]
pub(crate) struct Activity {
    messages: u64,
    /// Includes the threads that ended during the measurement, unlike the next three fields.
    cpu_seconds: f64,
    seconds_by_kind: BTreeMap<String, f64>,
    voluntary_switches: u64,
    involuntary_switches: u64,
    read_calls: u64,
    write_calls: u64,
    /// `None` if counting is off.
    counts: Option<Counts>,
}

/// The counters of one process.
struct Snapshot {
    pid: u32,
    cpu_seconds: f64,
    threads: HashMap<u32, Thread>,
    read_calls: u64,
    write_calls: u64,
}

impl ActivityMeter {
    pub(crate) fn start(pids: &[u32]) -> anyhow::Result<Self> {
        let counters = Counters::start(pids)?;
        let servers = pids.iter().copied().map(Snapshot::take).collect::<anyhow::Result<_>>()?;
        Ok(Self { servers, counters })
    }

    /// Ends a measurement in which the servers handled `messages`.
    pub(crate) fn finish(self, messages: u64) -> anyhow::Result<Activity> {
        let mut activity = Activity { messages, ..Activity::default() };
        for before in &self.servers {
            activity.add(before, &Snapshot::take(before.pid)?);
        }
        activity.counts = self.counters.map(|counters| counters.finish(messages));
        Ok(activity)
    }
}

impl Activity {
    /// The CPU time of all servers per message, in microseconds.
    pub(crate) fn cpu_micros(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.messages as f64
    }

    /// If counting is on, publishes `load` again for a moment, and adds its allocations.
    pub(crate) async fn count_allocations<S: System>(
        &mut self,
        system: &S,
        load: Load,
        pids: &[u32],
    ) {
        if let Some(counts) = &mut self.counts {
            let count = allocations::per_message(system, load, pids).await;
            counts.allocations = count.map_err(counters::cause);
        }
    }

    /// Adds what one process did between two snapshots.
    fn add(&mut self, before: &Snapshot, after: &Snapshot) {
        self.cpu_seconds += after.cpu_seconds - before.cpu_seconds;
        self.read_calls += after.read_calls - before.read_calls;
        self.write_calls += after.write_calls - before.write_calls;
        let unstarted = Thread::default();
        for (id, end) in &after.threads {
            let start = before.threads.get(id).unwrap_or(&unstarted);
            let seconds = self.seconds_by_kind.entry(kind(&end.name).to_owned()).or_default();
            // A new thread may have the ID of one that has ended, and thus lower counters.
            *seconds += (end.cpu_seconds - start.cpu_seconds).max(0.0);
            self.voluntary_switches +=
                end.voluntary_switches.saturating_sub(start.voluntary_switches);
            self.involuntary_switches +=
                end.involuntary_switches.saturating_sub(start.involuntary_switches);
        }
    }
}

impl Snapshot {
    fn take(pid: u32) -> anyhow::Result<Self> {
        Ok(Self {
            pid,
            threads: usage::threads(pid)?,
            cpu_seconds: usage::cpu_seconds(pid)?,
            read_calls: usage::read_calls(pid)?,
            write_calls: usage::write_calls(pid)?,
        })
    }
}

/// Strips what tells threads of one kind apart: a number, or the pool in `rocksdb:low`.
fn kind(thread_name: &str) -> &str {
    let name = thread_name.split_once(':').map_or(thread_name, |(library, _)| library);
    name.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '-')
}
