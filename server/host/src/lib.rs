//! Statistics of the host and of this process (CPU, memory, disk, network); absent in simulation.

use std::fmt;

use serde::Serialize;
use utoipa::ToSchema;

mod allowance;
mod details;
#[cfg(not(madsim))]
mod file_system;
#[cfg(not(madsim))]
mod machine;
#[cfg(not(madsim))]
mod memory;
#[cfg(not(madsim))]
mod process;
mod sample;
#[cfg(not(madsim))]
mod sampler;
#[cfg(not(madsim))]
mod tcp;
pub use allowance::{BadCpuAllowance, CpuAllowance};
pub use details::{HostDetails, PacketSample, ProcessSample, TcpSample};
#[cfg(not(madsim))]
pub use machine::{Machine, default_cache_bytes};
#[cfg(not(madsim))]
pub use memory::{available_memory, watch_memory};
pub use sample::percent;
pub use sample::{DiskSample, HostSample, HostSampler, InterfaceSample};

/// A source of host statistics.
pub trait Host: fmt::Debug + Send + Sync + 'static {
    /// Returns the current statistics.
    fn read(&self) -> Reading;

    /// Returns a sampler for the metrics history, if the host has one. It reports the named network
    /// interfaces, or all if there are no names. May block.
    fn sampler(&self, _interfaces: &[String]) -> Option<Box<dyn HostSampler>> {
        None
    }
}

/// Host statistics at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, ToSchema)]
pub struct Reading {
    /// Usage of all CPUs since the previous reading, in percent.
    pub cpu_percent: f64,
    /// Number of CPUs available to the node, within its cgroup CPU quota.
    pub cpu_count: u64,
    /// One-minute load average.
    pub load_one_minute: f64,
    /// Total memory in bytes: the cgroup limit or the physical memory, whichever is less.
    pub memory_total_bytes: u64,
    /// Used memory in bytes.
    pub memory_used_bytes: u64,
    /// Resident memory of this process in bytes.
    pub process_resident_bytes: u64,
    /// CPU usage of this process since the previous reading, in percent of one CPU.
    pub process_cpu_percent: f64,
    /// Bytes received on all interfaces since the host started.
    pub network_received_bytes: u64,
    /// Bytes sent on all interfaces since the host started.
    pub network_sent_bytes: u64,
    /// Size of the data directory's file system in bytes, without the space reserved for root.
    pub disk_total_bytes: u64,
    /// Free space on the data directory's file system, in bytes.
    pub disk_available_bytes: u64,
    /// Disk space used by the data directory, in bytes.
    pub data_bytes: u64,
    /// Size limit of the data directory in bytes (`--disk-max-size`), or `null` if there is none.
    pub data_bytes_max: Option<u64>,
}

impl Reading {
    /// Returns disk usage from 0 to 1, relative to the file system size or to the configured limit,
    /// whichever gives the higher value.
    #[must_use]
    pub fn disk_fullness(&self) -> f64 {
        let fraction = |used: u64, of: u64| if of == 0 { 0.0 } else { used as f64 / of as f64 };
        let used = self.disk_total_bytes.saturating_sub(self.disk_available_bytes);
        let of_limit = self.data_bytes_max.map_or(0.0, |limit| fraction(self.data_bytes, limit));
        fraction(used, self.disk_total_bytes).max(of_limit)
    }
}
