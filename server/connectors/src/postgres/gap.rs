//! The failures after which a source lacks changes, and continues once an operator agrees (F6h).
//!
//! # F6h. A source passes a gap only after an operator has seen it
//!
//! A resume accepts the kind of gap that the stored failure reports, once, and only at that version
//! of the checkpoint. The tables then start as in a new source.
//!
//! *Without it:* a slot is lost, a new snapshot makes the topic look right, and an outbox lacks
//! events.

use sprawl_core::tasks::connectors::Gap;

use crate::error::{ConnectorError, REASON_BYTES_MAX, one_line};

impl ConnectorError {
    pub(super) fn gap(gap: Gap, cause: &str) -> Self {
        let remedy = gap.remedy();
        let cause = &cause[..cause.floor_char_boundary(REASON_BYTES_MAX - remedy.len())];
        Self::Fatal { reason: one_line(&format!("{cause}{remedy}")), gap: Some(gap) }
    }
}
