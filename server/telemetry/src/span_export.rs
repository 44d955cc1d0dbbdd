//! The export of spans: the SDK's batch processor and OTLP exporter, wrapped to count lost spans.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use opentelemetry::trace::TracerProvider as _;
use opentelemetry::{Context, InstrumentationScope};
use opentelemetry_otlp::{Protocol, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SdkTracer, SdkTracerProvider, Span, SpanData,
    SpanExporter, SpanProcessor,
};

use super::client::Collector;
use super::config::{BatchSettings, TelemetryError};
use super::status::{ExportStatus, WarningLimit};

/// The tracer, and the pipeline behind it.
#[derive(Debug)]
pub(super) struct SpanExport {
    pub(super) tracer: SdkTracer,
    provider: SdkTracerProvider,
    counters: Arc<SpanCounters>,
}

#[derive(Debug)]
struct SpanCounters {
    status: ExportStatus,
    queued: AtomicUsize,
    exported: AtomicU64,
    /// Spans that found the queue full, or whose export failed.
    dropped: AtomicU64,
}

impl SpanExport {
    pub(super) fn start(
        Collector { endpoint, client }: Collector,
        settings: BatchSettings,
        resource: Resource,
    ) -> Result<Self, TelemetryError> {
        let BatchSettings { sampler, delay, queue_max, batch_max } = settings;
        let exporter = opentelemetry_otlp::SpanExporter::builder()
            .with_http()
            .with_http_client(client)
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(endpoint.url.as_str())
            .with_timeout(endpoint.timeout)
            .build()
            .map_err(|error| TelemetryError::Start(error.to_string()))?;
        let status = ExportStatus::new("traces", endpoint.display_url());
        let (queued, exported, dropped) = Default::default();
        let counters = Arc::new(SpanCounters { status, queued, exported, dropped });
        let batching = BatchConfigBuilder::default()
            .with_scheduled_delay(delay)
            .with_max_queue_size(queue_max)
            .with_max_export_batch_size(batch_max);
        let exporter = CountingExporter { inner: exporter, counters: counters.clone() };
        let processor = CountingProcessor {
            inner: BatchSpanProcessor::new(exporter, batching.build()),
            counters: counters.clone(),
            queue_max,
            warnings: WarningLimit::default(),
        };
        let provider = SdkTracerProvider::builder().with_sampler(sampler).with_resource(resource);
        let provider = provider.with_span_processor(processor).build();
        let scope = InstrumentationScope::builder(super::NAME).with_version(crate::VERSION).build();
        Ok(Self { tracer: provider.tracer_with_scope(scope), provider, counters })
    }

    pub(super) fn status(&self) -> &ExportStatus {
        &self.counters.status
    }

    /// Returns the numbers of exported and of dropped spans.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.counters.exported.load(Relaxed), self.counters.dropped.load(Relaxed))
    }

    /// Exports the queued spans. Returns whether the attempt ended within `wait`.
    pub(super) fn stop(&self, wait: Duration) -> bool {
        self.provider.shutdown_with_timeout(wait).is_ok()
    }
}

/// Drops and counts the spans that would overflow the queue. The SDK does not report their number.
#[derive(Debug)]
struct CountingProcessor {
    inner: BatchSpanProcessor,
    counters: Arc<SpanCounters>,
    queue_max: usize,
    warnings: WarningLimit,
}

impl SpanProcessor for CountingProcessor {
    fn on_start(&self, span: &mut Span, context: &Context) {
        self.inner.on_start(span, context);
    }

    fn on_end(&self, span: SpanData) {
        if self.counters.queued.fetch_add(1, Relaxed) < self.queue_max {
            return self.inner.on_end(span);
        }
        self.counters.queued.fetch_sub(1, Relaxed);
        let dropped = self.counters.dropped.fetch_add(1, Relaxed) + 1;
        if self.warnings.allows() {
            tracing::warn!(dropped, "the span queue is full; dropping spans");
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.inner.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.inner.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

/// Records the outcome of each export.
#[derive(Debug)]
struct CountingExporter {
    inner: opentelemetry_otlp::SpanExporter,
    counters: Arc<SpanCounters>,
}

impl SpanExporter for CountingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let count = batch.len();
        let counters = &self.counters;
        counters.queued.fetch_sub(count, Relaxed);
        let result = self.inner.export(batch).await;
        match &result {
            Ok(()) => counters.status.on_success(),
            Err(OTelSdkError::InternalFailure(reason)) => counters.status.on_failure(reason),
            Err(error) => counters.status.on_failure(error),
        }
        let counter = if result.is_ok() { &counters.exported } else { &counters.dropped };
        counter.fetch_add(count as u64, Relaxed);
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}
