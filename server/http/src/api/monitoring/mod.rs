//! Health probes, the metrics history and Prometheus metrics.

pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod http_metrics;
pub(crate) mod metrics;
#[cfg(not(madsim))]
pub(crate) mod otlp;
pub(crate) mod rates;
pub(crate) mod warnings;
mod worker_health;
