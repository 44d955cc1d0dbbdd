//! Tracks lease changes during a handover, so that they can be logged for the next leader.

use super::{Deliveries, InputTime, RECORD_ITEMS_MAX};
use crate::broker::log::{ControlRecord, LeaseChange};
use crate::ids::{Offset, SubscriptionId};

impl Deliveries {
    /// Starts tracking lease changes for a leader handover. All current leases count as changed, so
    /// that they are written to the log.
    pub(crate) fn begin_handover(&mut self) {
        let leases = self.deadlines.iter().map(|(_, id, offset)| (id, *offset));
        let changed = self.changed_leases.insert(Default::default());
        leases.for_each(|(id, offset)| {
            changed.entry(id.clone()).or_default().insert(offset);
        });
    }

    pub(crate) fn end_handover(&mut self) {
        self.changed_leases = None;
    }

    /// Stops leasing messages for the rest of this leader epoch.
    pub(crate) fn pause(&mut self) {
        self.is_paused = true;
        self.touched.extend(self.available.keys().cloned());
    }

    pub(super) fn lease_changed(&mut self, id: &SubscriptionId, offset: Offset) {
        if let Some(changed) = &mut self.changed_leases {
            changed.entry(id.clone()).or_default().insert(offset);
        }
    }

    /// Returns the control records for the leases that changed since the last call.
    pub(crate) fn flush_leases(&mut self, now: InputTime) -> Vec<ControlRecord> {
        let mut records = Vec::new();
        for (id, offsets) in self.changed_leases.as_mut().map(std::mem::take).unwrap_or_default() {
            let Some(subscriber) = self.subscribers.get(&id) else { continue };
            let changes = offsets.into_iter().filter_map(|at| subscriber.lease_change(at, now));
            let changes: Vec<LeaseChange> = changes.collect();
            for chunk in changes.chunks(RECORD_ITEMS_MAX.normal()) {
                records.push(ControlRecord::Leases {
                    subscription: id.clone(),
                    changes: chunk.to_vec(),
                });
            }
        }
        records
    }
}
