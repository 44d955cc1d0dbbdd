//! The counters of the gRPC listener.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::Service;

/// The traffic of this node's gRPC listener since its start.
#[derive(Debug, Default)]
pub struct GrpcStatistics {
    /// The calls in progress, including open streams.
    pub open_calls: AtomicU64,
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
    /// Bounded by the number of methods times the number of status codes.
    calls: Mutex<BTreeMap<(&'static str, &'static str), CallStatistics>>,
}

/// The completed calls of one method with one status code.
#[derive(Clone, Copy, Debug, Default)]
pub struct CallStatistics {
    pub calls: u64,
    /// The total duration, including long polls and streams.
    pub duration: Duration,
}

impl GrpcStatistics {
    /// Counts a completed call.
    pub fn record(&self, method: &'static str, code: &'static str, duration: Duration) {
        let mut calls = self.calls.lock().unwrap_or_else(PoisonError::into_inner);
        let counted = calls.entry((method, code)).or_default();
        counted.calls += 1;
        counted.duration += duration;
    }

    /// Returns the counts of the completed calls, by method and status code.
    pub fn calls(&self) -> BTreeMap<(&'static str, &'static str), CallStatistics> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Service {
    /// Returns the counters of the gRPC listener.
    pub fn grpc_statistics(&self) -> &GrpcStatistics {
        &self.0.grpc
    }
}
