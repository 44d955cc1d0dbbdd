//! Counts the allocations of unmodified servers, with hardware breakpoints on the entry points of
//! mimalloc. Unlike uprobes, these need no tracefs and leave nothing behind in the kernel.
//!
//! A reallocation counts as an allocation. RocksDB uses the C library's allocator, and is not
//! counted.
//!
//! Each hit traps into the kernel for several microseconds, so the load runs again for this count
//! alone. The slowdown distorts the allocations that do not belong to one message: more or fewer
//! messages share a turn, and fewer share the work that timers start.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::perf::PerfStat;
use crate::load::{Limit, Load};
use crate::system::{System, Writer};

/// The functions that `GlobalAlloc for MiMalloc` calls to allocate, none of which calls another.
/// Check them when mimalloc is upgraded.
///
/// A processor has four breakpoints, so the load runs once for each group. Every program has the
/// first function of a group. The linker may have dropped the others as unused.
const ENTRY_POINTS: [[&str; 4]; 2] = [
    ["mi_wmalloc_small", "mi_malloc", "mi_malloc_aligned", "mi_wzalloc_small"],
    ["mi_realloc", "mi_realloc_aligned", "mi_zalloc", "mi_zalloc_aligned"],
];
/// The duration of the load for one group.
const RUN_TIME: Duration = Duration::from_secs(1);

/// Publishes `load`, and returns the allocations of all servers per message.
pub(super) async fn per_message<S: System>(
    system: &S,
    load: Load,
    pids: &[u32],
) -> anyhow::Result<f64> {
    let mut sum = 0.0;
    for functions in &ENTRY_POINTS {
        let events = pids.iter().map(|pid| breakpoints(*pid, functions));
        let events = events.collect::<anyhow::Result<Vec<String>>>()?;

        let mut writers = load.connect(system).await?;
        warm_up(&mut writers).await?;

        let mut counters = Vec::new();
        for (pid, events) in pids.iter().zip(&events) {
            counters.push(PerfStat::attach(&[*pid], events)?);
        }
        let messages = load.run_on(writers, Limit::Time(RUN_TIME)).await?.messages;
        for counter in counters {
            sum += counter.finish()? as f64 / messages as f64;
        }
    }
    Ok(sum)
}

/// Sends a first request on each connection, to keep its setup out of the count.
async fn warm_up<W: Writer>(writers: &mut [W]) -> anyhow::Result<()> {
    for writer in writers {
        writer.prepare();
        writer.exchange().await?;
    }
    Ok(())
}

/// Returns perf's events for the calls of `functions` in a process.
fn breakpoints(pid: u32, functions: &[&str]) -> anyhow::Result<String> {
    let link = format!("/proc/{pid}/exe");
    let program = std::fs::read_link(&link)?.to_string_lossy().into_owned();
    let symbols = Command::new("nm").args(["--defined-only", "--no-sort"]).arg(link).output();
    let symbols = symbols.context("cannot start nm")?;
    let symbols = String::from_utf8_lossy(&symbols.stdout);
    let first = functions[0];
    ensure!(
        symbol_value(&symbols, first).is_some(),
        "{program} has no symbol {first}: it is stripped, or does not use mimalloc"
    );

    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
    let start =
        load_address(&maps, &program).with_context(|| format!("{program} is not mapped"))?;
    let mut events = Vec::new();
    for value in functions.iter().filter_map(|function| symbol_value(&symbols, function)) {
        // The symbols of a position-independent program are relative to its start.
        let address = if value < start { start + value } else { value };
        events.push(format!("mem:{address:#x}:x:u"));
    }
    Ok(events.join(","))
}

/// Finds a symbol in the output of `nm`, whose lines have the form `value type name`.
fn symbol_value(symbols: &str, name: &str) -> Option<u64> {
    let ending = format!(" {name}");
    let (value, _) = symbols.lines().find(|line| line.ends_with(&ending))?.split_once(' ')?;
    u64::from_str_radix(value, 16).ok()
}

/// Finds the start of a program's first mapping in `/proc/PID/maps`.
fn load_address(maps: &str, program: &str) -> Option<u64> {
    let (start, _) = maps.lines().find(|line| line.ends_with(program))?.split_once('-')?;
    u64::from_str_radix(start, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symbol_is_found_by_its_whole_name() {
        let symbols = "0000000000021140 t mi_malloc_aligned\n\
                       0000000000021000 t _mi_malloc\n\
                       000000000001d780 t mi_malloc\n";
        assert_eq!(symbol_value(symbols, "mi_malloc"), Some(0x1d780));
        assert_eq!(symbol_value(symbols, "mi_realloc"), None);
    }

    #[test]
    fn load_address_is_the_first_mapping_of_the_program() {
        let maps = "20000000000-20040000000 rw-p 00000000 00:00 0\n\
                    5640c4f5e000-5640c4f61000 r--p 00000000 fe:00 17   /opt/sprawl\n\
                    5640c4f61000-5640c4f90000 r-xp 00003000 fe:00 17   /opt/sprawl\n";
        assert_eq!(load_address(maps, "/opt/sprawl"), Some(0x5640_c4f5_e000));
        assert_eq!(load_address(maps, "/opt/baseline"), None);
    }
}
