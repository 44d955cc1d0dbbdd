//! The memory of the dedup windows.

use sprawl_core::broker::DedupUsage;

use super::writer::MetricWriter;

impl MetricWriter {
    pub(super) fn dedup(&mut self, usage: DedupUsage) {
        self.gauge("sprawl_dedup_bytes", "Estimated memory of the dedup windows", usage.bytes);
        self.gauge("sprawl_dedup_max_bytes", "Memory budget of the dedup windows", usage.bytes_max);
        let help = "Message ids that were forgotten early to meet the memory budget";
        self.counter("sprawl_dedup_evicted_ids", help, usage.evicted_ids);
    }
}
