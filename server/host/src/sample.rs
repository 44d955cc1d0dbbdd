//! Detailed host statistics for the metrics history. Samples are sent between nodes, so their
//! fields must not change.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::details::HostDetails;

/// Measures the host repeatedly.
pub trait HostSampler: Send + 'static {
    /// Returns the current statistics. Rates are means since the previous call, which was `seconds`
    /// ago. May block.
    fn sample(&mut self, seconds: f64) -> HostSample;

    /// Returns what else the latest call of `sample` has measured. Without it, the node takes the
    /// host's CPU and memory use for its own.
    fn details(&self) -> Option<HostDetails> {
        None
    }
}

/// The statistics of the host over one interval.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HostSample {
    /// Usage of the cgroup CPU quota, or of all CPUs if there is none, in percent.
    pub cpu: f64,
    /// Usage of each core, in percent.
    pub cpu_cores: Vec<f64>,
    /// Total memory in bytes: the cgroup limit or the physical memory, whichever is less.
    pub memory_total_bytes: u64,
    /// Used memory in bytes.
    pub memory_used_bytes: u64,
    /// Total swap space in bytes.
    pub swap_total_bytes: u64,
    /// Used swap space in bytes.
    pub swap_used_bytes: u64,
    /// Usage of the data directory's file system or size limit, whichever is higher, in percent.
    pub disk: f64,
    /// The bytes by which the data directory can grow until `disk` is 100.
    pub disk_free_bytes: u64,
    /// Bytes sent and received per second on the selected interfaces.
    pub network: f64,
    /// The mounted file systems.
    pub disks: Vec<DiskSample>,
    /// The selected network interfaces.
    pub interfaces: Vec<InterfaceSample>,
}

/// The statistics of a file system.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DiskSample {
    /// Mount point.
    pub mount: String,
    /// Size in bytes.
    pub total_bytes: u64,
    /// Free space in bytes.
    pub available_bytes: u64,
    /// Bytes read from its device per second.
    pub read_byte_rate: f64,
    /// Bytes written to its device per second.
    pub write_byte_rate: f64,
}

/// The statistics of a network interface.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct InterfaceSample {
    /// Interface name.
    pub name: String,
    /// Bytes received per second.
    pub received_byte_rate: f64,
    /// Bytes sent per second.
    pub sent_byte_rate: f64,
    /// Receive and send errors since the interface was created.
    pub errors: u64,
    /// Packets dropped since the interface was created, or `null` if the system does not say.
    pub drops: Option<u64>,
}

/// Returns `used` as a percentage of `total`, or zero if there is no total.
#[must_use]
pub fn percent(used: u64, total: u64) -> f64 {
    if total == 0 { 0.0 } else { (100.0 * used as f64 / total as f64).min(100.0) }
}
