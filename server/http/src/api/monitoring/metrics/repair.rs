//! The scrubber, and the repair of damaged entries.

use sprawl_server_service::cluster::repair::DamageReport;

use super::writer::MetricWriter;

impl MetricWriter {
    pub(super) fn repair(&mut self, report: &DamageReport) {
        let DamageReport { replicas, repairs, scrubber, .. } = report;
        let entries: u64 = replicas.iter().map(|replica| replica.entries).sum();
        self.gauge("sprawl_damaged_entries", "Entries that this node cannot read", entries);
        let lost = replicas.iter().flat_map(|replica| &replica.lost);
        let lost: u64 = lost.map(|it| it.entries.end.0 - it.entries.start.0).sum();
        self.gauge("sprawl_lost_entries", "Damaged entries of which no replica has a copy", lost);
        let help = "Entries that repairs copied from other replicas";
        self.counter("sprawl_repaired_entries", help, repairs.copied);
        let help = "Entries whose loss an operator accepted";
        self.counter("sprawl_salvaged_entries", help, repairs.given_up);
        self.counter("sprawl_scrubbed_bytes", "Bytes that the scrubber verified", scrubber.bytes);
        self.counter("sprawl_scrub_passes", "Completed passes of the scrubber", scrubber.passes);
    }
}
