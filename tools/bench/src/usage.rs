//! Reads the resource usage of a process from `/proc`.

use anyhow::Context as _;

/// `USER_HZ`: the unit of CPU time in `/proc`, on every Linux machine.
const TICKS_PER_SECOND: f64 = 100.0;

/// CPU time used so far, in seconds. Less sensitive to other processes than a rate.
pub(crate) fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    seconds_in(&std::fs::read_to_string(format!("/proc/{pid}/stat"))?)
}

/// The CPU time of the threads whose names contain `name`, in seconds.
pub(crate) fn thread_seconds(pid: u32, name: &str) -> anyhow::Result<f64> {
    // A thread may end after it was listed.
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let stats = threads.flat_map(|thread| std::fs::read_to_string(thread.path().join("stat")));
    stats.filter(|stat| stat.contains(name)).map(|stat| seconds_in(&stat)).sum()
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

/// The highest resident memory since the process started, in bytes.
pub(crate) fn peak_resident(pid: u32) -> anyhow::Result<u64> {
    Ok(field(pid, "status", "VmHWM:")? * 1024)
}

/// Reads the number on the line that starts with `name`.
fn field(pid: u32, file: &str, name: &str) -> anyhow::Result<u64> {
    let path = format!("/proc/{pid}/{file}");
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(value.with_context(|| format!("{name} not found in {path}"))?.parse()?)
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
