//! HTTP request metrics: counts by route and status, and latency by route.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use sprawl_server_service::statistics::snapshot::{Family, Histogram, Series};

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
                    RouteStats { counts: BTreeMap::new(), latencies: Histogram::new(&BUCKETS) };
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

    /// Returns the request counts and the latencies.
    pub(crate) fn families(&self) -> [Family; 2] {
        let mut counts = Vec::new();
        let mut latencies = Vec::new();
        for (route, stats) in &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            for (status, &count) in &stats.counts {
                let labels = vec![("route", route.clone()), ("status", status.to_string())];
                counts.push((labels, count.into()));
            }
            latencies.push((vec![("route", route.clone())], stats.latencies.clone()));
        }
        let help = "HTTP requests served, by route and status";
        let counts = Family::new("sprawl_http_requests", help, Series::Counters(counts));
        let help = "Time from receiving the request headers to the response, by route";
        let name = "sprawl_http_request_duration_seconds";
        [counts, Family::new(name, help, Series::Histograms(latencies))]
    }
}
