//! The error of a consumer's handler, which precedes the nack of its messages.

use serde::{Deserialize, Serialize};

use crate::ids::{Offset, SubscriptionId};

/// The length at which an error is cut. It fits the headroom of a dead letter (rule A7).
const ERROR_BYTES_MAX: usize = 1_024;

/// The reason for which some deliveries of one partition have failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FailureReport {
    /// The subscription or member.
    pub consumer: SubscriptionId,
    /// The `offset` and `attempt` of each ack token.
    pub deliveries: Vec<(Offset, u32)>,
    /// The error.
    pub error: String,
}

impl FailureReport {
    /// Makes an error fit a header in every protocol: one line of limited length.
    pub fn shorten(error: &str) -> String {
        error[..error.floor_char_boundary(ERROR_BYTES_MAX)].replace(char::is_control, " ")
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(self.deliveries.as_slice()) + self.error.len()
    }
}
