//! Health probes and Prometheus metrics.

pub(crate) mod health;
pub(crate) mod http_metrics;
pub(crate) mod metrics;
