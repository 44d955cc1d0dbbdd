//! Finds the memory that this process may use, and keeps measuring its use.

use std::time::{Duration, Instant};

use sprawl_io::{cgroup, memory};
use sysinfo::System;

use crate::process;

/// The bounds on the interval between two measurements, in milliseconds.
const INTERVAL_MILLIS_MIN: usize = 5;
const INTERVAL_MILLIS_MAX: usize = 1_000;
/// The fastest growth that the interval allows for.
const GROWTH_BYTES_PER_MILLI: usize = 4 << 20;
/// The interval at which a node under pressure returns freed memory to the system.
const RELEASE_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the cgroup limit or the physical memory, whichever is less, if either is known.
#[must_use]
pub fn available_memory() -> Option<u64> {
    let mut system = System::new().ok()?;
    system.refresh_memory();
    let physical = Some(system.total_memory()).filter(|bytes| *bytes > 0);
    physical.into_iter().chain(cgroup::memory().map(|group| group.limit)).min()
}

/// Measures the process until it exits, and more often the closer it is to its limit.
///
/// This takes a thread of its own, because the runtime is busiest when the use grows fastest.
///
/// # Errors
///
/// Fails if the thread cannot be started.
pub fn watch_memory() -> std::io::Result<()> {
    let mut system = System::new().expect(process::SUPPORTED_SYSTEM);
    memory::set_used(process::used_bytes(&mut system) as usize);
    let watch = move || {
        let mut released_at = Instant::now();
        loop {
            let is_short = memory::pressure() > memory::Pressure::Normal;
            if is_short && released_at.elapsed() >= RELEASE_INTERVAL {
                release_freed_memory();
                released_at = Instant::now();
            }
            let used = process::used_bytes(&mut system) as usize;
            memory::set_used(used);
            let room = (memory::limit() / 100 * memory::HIGH_PERCENT).saturating_sub(used);
            let millis = room / GROWTH_BYTES_PER_MILLI;
            let millis = millis.clamp(INTERVAL_MILLIS_MIN, INTERVAL_MILLIS_MAX);
            std::thread::park_timeout(Duration::from_millis(millis as u64));
        }
    };
    std::thread::Builder::new().name("sprawl-memory".to_owned()).spawn::<_, ()>(watch)?;
    Ok(())
}

/// Makes the allocator return its free pages. By itself it does so only as a side effect of other
/// work, which a node that rejects work cannot rely on.
fn release_freed_memory() {
    // mimalloc purges before it reports a failed allocation. Calling it directly needs `unsafe`.
    let mut impossible = Vec::<u8>::new();
    let _ = impossible.try_reserve_exact(usize::MAX / 4);
    std::hint::black_box(&mut impossible);
}
