//! The numbers of a lane's batches, for the `Sprawl-Writer` header. A partition remembers the
//! generated ids of a lane's newest batch, however much other traffic it gets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::batch::Batch;
use crate::transport::Request;

pub(super) struct WriterLane {
    /// The producer's id prefix.
    name: String,
    /// The number of ids that the producer's lanes have taken.
    lane_ids: Arc<AtomicU64>,
    id: u64,
    /// The number of the current batch.
    number: u64,
}

impl WriterLane {
    pub(super) fn new(name: String, lane_ids: Arc<AtomicU64>) -> Self {
        let id = lane_ids.fetch_add(1, Ordering::Relaxed) + 1;
        Self { name, lane_ids, id, number: 1 }
    }

    /// Adds the header to a request of the current batch.
    pub(super) fn label(&self, request: Request, batch: &Batch) -> Request {
        if batch.has_resend() {
            // The node would take the resent id for one of this batch.
            return request;
        }
        request.with_header("sprawl-writer", format!("{}/{}/{}", self.name, self.id, self.number))
    }

    /// Moves past a batch whose messages all have their outcomes.
    pub(super) fn finish(&mut self, batch: &Batch) {
        if batch.has_unknown_outcome() {
            // A higher number would make the partitions forget ids that the application may resend.
            *self = Self::new(self.name.clone(), self.lane_ids.clone());
        } else {
            self.number += 1;
        }
    }
}
