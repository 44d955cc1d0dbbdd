//! The markers and batches of an archived segment, which the scans of a restore read backwards.

use std::collections::BTreeSet;

use super::control::ControlRecord;
use super::delta::{DeltaKind, StateDelta};
use super::entry::{BadEntry, Record};
use super::segment::Segment;
use super::transactions::{MarkerKind, TransactionMarker};
use crate::ids::{Offset, ProducerId};

/// An entry of a producer.
#[derive(Clone, Copy, Debug)]
pub(super) enum ProducerEntry {
    Marker { kind: MarkerKind, number: u64 },
    Batch { first: Offset, end: Offset },
}

impl ProducerEntry {
    /// Reads an entry of a segment's object. Returns `None` if it belongs to no producer.
    pub(super) fn read(
        segment: &Segment,
        record: &Record,
    ) -> Result<Option<(ProducerId, Self)>, BadEntry> {
        // An earlier restore may have ended the segment before the end of its object.
        if record.header().time > segment.to || record.end() > segment.end {
            return Ok(None);
        }
        let delta = StateDelta::read(record)?;
        if let DeltaKind::Control(ControlRecord::Transaction(marker)) = &delta.kind {
            let TransactionMarker { producer, number, kind } = *marker;
            return Ok(Some((producer.writer_id(), Self::Marker { kind, number })));
        }
        let Some(batch) = delta.batch else { return Ok(None) };
        let end = record.end();
        let first = Offset(end.0 - u64::from(batch.count));
        Ok(Some((batch.writer.id, Self::Batch { first, end })))
    }
}

/// The entries of the segment that a scan is reading.
#[derive(Debug, Default)]
pub(super) struct ProducerEntries {
    entries: Vec<(ProducerId, ProducerEntry)>,
    is_rewritten: bool,
    /// The producers that have had a marker in a rewritten segment.
    marked: BTreeSet<ProducerId>,
}

impl ProducerEntries {
    /// Starts on a segment.
    pub(super) fn of(segment: &Segment) -> Self {
        Self { is_rewritten: segment.is_compacted(), ..Self::default() }
    }

    /// Whether a scan must end with this segment. Compaction by key removes markers, and so did the
    /// merges of earlier releases. A `Begin` in an older segment may thus have lost its outcome.
    pub(super) fn is_last(&self) -> bool {
        self.is_rewritten
    }

    /// Adds the next entry. In a rewritten segment, only the batches after a marker count.
    pub(super) fn push(&mut self, id: ProducerId, entry: ProducerEntry) {
        if self.is_rewritten && matches!(entry, ProducerEntry::Marker { .. }) {
            self.marked.insert(id.clone());
        }
        if !self.is_rewritten || self.marked.contains(&id) {
            self.entries.push((id, entry));
        }
    }

    /// Removes the newest entry.
    pub(super) fn pop(&mut self) -> Option<(ProducerId, ProducerEntry)> {
        self.entries.pop()
    }
}
