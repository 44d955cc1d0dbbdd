//! OpenTelemetry: traces and metrics over OTLP/HTTP, configured by the `OTEL_*` variables.
//!
//! Like logging, telemetry belongs to the process. It is off until [`Telemetry::start`], and a hook
//! then costs one branch. Exports run on their own threads, behind bounded queues that never block.

mod client;
mod config;
pub mod context;
mod log_writer;
pub mod metric_export;
mod protobuf;
mod span_export;
mod status;

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use opentelemetry_sdk::trace::SdkTracer;

use client::Collector;
pub use config::TelemetryError;
use config::{BatchSettings, Config, Variables, or_off};
pub use log_writer::LogWriter;
use metric_export::MetricExport;
use span_export::SpanExport;

/// The longest time for which a stopping process waits for its last exports.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(3);
/// The default service name, and the name of the instrumentation scope.
const NAME: &str = "sprawl";
const VERSION: &str = env!("CARGO_PKG_VERSION");

static SPANS: OnceLock<SpanExport> = OnceLock::new();
static METRICS: OnceLock<MetricExport> = OnceLock::new();

/// Validated telemetry settings, with a client for each signal that is on.
#[derive(Debug)]
pub struct Telemetry {
    traces: Option<(Collector, BatchSettings)>,
    metrics: Option<(Collector, Duration)>,
    attributes: Vec<(String, String)>,
}

impl Telemetry {
    /// Reads the `OTEL_*` variables. Must be called outside an async runtime.
    ///
    /// # Errors
    ///
    /// None at present: an unusable variable or file causes a warning.
    pub fn from_env() -> Result<Self, TelemetryError> {
        let Config { traces, metrics, attributes } =
            Config::read(&Variables(&|name| std::env::var_os(name)));
        let connect = |signal, endpoint| or_off(signal, Collector::new(endpoint));
        let traces = traces.and_then(|(to, batch)| Some((connect("traces", to)?, batch)));
        let metrics = metrics.and_then(|(to, interval)| Some((connect("metrics", to)?, interval)));
        Ok(Self { traces, metrics, attributes })
    }

    /// Turns the configured signals on for this process, whose node is named `node`.
    ///
    /// # Errors
    ///
    /// Fails if an exporter is already running. One that cannot be started causes a warning.
    pub fn start(self, node: &str) -> Result<(), TelemetryError> {
        let defaults = [
            KeyValue::new("service.name", NAME),
            KeyValue::new("service.version", VERSION),
            KeyValue::new("service.instance.id", node.to_owned()),
        ];
        let configured = self.attributes.into_iter().map(|(key, value)| KeyValue::new(key, value));
        let resource = Resource::builder_empty().with_detector(Box::new(TelemetryResourceDetector));
        let resource = resource.with_attributes(defaults).with_attributes(configured).build();
        let running = || TelemetryError::Start("it is already running".to_owned());
        if let Some((collector, batch)) = self.traces {
            tracing::info!(endpoint = collector.endpoint.display_url(), "exporting traces");
            let export = SpanExport::start(collector, batch, resource.clone());
            or_off("traces", export)
                .map_or(Ok(()), |export| SPANS.set(export))
                .map_err(|_| running())?;
        }
        if let Some((collector, interval)) = self.metrics {
            tracing::info!(endpoint = collector.endpoint.display_url(), "exporting metrics");
            let export = MetricExport::start(collector, interval, resource);
            or_off("metrics", export)
                .map_or(Ok(()), |export| METRICS.set(export))
                .map_err(|_| running())?;
        }
        Ok(())
    }
}

/// Exports the queued spans and metrics, and stops. Blocks for at most three seconds.
pub fn flush() {
    let deadline = Instant::now() + FLUSH_WAIT_MAX;
    let spans_ended = SPANS.get().is_none_or(|spans| spans.stop(FLUSH_WAIT_MAX));
    let left = deadline.saturating_duration_since(Instant::now());
    let metrics_ended = METRICS.get().is_none_or(|metrics| metrics.stop(left));
    if !(spans_ended && metrics_ended) {
        tracing::warn!("timed out exporting the last telemetry");
    }
}

/// Returns the tracer, if traces are on.
#[inline]
pub fn tracer() -> Option<&'static SdkTracer> {
    SPANS.get().map(|spans| &spans.tracer)
}

/// Returns the export of metrics, if it is on.
pub fn metric_export() -> Option<&'static MetricExport> {
    METRICS.get()
}

/// Returns the name of each signal that is on, and the number of its failed exports.
pub fn export_failures() -> impl Iterator<Item = (&'static str, u64)> {
    let statuses = [SPANS.get().map(SpanExport::status), METRICS.get().map(MetricExport::status)];
    statuses.into_iter().flatten().map(|status| (status.signal, status.failures()))
}

/// Returns the numbers of exported and of dropped spans, if traces are on.
pub fn span_counts() -> Option<(u64, u64)> {
    SPANS.get().map(SpanExport::counts)
}
