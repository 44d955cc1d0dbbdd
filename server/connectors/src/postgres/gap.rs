//! The failures after which a source lacks changes, and continues once an operator agrees (F6h).
//!
//! # F6h. A source passes a gap only after an operator has seen it
//!
//! A resume accepts the kind of gap that the stored failure reports, once, and only at that version
//! of the checkpoint. The tables then start as in a new source.
//!
//! *Without it:* a slot is lost, a new snapshot makes the topic look right, and an outbox lacks
//! events.

use crate::error::{ConnectorError, Gap, REASON_BYTES_MAX, one_line};
use crate::legacy::gap_remedy;

impl Gap {
    pub(super) fn error(self, cause: &str) -> ConnectorError {
        let remedy = gap_remedy(self);
        let cause = &cause[..cause.floor_char_boundary(REASON_BYTES_MAX - remedy.len())];
        ConnectorError::Fatal { reason: one_line(&format!("{cause}{remedy}")), gap: Some(self) }
    }
}
