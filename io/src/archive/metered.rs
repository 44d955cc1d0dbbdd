//! Counts object store requests and bytes, which determine the cost of archiving.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::objects::{ObjectFuture, ObjectStore};

/// Object store usage since the node started. Retries within the S3 client are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// Number of uploads.
    pub put: u64,
    /// Number of ranged reads.
    pub get: u64,
    /// Number of list requests.
    pub list: u64,
    /// Number of deletions.
    pub remove: u64,
    /// Bytes uploaded.
    pub bytes_sent: u64,
    /// Bytes downloaded.
    pub bytes_read: u64,
}

/// Wraps an object store and counts its requests.
#[derive(Debug)]
pub(super) struct MeteredStore {
    objects: Arc<dyn ObjectStore>,
    put: AtomicU64,
    get: AtomicU64,
    list: AtomicU64,
    remove: AtomicU64,
    bytes_sent: AtomicU64,
    bytes_read: AtomicU64,
}

fn add(count: &AtomicU64, more: u64) {
    count.fetch_add(more, Ordering::Relaxed);
}

impl MeteredStore {
    pub(super) fn new(objects: Arc<dyn ObjectStore>) -> Self {
        Self {
            objects,
            put: AtomicU64::default(),
            get: AtomicU64::default(),
            list: AtomicU64::default(),
            remove: AtomicU64::default(),
            bytes_sent: AtomicU64::default(),
            bytes_read: AtomicU64::default(),
        }
    }

    pub(super) fn requests(&self) -> RequestCounts {
        let count = |count: &AtomicU64| count.load(Ordering::Relaxed);
        RequestCounts {
            put: count(&self.put),
            get: count(&self.get),
            list: count(&self.list),
            remove: count(&self.remove),
            bytes_sent: count(&self.bytes_sent),
            bytes_read: count(&self.bytes_read),
        }
    }
}

impl ObjectStore for MeteredStore {
    fn kind(&self) -> &'static str {
        self.objects.kind()
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        add(&self.put, 1);
        add(&self.bytes_sent, content.len() as u64);
        self.objects.put(name, content)
    }

    fn get<'a>(&'a self, name: &'a str, part: Range<u64>) -> ObjectFuture<'a, (Bytes, u64)> {
        add(&self.get, 1);
        let found = self.objects.get(name, part);
        Box::pin(async move {
            let found = found.await?;
            add(&self.bytes_read, found.0.len() as u64);
            Ok(found)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<String>> {
        add(&self.list, 1);
        self.objects.list(prefix, after)
    }

    fn list_sizes<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
    ) -> ObjectFuture<'a, Vec<(String, u64)>> {
        add(&self.list, 1);
        self.objects.list_sizes(prefix, after)
    }

    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        add(&self.remove, 1);
        self.objects.remove(name)
    }
}
