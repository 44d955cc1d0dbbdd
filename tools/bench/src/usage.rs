//! Reads the resource usage of a process from `/proc`.

use std::collections::HashMap;

use anyhow::Context as _;

/// `USER_HZ`: the unit of CPU time in `/proc`, on every Linux machine.
const TICKS_PER_SECOND: f64 = 100.0;

/// A thread's counters since its start.
#[derive(Default)]
pub(crate) struct Thread {
    /// The kernel keeps only the first 15 bytes.
    pub(crate) name: String,
    pub(crate) cpu_seconds: f64,
    /// The context switches because the thread waited, and because it was preempted.
    pub(crate) voluntary_switches: u64,
    pub(crate) involuntary_switches: u64,
}

/// CPU time used so far, in seconds. Less sensitive to other processes than a rate.
pub(crate) fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    seconds_in(&std::fs::read_to_string(format!("/proc/{pid}/stat"))?)
}

/// The CPU time of the threads whose names contain `name`, in seconds.
pub(crate) fn thread_seconds(pid: u32, name: &str) -> anyhow::Result<f64> {
    let named = threads(pid)?.into_values().filter(|thread| thread.name.contains(name));
    Ok(named.map(|thread| thread.cpu_seconds).sum())
}

/// The live threads of a process, by ID.
pub(crate) fn threads(pid: u32) -> anyhow::Result<HashMap<u32, Thread>> {
    let mut threads = HashMap::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
        let stat = std::fs::read_to_string(entry.path().join("stat"));
        let status = std::fs::read_to_string(entry.path().join("status"));
        // A thread may end after it was listed.
        let (Ok(stat), Ok(status)) = (stat, status) else { continue };
        let name = status.lines().find_map(|line| line.strip_prefix("Name:"));
        let thread = Thread {
            name: name.context("a thread has no name in /proc")?.trim().to_owned(),
            cpu_seconds: seconds_in(&stat)?,
            voluntary_switches: number_in(&status, "voluntary_ctxt_switches:")?,
            involuntary_switches: number_in(&status, "nonvoluntary_ctxt_switches:")?,
        };
        threads.insert(entry.file_name().to_string_lossy().parse()?, thread);
    }
    Ok(threads)
}

fn seconds_in(stat: &str) -> anyhow::Result<f64> {
    let (_, after_name) = stat.rsplit_once(')').context("malformed stat file in /proc")?;
    let ticks: Result<Vec<f64>, _> =
        after_name.split_whitespace().skip(11).take(2).map(str::parse).collect();
    Ok(ticks?.into_iter().sum::<f64>() / TICKS_PER_SECOND)
}

/// Bytes written to storage so far, without those deleted before they reached the disk.
pub(crate) fn written_bytes(pid: u32) -> anyhow::Result<f64> {
    Ok(field(pid, "io", "write_bytes:")? as f64
        - field(pid, "io", "cancelled_write_bytes:")? as f64)
}

/// Bytes written to storage so far, or waiting for that in the page cache.
pub(crate) fn dirtied_bytes(pid: u32) -> anyhow::Result<u64> {
    field(pid, "io", "write_bytes:")
}

/// The calls so far of `read`, its variants and `sendfile`. The kernel does not count `recv`.
pub(crate) fn read_calls(pid: u32) -> anyhow::Result<u64> {
    field(pid, "io", "syscr:")
}

/// The calls so far of `write`, its variants and `sendfile`. The kernel does not count `send`.
pub(crate) fn write_calls(pid: u32) -> anyhow::Result<u64> {
    field(pid, "io", "syscw:")
}

/// The highest resident memory since the process started, in bytes.
pub(crate) fn peak_resident(pid: u32) -> anyhow::Result<u64> {
    Ok(field(pid, "status", "VmHWM:")? * 1024)
}

/// Reads a number from one of a process's files.
fn field(pid: u32, file: &str, name: &str) -> anyhow::Result<u64> {
    let path = format!("/proc/{pid}/{file}");
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    number_in(&text, name).with_context(|| format!("cannot parse {path}"))
}

/// Returns the number on the line that starts with `name`.
fn number_in(text: &str, name: &str) -> anyhow::Result<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(value.with_context(|| format!("{name} not found"))?.parse()?)
}

/// The bytes that all processes have sent over the loopback interface so far.
pub(crate) fn loopback_bytes() -> anyhow::Result<u64> {
    let text = std::fs::read_to_string("/proc/net/dev")?;
    let line = text.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    Ok(line
        .and_then(|it| it.split_whitespace().next())
        .context("no loopback interface")?
        .parse()?)
}
