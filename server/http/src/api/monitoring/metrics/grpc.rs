//! The traffic of the gRPC listener.

use std::sync::atomic::Ordering::Relaxed;

use super::writer::{Counter, MetricWriter};
use crate::api::{ApiState, ListenerProtocol};

impl MetricWriter {
    pub(super) fn grpc(&mut self, state: &ApiState) {
        if state.port(ListenerProtocol::Grpc).is_none() {
            return;
        }
        let counters = state.service.grpc_statistics();
        let help = "gRPC calls in progress, including open streams";
        self.gauge("sprawl_grpc_open_calls", help, counters.open_calls.load(Relaxed));
        let help = "Bytes received from gRPC clients";
        self.counter("sprawl_grpc_received_bytes", help, counters.received_bytes.load(Relaxed));
        let help = "Bytes sent to gRPC clients";
        self.counter("sprawl_grpc_sent_bytes", help, counters.sent_bytes.load(Relaxed));

        let calls = counters.calls();
        let calls =
            calls.iter().map(|(&(method, code), one)| ([("method", method), ("code", code)], one));
        let counts = calls.clone().map(|(labels, one)| (labels, Counter(one.calls)));
        self.labelled(("sprawl_grpc_calls", "Completed gRPC calls"), counts);
        let seconds = calls.map(|(labels, one)| (labels, Counter(one.duration.as_secs_f64())));
        let help = "Total duration of completed gRPC calls, including long polls and streams";
        self.labelled(("sprawl_grpc_call_seconds", help), seconds);
    }
}
