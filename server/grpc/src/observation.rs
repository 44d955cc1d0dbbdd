//! The counters, log line and server span of a call.

use std::sync::atomic::Ordering::Relaxed;

use axum::http::HeaderMap;
use opentelemetry::trace::{SpanBuilder, SpanKind, Status, TraceContextExt as _};
use opentelemetry::{Context, KeyValue};
use sprawl_server_service::Service;
use sprawl_server_service::telemetry::context::TraceHeaders;
use tokio::time::Instant;
use tonic::Code;

use crate::error::code_name;

/// The codes that OpenTelemetry's conventions count as errors of the server.
const SERVER_ERRORS: [Code; 5] =
    [Code::Unknown, Code::DeadlineExceeded, Code::Internal, Code::Unavailable, Code::DataLoss];

/// A call in progress, which is recorded when this is dropped.
pub(crate) struct Observation {
    service: Service,
    method: &'static str,
    began: Instant,
    /// The context with the call's span, if it has one.
    pub(crate) context: Context,
    /// The outcome. Until it is set, the call counts as cancelled.
    code: Code,
}

impl Observation {
    pub(crate) fn begin(service: &Service, method: &'static str) -> Self {
        service.grpc_statistics().open_calls.fetch_add(1, Relaxed);
        let service = service.clone();
        let began = Instant::now();
        Self { service, method, began, context: Context::new(), code: Code::Cancelled }
    }

    /// Starts a span that continues the trace in the call's metadata, if traces are on.
    pub(crate) fn trace(&mut self, grpc_service: &'static str, metadata: &HeaderMap) {
        let Some(tracer) = sprawl_server_service::telemetry::tracer() else { return };
        let pairs = metadata.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
        let parent = TraceHeaders::find(pairs).context().unwrap_or_default();
        let span = SpanBuilder::from_name(format!("{grpc_service}/{}", self.method));
        let span = span.with_kind(SpanKind::Server).with_attributes([
            KeyValue::new("rpc.system", "grpc"),
            KeyValue::new("rpc.service", grpc_service),
            KeyValue::new("rpc.method", self.method),
        ]);
        self.context = parent.with_span(span.start_with_context(tracer, &parent));
    }

    pub(crate) fn end(mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        let method = self.method;
        let code = code_name(self.code);
        let duration = self.began.elapsed();
        let statistics = self.service.grpc_statistics();
        statistics.record(method, code, duration);
        statistics.open_calls.fetch_sub(1, Relaxed);
        tracing::debug!(method, code, micros = duration.as_micros() as u64, "gRPC call completed");
        if self.context.has_active_span() {
            let span = self.context.span();
            span.set_attribute(KeyValue::new("rpc.grpc.status_code", self.code as i64));
            if SERVER_ERRORS.contains(&self.code) {
                span.set_status(Status::error(""));
            }
            span.end();
        }
    }
}
