//! Metrics history, forecasts, anomaly detection and advice, as pure and incremental models.
//!
//! The server feeds them samples and reads their results. They affect the broker only through the
//! load reports, splits and merges that the server sends to the controller.

pub mod advice;
pub mod anomaly;
pub mod forecast;
pub mod history;
pub mod partitions;
pub mod series;
pub mod thresholds;
pub mod warnings;
