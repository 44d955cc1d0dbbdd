//! Encodes metrics as OTLP's `ExportMetricsServiceRequest`.
//!
//! The SDK exports only what it has aggregated itself, and accepts no finished histogram.

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value};
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value;
use opentelemetry_proto::tonic::metrics::v1::{self as otlp, AggregationTemporality};
use opentelemetry_proto::tonic::resource::v1::Resource;
use prost::Message as _;

use super::openmetrics::{Family, Histogram, Labels};

/// The start of counting and the time of the scrape, in nanoseconds since the Unix epoch.
type Times = (u64, u64);

/// Encodes one request with all families.
pub(super) fn encode(
    resource: &opentelemetry_sdk::Resource,
    families: &[Family<'_>],
    times: Times,
) -> Vec<u8> {
    let attributes = resource.iter().map(|(key, value)| attribute(key.as_str(), &value.as_str()));
    let resource = Resource { attributes: attributes.collect(), ..Default::default() };
    let (name, version) = (super::NAME.to_owned(), crate::VERSION.to_owned());
    let scope_metrics = vec![otlp::ScopeMetrics {
        scope: Some(InstrumentationScope { name, version, ..Default::default() }),
        metrics: families.iter().map(|family| metric(family, times)).collect(),
        ..Default::default()
    }];
    let metrics =
        otlp::ResourceMetrics { resource: Some(resource), scope_metrics, ..Default::default() };
    ExportMetricsServiceRequest { resource_metrics: vec![metrics] }.encode_to_vec()
}

fn metric(family: &Family<'_>, times: Times) -> otlp::Metric {
    let aggregation_temporality = AggregationTemporality::Cumulative.into();
    let numbers = family.numbers.iter().map(|(labels, value)| number_point(labels, value, times));
    let data = match family.kind {
        "histogram" => {
            let series = family.histograms.iter();
            let points = series.map(|(labels, value)| histogram_point(labels, value, times));
            let data_points = points.collect();
            Data::Histogram(otlp::Histogram { data_points, aggregation_temporality })
        }
        "counter" => {
            let data_points = numbers.collect();
            Data::Sum(otlp::Sum { data_points, aggregation_temporality, is_monotonic: true })
        }
        _ => Data::Gauge(otlp::Gauge { data_points: numbers.collect() }),
    };
    let (name, description) = (family.name.to_owned(), family.help.clone());
    otlp::Metric { name, description, data: Some(data), ..Default::default() }
}

fn number_point(labels: &Labels<'_>, value: &str, (start, time): Times) -> otlp::NumberDataPoint {
    let as_double = |_| Value::AsDouble(value.parse().unwrap_or(f64::NAN));
    otlp::NumberDataPoint {
        attributes: attributes(labels),
        start_time_unix_nano: start,
        time_unix_nano: time,
        value: Some(value.parse().map_or_else(as_double, Value::AsInt)),
        ..Default::default()
    }
}

/// Converts a histogram. OTLP's bucket counts are not cumulative, and its last bound is implied.
fn histogram_point(
    labels: &Labels<'_>,
    histogram: &Histogram,
    (start, time): Times,
) -> otlp::HistogramDataPoint {
    let mut point = otlp::HistogramDataPoint {
        attributes: attributes(labels),
        start_time_unix_nano: start,
        time_unix_nano: time,
        sum: Some(histogram.sum),
        ..Default::default()
    };
    for &(bound, cumulative) in &histogram.buckets {
        point.bucket_counts.push(cumulative.saturating_sub(point.count));
        point.count = cumulative;
        if bound.is_finite() {
            point.explicit_bounds.push(bound);
        }
    }
    point
}

fn attributes(labels: &Labels<'_>) -> Vec<KeyValue> {
    labels.iter().map(|(name, value)| attribute(name, value)).collect()
}

fn attribute(key: &str, value: &str) -> KeyValue {
    let value = AnyValue { value: Some(any_value::Value::StringValue(value.to_owned())) };
    KeyValue { key: key.to_owned(), value: Some(value), ..Default::default() }
}
