//! The state of a query, which is never stored.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::state::{StoredRows, row_bytes};

/// The rows of a pipeline, in memory.
#[derive(Debug, Default)]
pub(super) struct MemoryRows {
    rows: BTreeMap<Bytes, Bytes>,
    bytes: usize,
}

impl MemoryRows {
    /// Applies the changes of a step.
    pub(super) fn apply(&mut self, changes: Vec<(Bytes, Option<Bytes>)>) {
        for (key, value) in changes {
            self.bytes += value.as_ref().map_or(0, |value| row_bytes(&key, value));
            let old = match value {
                Some(value) => self.rows.insert(key.clone(), value),
                None => self.rows.remove(&key),
            };
            self.bytes -= old.map_or(0, |old| row_bytes(&key, &old));
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl StoredRows for MemoryRows {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.rows.get(key).cloned()
    }

    fn seek(&self, prefix: &[u8], from: &[u8]) -> Option<(Bytes, Bytes)> {
        let mut rows = self.rows.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        let (key, value) = rows.next()?;
        key.starts_with(prefix).then(|| (key.clone(), value.clone()))
    }
}
