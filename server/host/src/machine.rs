//! Reads host statistics through sysinfo.

use std::fs;
use std::num::NonZero;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use sprawl_core::broker::ShardOptions;
use sprawl_io::cgroup;
use sysinfo::{Networks, Pid, ProcessRefreshKind, ProcessesToUpdate, System};

use super::process::SUPPORTED_SYSTEM;
use super::sampler::{DataDirectory, MachineSampler};
use super::{CpuAllowance, Host, HostSampler, Reading, file_system};

/// Maximum depth to which the data directory is walked.
const WALK_DEPTH_MAX: usize = 4;
/// The unit of `st_blocks` in bytes, which is the same on every file system.
const BLOCK_BYTES: u64 = 512;

/// Returns the default of `--memory-max-size`, scaled to the cgroup memory limit.
#[must_use]
pub fn default_cache_bytes() -> usize {
    let limit = cgroup::memory().map(|memory| memory.limit);
    sprawl_io::memory::scale(ShardOptions::default().cache_bytes, limit)
}

/// Statistics of the host that this process runs on.
#[derive(Debug)]
pub struct Machine {
    system: Mutex<System>,
    data: PathBuf,
    data_bytes_max: Option<u64>,
    cpu_allowance: Option<CpuAllowance>,
}

impl Machine {
    /// Creates a reader for the given data directory and its configured size limit. It measures the
    /// process against at most the cores of `cpu_allowance`.
    #[must_use]
    pub fn new(
        data: &Path,
        data_bytes_max: Option<u64>,
        cpu_allowance: Option<CpuAllowance>,
    ) -> Self {
        let mut system = System::new().expect(SUPPORTED_SYSTEM);
        // CPU usage is measured between two readings, so take the first one now.
        system.refresh_cpu_usage();
        let data = fs::canonicalize(data).unwrap_or_else(|_| data.to_owned());
        Self { system: Mutex::new(system), data, data_bytes_max, cpu_allowance }
    }
}

impl Host for Machine {
    fn read(&self) -> Reading {
        let mut system = self.system.lock().unwrap_or_else(PoisonError::into_inner);
        system.refresh_cpu_usage();
        system.refresh_memory();
        let pid = Pid::from_u32(std::process::id());
        let refresh = ProcessRefreshKind::nothing().with_cpu().with_memory();
        system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), true, refresh);
        let process = system.process(pid);
        let networks = Networks::new_with_refreshed_list().expect(SUPPORTED_SYSTEM);
        let (disk_total_bytes, disk_available_bytes) = file_system::space(&self.data);
        let cgroup = cgroup::memory().filter(|memory| memory.limit < system.total_memory());
        let processors = std::thread::available_parallelism();
        Reading {
            cpu_percent: f64::from(system.global_cpu_usage()),
            cpu_count: processors.map_or(system.cpus().len(), NonZero::get) as u64,
            load_one_minute: System::load_average().map_or(0.0, |load| load.one),
            memory_total_bytes: cgroup.map_or(system.total_memory(), |memory| memory.limit),
            memory_used_bytes: cgroup.map_or(system.used_memory(), |memory| memory.used),
            process_resident_bytes: process.map_or(0, sysinfo::Process::memory),
            process_cpu_percent: process.map_or(0.0, |process| f64::from(process.cpu_usage())),
            network_received_bytes: networks.values().map(|n| n.total_received()).sum(),
            network_sent_bytes: networks.values().map(|n| n.total_transmitted()).sum(),
            disk_total_bytes,
            disk_available_bytes,
            data_bytes: disk_usage(&self.data, WALK_DEPTH_MAX),
            data_bytes_max: self.data_bytes_max,
        }
    }

    fn sampler(&self, interfaces: &[String]) -> Option<Box<dyn HostSampler>> {
        let data = DataDirectory {
            path: self.data.clone(),
            bytes_max: self.data_bytes_max,
            measure: |path| disk_usage(path, WALK_DEPTH_MAX),
        };
        Some(Box::new(MachineSampler::new(data, interfaces, self.cpu_allowance)))
    }
}

/// Returns the disk space used by the files under `folder`. Files deleted during the walk count as
/// zero.
fn disk_usage(folder: &Path, depth: usize) -> u64 {
    let Ok(entries) = fs::read_dir(folder) else { return 0 };
    let mut bytes = 0;
    for entry in entries.flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() && depth > 0 => {
                bytes += disk_usage(&entry.path(), depth - 1);
            }
            Ok(metadata) if metadata.is_file() => bytes += metadata.blocks() * BLOCK_BYTES,
            Ok(_) | Err(_) => {}
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn disk_size_is_read_for_virtual_file_systems() {
        // Like tmpfs and NFS, procfs is in no list of disks. Unlike `/`, it has no blocks.
        assert_eq!(Machine::new(Path::new("/proc/sys/vm"), None, None).read().disk_total_bytes, 0);
        assert!(Machine::new(Path::new("/dev/shm"), None, None).read().disk_total_bytes > 0);
    }

    #[test]
    fn host_statistics_are_plausible() -> std::io::Result<()> {
        let folder = tempfile::tempdir()?;
        fs::create_dir(folder.path().join("db"))?;
        fs::write(folder.path().join("db/1.log"), [0; 1_000])?;
        fs::write(folder.path().join("identity"), [0; 24])?;
        let reading = Machine::new(folder.path(), Some(1 << 30), None).read();
        assert!((1_024..1 << 20).contains(&reading.data_bytes), "{reading:?}");
        let full = Reading { data_bytes_max: Some(reading.data_bytes), ..reading.clone() };
        assert!((0.0..=1.0).contains(&reading.disk_fullness()), "{reading:?}");
        assert!((full.disk_fullness() - 1.0).abs() < 1e-9, "{full:?}");
        assert!(reading.cpu_count > 0 && reading.memory_total_bytes > 0, "{reading:?}");
        assert!(reading.process_resident_bytes > 0, "{reading:?}");
        assert!(reading.process_resident_bytes < reading.memory_total_bytes, "{reading:?}");
        Ok(())
    }
}
