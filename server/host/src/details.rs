//! The use of this process, and the packets and sockets of its host. These types are sent between
//! nodes, so their fields must not change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::sample::percent;

/// The statistics that accompany a [`HostSample`](super::HostSample).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HostDetails {
    /// The use of this process.
    pub process: ProcessSample,
    /// The packets of the selected network interfaces.
    pub packets: Vec<PacketSample>,
    /// The TCP sockets, if the system reports them.
    pub tcp: Option<TcpSample>,
}

/// The CPU and memory that a node's process uses, and may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProcessSample {
    /// CPU time since the process started.
    pub cpu_seconds: f64,
    /// CPU time per second.
    pub cpu_used_cores: f64,
    /// The least of the CPU affinity, the cgroup quota and `--cpu-allowance`.
    pub cpu_allowed_cores: f64,
    /// Resident memory. On Linux, it excludes pages of files, which the kernel can reclaim.
    pub memory_used_bytes: u64,
    /// The least of `--memory-limit`, the cgroup limit and the physical memory.
    pub memory_allowed_bytes: u64,
}

impl ProcessSample {
    /// Returns the used share of the allowed cores, from 0 to 100.
    #[must_use]
    pub fn cpu_percent(&self) -> f64 {
        (100.0 * self.cpu_used_cores / self.cpu_allowed_cores.max(f64::MIN_POSITIVE)).min(100.0)
    }

    /// Returns the used share of the allowed memory, from 0 to 100.
    #[must_use]
    pub fn memory_percent(&self) -> f64 {
        percent(self.memory_used_bytes, self.memory_allowed_bytes)
    }
}

/// The packets of all programs on a network interface. Totals count from its creation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PacketSample {
    /// Interface name.
    pub interface: String,
    /// Packets received per second.
    pub received_rate: f64,
    /// Packets sent per second.
    pub sent_rate: f64,
    /// Receive and send errors per second.
    pub error_rate: f64,
    /// Packets dropped per second.
    pub drop_rate: f64,
    /// Total packets received.
    pub received: u64,
    /// Total packets sent.
    pub sent: u64,
    /// Total errors.
    pub errors: u64,
    /// Total packets dropped, or `null` if the system does not say.
    pub drops: Option<u64>,
}

/// The TCP sockets of all programs in the node's network namespace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TcpSample {
    /// The number of sockets in each state, such as `established` or `time_wait`.
    pub states: BTreeMap<String, u64>,
    /// Segments retransmitted per second.
    pub retransmit_rate: f64,
    /// Total segments retransmitted.
    pub retransmits: u64,
}
