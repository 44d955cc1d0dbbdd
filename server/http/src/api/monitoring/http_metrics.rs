//! HTTP request metrics: counts by route and status, and latency by route.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::histogram::Histogram;

/// Upper bounds of the latency histogram buckets, in seconds.
const BUCKETS: [f64; 12] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0];

/// Request counts and latencies. Labels are the router's route patterns, so their number is
/// bounded.
#[derive(Debug, Default)]
pub(crate) struct HttpMetrics(Mutex<BTreeMap<String, RouteStats>>);

#[derive(Debug)]
struct RouteStats {
    counts: BTreeMap<u16, u64>,
    latencies: Histogram,
}

impl HttpMetrics {
    /// Records one response.
    pub(crate) fn record(&self, route: &str, status: u16, latency: Duration) {
        let mut stats = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let stats = match stats.get_mut(route) {
            Some(known) => known,
            None => {
                let new =
                    RouteStats { counts: BTreeMap::new(), latencies: Histogram::new(BUCKETS) };
                stats.entry(route.to_owned()).or_insert(new)
            }
        };
        *stats.counts.entry(status).or_default() += 1;
        stats.latencies.observe(latency.as_secs_f64());
    }

    /// Returns response counts by status class (the first digit of the status).
    pub(crate) fn counts_by_class(&self) -> BTreeMap<u16, u64> {
        let stats = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut classes = BTreeMap::new();
        for (status, count) in stats.values().flat_map(|route| &route.counts) {
            *classes.entry(status / 100).or_default() += count;
        }
        classes
    }

    /// Writes the metrics in Prometheus format.
    pub(crate) fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let stats = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let help = "HTTP requests served, by route and status";
        let name = "sprawl_http_requests";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (route, stats) in &*stats {
            for (status, count) in &stats.counts {
                let labels = [("route", route.as_str()), ("status", &status.to_string())];
                let member: MetricEncoder = family.encode_family(&labels)?;
                ConstCounter::new(*count).encode(member)?;
            }
        }
        let help = "Time from receiving the request headers to the response, by route";
        let name = "sprawl_http_request_duration_seconds";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (route, stats) in &*stats {
            stats.latencies.encode(family.encode_family(&[("route", route.as_str())])?)?;
        }
        Ok(())
    }
}

/// Adapts a `MetricSource` to a Prometheus collector for one scrape.
#[derive(Debug)]
pub(crate) struct Scrape<T>(pub(crate) T);

impl<T: MetricSource> Collector for Scrape<T> {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        self.0.write(&mut encoder)
    }
}

/// A set of metrics that can be written in Prometheus format.
pub(crate) trait MetricSource: fmt::Debug + Send + Sync + 'static {
    /// Writes all metrics.
    fn write(&self, encoder: &mut DescriptorEncoder) -> fmt::Result;
}
