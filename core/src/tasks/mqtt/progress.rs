//! The stored form of a persistent session's place in the log (rule H10).

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::subscription::{DeliveryOptions, LogPosition};
use crate::ids::{Offset, PartitionId};

/// The cursors and the window of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// A partition that is missing is read from the start of each subscription.
    pub(super) cursors: Vec<LogPosition>,
    /// In the order of sending.
    pub(super) window: VecDeque<Unacknowledged>,
    pub(super) last_packet_id: u16,
}

/// A message in the window.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Unacknowledged {
    pub(super) packet_id: u16,
    pub(super) partition: PartitionId,
    pub(super) offset: Offset,
    pub(super) options: DeliveryOptions,
    /// In the stored window: whether it may have been sent. In memory: whether it was.
    pub(super) is_sent: bool,
    /// Whether the client has sent PUBREC.
    pub(super) is_received: bool,
}

impl Progress {
    pub(super) fn at(cursors: Vec<LogPosition>) -> Self {
        Self { cursors, ..Self::default() }
    }
}
