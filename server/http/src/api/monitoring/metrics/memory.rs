//! The node's memory limit, and its use by part.

use std::collections::BTreeMap;

use serde::Serialize;
use sprawl_server_service::memory::MemoryReport;
use utoipa::ToSchema;

use super::writer::{Gauge, MetricWriter};

/// The memory of the node's process.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct NodeMemory {
    /// The limit in bytes (`--memory-limit`).
    limit_bytes: u64,
    /// Resident memory in bytes, without the pages of files.
    used_bytes: u64,
    /// `normal`, `high` or `exhausted`.
    pressure: String,
    /// The bytes of each part. Some are estimates or reservations.
    parts: BTreeMap<String, u64>,
    /// Requests rejected for lack of memory since the node started.
    rejections: u64,
}

impl From<MemoryReport> for NodeMemory {
    fn from(report: MemoryReport) -> Self {
        let parts = report.parts.into_iter().map(|(name, bytes)| (name.to_owned(), bytes as u64));
        Self {
            limit_bytes: report.limit as u64,
            used_bytes: report.used as u64,
            pressure: report.pressure.as_str().to_owned(),
            parts: parts.collect(),
            rejections: report.rejections,
        }
    }
}

impl NodeMemory {
    /// Removes the parts that are known only if the shards respond.
    pub(super) fn omit_shard_parts(&mut self) {
        for part in ["log_cache", "dedup", "partitions", "other"] {
            self.parts.remove(part);
        }
    }
}

impl MetricWriter {
    pub(super) fn memory(&mut self, memory: &NodeMemory) {
        self.gauge("sprawl_memory_limit_bytes", "Memory limit of the node", memory.limit_bytes);
        self.gauge("sprawl_memory_used_bytes", "Memory in use under the limit", memory.used_bytes);
        let parts = memory.parts.iter().map(|(name, bytes)| (name, Gauge(*bytes)));
        self.family(("sprawl_memory_part_bytes", "Memory in use, by part"), "part", parts);
        let help = "Requests rejected for lack of memory";
        self.counter("sprawl_memory_rejections", help, memory.rejections);
    }
}
