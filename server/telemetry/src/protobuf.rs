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

use sprawl_server_formats::metrics::{Family, Histogram, Labels, Number, Series};

/// The start of counting and the time of the scrape, in nanoseconds since the Unix epoch.
#[derive(Clone, Copy)]
pub(super) struct Times {
    pub(super) start: u64,
    pub(super) scrape: u64,
}

/// Encodes one request with all families that have a series.
pub(super) fn encode(
    resource: &opentelemetry_sdk::Resource,
    families: &[Family],
    times: Times,
) -> Vec<u8> {
    let attributes = resource.iter().map(|(key, value)| attribute(key.as_str(), &value.as_str()));
    let resource = Resource { attributes: attributes.collect(), ..Default::default() };
    let name = super::NAME.to_owned();
    let version = crate::VERSION.to_owned();
    let families = families.iter().filter(|family| !family.is_empty());
    let scope_metrics = vec![otlp::ScopeMetrics {
        scope: Some(InstrumentationScope { name, version, ..Default::default() }),
        metrics: families.map(|family| metric(family, times)).collect(),
        ..Default::default()
    }];
    let metrics =
        otlp::ResourceMetrics { resource: Some(resource), scope_metrics, ..Default::default() };
    ExportMetricsServiceRequest { resource_metrics: vec![metrics] }.encode_to_vec()
}

fn metric(family: &Family, times: Times) -> otlp::Metric {
    let aggregation_temporality = AggregationTemporality::Cumulative.into();
    let numbers = |all: &[(Labels, Number)]| {
        all.iter().map(|(labels, value)| number_point(labels, *value, times)).collect()
    };
    let data = match &family.series {
        Series::Histograms(all) => {
            let points = all.iter().map(|(labels, value)| histogram_point(labels, value, times));
            let data_points = points.collect();
            Data::Histogram(otlp::Histogram { data_points, aggregation_temporality })
        }
        Series::Counters(all) => {
            let data_points = numbers(all);
            Data::Sum(otlp::Sum { data_points, aggregation_temporality, is_monotonic: true })
        }
        Series::Gauges(all) => Data::Gauge(otlp::Gauge { data_points: numbers(all) }),
    };
    let name = family.name.to_owned();
    let description = family.help.to_owned();
    otlp::Metric { name, description, data: Some(data), ..Default::default() }
}

fn number_point(labels: &Labels, value: Number, times: Times) -> otlp::NumberDataPoint {
    let value = match value {
        Number::Integer(count) => {
            count.try_into().map_or(Value::AsDouble(count as f64), Value::AsInt)
        }
        Number::Float(value) => Value::AsDouble(value),
    };
    otlp::NumberDataPoint {
        attributes: attributes(labels),
        start_time_unix_nano: times.start,
        time_unix_nano: times.scrape,
        value: Some(value),
        ..Default::default()
    }
}

/// Converts a histogram. In OTLP, the last bound is implied.
fn histogram_point(
    labels: &Labels,
    histogram: &Histogram,
    times: Times,
) -> otlp::HistogramDataPoint {
    let bounds = histogram.buckets.iter().map(|(bound, _)| *bound);
    otlp::HistogramDataPoint {
        attributes: attributes(labels),
        start_time_unix_nano: times.start,
        time_unix_nano: times.scrape,
        sum: Some(histogram.sum),
        count: histogram.count(),
        bucket_counts: histogram.buckets.iter().map(|(_, count)| *count).collect(),
        explicit_bounds: bounds.filter(|bound| bound.is_finite()).collect(),
        ..Default::default()
    }
}

fn attributes(labels: &Labels) -> Vec<KeyValue> {
    labels.iter().map(|(name, value)| attribute(name, value)).collect()
}

fn attribute(key: &str, value: &str) -> KeyValue {
    let value = AnyValue { value: Some(any_value::Value::StringValue(value.to_owned())) };
    KeyValue { key: key.to_owned(), value: Some(value), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_keep_their_types_and_empty_metrics_are_left_out() {
        let mut waits = Histogram::new(&[0.5]);
        [0.5, 1.0, 1.0].into_iter().for_each(|value| waits.observe(value));
        let labels = vec![("note", "x\"\n".to_owned())];
        let families = [
            Family::new("sent", "", Series::Counters(vec![(labels, Number::Integer(7))])),
            Family::new("unused", "", Series::Gauges(Vec::new())),
            Family::new("load", "", Series::Gauges(vec![(Vec::new(), Number::Float(2.0))])),
            Family::new("wait", "", Series::Histograms(vec![(Vec::new(), waits)])),
        ];
        let resource = opentelemetry_sdk::Resource::builder_empty().build();
        let bytes = encode(&resource, &families, Times { start: 1, scrape: 2 });
        let request = ExportMetricsServiceRequest::decode(&*bytes).expect("a valid request");
        let metrics = &request.resource_metrics[0].scope_metrics[0].metrics;
        let data: Vec<_> = metrics.iter().filter_map(|metric| metric.data.as_ref()).collect();
        let [Data::Sum(sent), Data::Gauge(load), Data::Histogram(wait)] = data[..] else {
            panic!("{data:?}")
        };
        assert_eq!(sent.data_points[0].value, Some(Value::AsInt(7)));
        assert_eq!(sent.data_points[0].attributes, [attribute("note", "x\"\n")]);
        assert_eq!(load.data_points[0].value, Some(Value::AsDouble(2.0)));
        let wait = &wait.data_points[0];
        assert_eq!((wait.sum, wait.count), (Some(2.5), 3));
        assert_eq!((&wait.explicit_bounds, &wait.bucket_counts), (&vec![0.5], &vec![1, 2]));
    }
}
