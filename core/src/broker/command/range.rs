//! Commands between the partitions of a topic while a key range moves.

use serde::{Deserialize, Serialize};

/// A step of a key range move.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeCommand;

/// The result of a [`RangeCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeResponse;

impl RangeCommand {
    pub(super) fn bytes(&self) -> usize {
        size_of_val(self)
    }
}
