//! The traffic of the Kafka listener.

use std::sync::atomic::Ordering::Relaxed;

use sprawl_server_service::Service;

use super::writer::{Counter, MetricWriter};

impl MetricWriter {
    pub(super) fn kafka(&mut self, service: &Service) {
        if service.cluster().kafka_address().is_none() {
            return;
        }
        let counters = service.kafka_statistics();
        let help = "Open connections of Kafka clients";
        self.gauge("sprawl_kafka_connections", help, counters.connections.load(Relaxed));
        let help = "Bytes received from Kafka clients";
        self.counter("sprawl_kafka_received_bytes", help, counters.received_bytes.load(Relaxed));
        let help = "Bytes sent to Kafka clients";
        self.counter("sprawl_kafka_sent_bytes", help, counters.sent_bytes.load(Relaxed));
        let help = "Kafka connections closed because of a malformed or oversized request";
        self.counter("sprawl_kafka_protocol_errors", help, counters.protocol_errors.load(Relaxed));
        let help = "Kafka requests and batches that exceeded a size limit of the node";
        self.counter("sprawl_kafka_too_large", help, counters.too_large.load(Relaxed));
        let help = "Kafka requests for an unsupported API or version";
        let unsupported = counters.unsupported.load(Relaxed);
        self.counter("sprawl_kafka_unsupported_requests", help, unsupported);

        let apis = counters.apis();
        let requests = apis.iter().map(|(api, one)| (*api, Counter(one.requests)));
        self.family(("sprawl_kafka_requests", "Completed Kafka requests"), "api", requests);
        let seconds = apis.iter().map(|(api, one)| (*api, Counter(one.duration.as_secs_f64())));
        let help = "Total time from Kafka requests to their responses, including long polls";
        self.family(("sprawl_kafka_request_seconds", help), "api", seconds);
    }
}
