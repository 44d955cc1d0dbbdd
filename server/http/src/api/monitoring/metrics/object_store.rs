//! Object store metrics: requests, transferred bytes and the last backup.

use std::collections::BTreeMap;

use serde::Serialize;
use sprawl_core::time::WallTime;
use sprawl_io::archive::RequestCounts;
use utoipa::ToSchema;

use super::writer::{Counter, MetricWriter};

/// Object store usage.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ObjectStore {
    /// Requests by operation: `put`, `get`, `list` or `remove`.
    #[schema(value_type = BTreeMap<String, u64>)]
    requests: BTreeMap<&'static str, u64>,
    /// Bytes uploaded.
    bytes_sent: u64,
    /// Bytes downloaded.
    bytes_read: u64,
}

impl From<RequestCounts> for ObjectStore {
    fn from(usage: RequestCounts) -> Self {
        let RequestCounts { put, get, list, remove, bytes_sent, bytes_read } = usage;
        let requests = [("put", put), ("get", get), ("list", list), ("remove", remove)].into();
        Self { requests, bytes_sent, bytes_read }
    }
}

impl MetricWriter {
    pub(super) fn backups(&mut self, time: Option<WallTime>, failing: usize) {
        let help = "Backup schedules whose latest backup has failed or is overdue";
        self.gauge("sprawl_backup_schedules_failing", help, failing as u64);
        let help = "Unix time of the cluster's last complete backup; 0 if it has had none";
        self.gauge("sprawl_backup_timestamp_seconds", help, time.map_or(0, |time| time.0 / 1_000));
    }

    pub(super) fn object_store(&mut self, usage: &ObjectStore) {
        let requests =
            usage.requests.iter().map(|(operation, count)| (*operation, Counter(*count)));
        let title = ("sprawl_object_requests", "Requests to the object store, by operation");
        self.family(title, "operation", requests);
        let help = "Bytes sent to the object store";
        self.counter("sprawl_object_sent_bytes", help, usage.bytes_sent);
        let help = "Bytes read from the object store";
        self.counter("sprawl_object_read_bytes", help, usage.bytes_read);
    }
}
