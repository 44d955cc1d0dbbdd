//! Measures this process. The figures of its cgroup would include other programs and the page
//! cache, neither of which more nodes would reduce.

use sysinfo::{Pid, ProcessRefreshKind, ProcessesToUpdate, System};

use super::allowance::CpuAllowance;
use super::details::ProcessSample;

/// The constructors of sysinfo fail only on an operating system that it does not support.
pub(super) const SUPPORTED_SYSTEM: &str = "sysinfo supports this operating system";

/// Measures the CPU and memory of this process against what it may use.
pub(super) struct ProcessMeter {
    system: System,
    allowance: Option<CpuAllowance>,
    /// The CPU time up to the previous sample.
    cpu_millis: u64,
}

impl ProcessMeter {
    pub(super) fn new(allowance: Option<CpuAllowance>) -> Self {
        let mut system = System::new().expect(SUPPORTED_SYSTEM);
        let (cpu_millis, _) = read(&mut system).unwrap_or_default();
        Self { system, allowance, cpu_millis }
    }

    /// `cores_max` and `memory_allowed_bytes` are the limits of the host or cgroup.
    pub(super) fn sample(
        &mut self,
        cores_max: f64,
        memory_allowed_bytes: u64,
        seconds: f64,
    ) -> ProcessSample {
        let (cpu_millis, resident) = read(&mut self.system).unwrap_or((self.cpu_millis, 0));
        let before = std::mem::replace(&mut self.cpu_millis, cpu_millis);
        // Read each time, because the affinity can change while the process runs.
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        ProcessSample {
            cpu_seconds: cpu_millis as f64 / 1e3,
            cpu_used_cores: cpu_millis.saturating_sub(before) as f64 / 1e3 / seconds,
            cpu_allowed_cores: allowed_cores(&status, cores_max, self.allowance),
            memory_used_bytes: anonymous_bytes(&status).unwrap_or(resident),
            memory_allowed_bytes,
        }
    }
}

/// Returns the resident memory of this process. On Linux, the pages of files are left out.
pub(super) fn used_bytes(system: &mut System) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    anonymous_bytes(&status).unwrap_or_else(|| read(system).map_or(0, |(_, resident)| resident))
}

/// Returns the CPU time of this process in milliseconds, and its resident bytes.
fn read(system: &mut System) -> Option<(u64, u64)> {
    let pid = Pid::from_u32(std::process::id());
    let refresh = ProcessRefreshKind::nothing().without_tasks().with_cpu().with_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), true, refresh);
    system.process(pid).map(|process| (process.accumulated_cpu_time(), process.memory()))
}

/// `available_parallelism` would round a fractional quota down. The mask reflects a cpuset too.
fn allowed_cores(status: &str, cores_max: f64, allowance: Option<CpuAllowance>) -> f64 {
    let mask = field(status, "Cpus_allowed:").unwrap_or_default();
    let count: u32 = mask.chars().filter_map(|digit| digit.to_digit(16)).map(u32::count_ones).sum();
    let affinity = (count > 0).then_some(f64::from(count));
    affinity.into_iter().chain(allowance.and_then(CpuAllowance::cores)).fold(cores_max, f64::min)
}

fn anonymous_bytes(status: &str) -> Option<u64> {
    field(status, "RssAnon:")?.strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1_024)
}

fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATUS: &str = "VmRSS:\t  900 kB\nRssAnon:\t  100 kB\nCpus_allowed:\t03,0000000f\n";

    #[test]
    fn allowed_cores_are_the_least_of_affinity_quota_and_allowance() {
        assert_eq!(allowed_cores(STATUS, 64.0, None), 6.0);
        assert_eq!(allowed_cores(STATUS, 1.5, "4".parse().ok()), 1.5);
        assert_eq!(allowed_cores(STATUS, 64.0, "4".parse().ok()), 4.0);
        assert_eq!(allowed_cores("", 64.0, "0".parse().ok()), 64.0);
    }

    #[test]
    fn memory_excludes_the_pages_of_files() {
        assert_eq!([STATUS, ""].map(anonymous_bytes), [Some(102_400), None]);
    }
}
