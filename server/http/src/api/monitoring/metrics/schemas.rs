//! The schema registry, and the validation of messages.

use sprawl_server_service::Service;

use super::writer::MetricWriter;

impl MetricWriter {
    pub(super) fn schemas(&mut self, service: &Service) {
        let stats = service.schemas().statistics();
        self.gauge("sprawl_schema_subjects", "Subjects in the schema registry", stats.subjects);
        self.gauge("sprawl_schemas", "Schemas in the schema registry", stats.schemas);
        self.gauge("sprawl_schema_stored_bytes", "Size of the registered schemas", stats.bytes);
        let help = "Messages that were valid under the subject that their topic requires";
        self.counter("sprawl_schema_accepted_messages", help, stats.accepted);
        let help = "Messages that were invalid under the subject that their topic requires";
        self.counter("sprawl_schema_rejected_messages", help, stats.rejected);
        let help = "Registered schemas that were parsed because they were not cached";
        self.counter("sprawl_schema_cache_misses", help, stats.cache_misses);
    }
}
