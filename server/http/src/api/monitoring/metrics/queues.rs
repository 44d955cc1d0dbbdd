//! Redriven and lost messages.

use sprawl_core::broker::status::QueueCounters;

use super::writer::MetricWriter;

impl MetricWriter {
    pub(super) fn queues(&mut self, counters: QueueCounters) {
        self.counter("sprawl_redriven", "Dead letters that were stored again", counters.redriven);
        let help = "Messages that retention deleted before a subscription had acknowledged them";
        self.counter("sprawl_trimmed_unacked", help, counters.trimmed_unacked);
    }
}
