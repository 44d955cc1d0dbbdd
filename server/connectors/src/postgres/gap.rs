//! The failures after which a source lacks changes, and continues once an operator agrees (F6h).
//!
//! The node stores a failure as its text, so the remedy at its end also tells its kind.
//!
//! # F6h. A source passes a gap only after an operator has seen it
//!
//! A resume accepts the kind of gap that the stored failure reports, once, and only at that version
//! of the checkpoint. The tables then start as in a new source.
//!
//! *Without it:* a slot is lost, a new snapshot makes the topic look right, and an outbox lacks
//! events.

use crate::error::{ConnectorError, REASON_BYTES_MAX};

/// The extent of the missing changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Gap {
    /// The slot or the publication is of no more use.
    AllTables,
    /// Tables were outside the publication for some time.
    SomeTables,
}

impl Gap {
    pub(super) fn error(self, cause: &str) -> ConnectorError {
        let remedy = self.remedy();
        let cause = &cause[..cause.floor_char_boundary(REASON_BYTES_MAX - remedy.len())];
        ConnectorError::fatal(format!("{cause}{remedy}"))
    }

    /// Returns the gap that the text of a failure reports, if any.
    pub(super) fn of_failure(reason: &str) -> Option<Self> {
        [Self::AllTables, Self::SomeTables].into_iter().find(|gap| reason.ends_with(gap.remedy()))
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::AllTables => {
                "; resume the connector to accept the loss and start all tables anew"
            }
            Self::SomeTables => {
                "; resume the connector to accept the loss and start the table anew"
            }
        }
    }
}
