//! The typed cause of a halt, for callers that act on it. [`ExitReason`] holds only its text.

use std::sync::{Arc, OnceLock};

use sprawl_core::cluster::event::Halt;
use sprawl_core::cluster::message::JoinError;

use crate::call::ExitReason;
use crate::sync::watch::WatchSender;

/// The reason why the control loop or the metadata Raft group halted a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HaltCause {
    /// The cluster does not accept the node.
    #[error("{0}")]
    Rejected(Halt),
    /// Raft failed while it was running.
    #[error("consensus on the metadata failed: {0}")]
    ConsensusFailed(String),
    /// Raft could not start or shut down.
    #[error("{0}")]
    RaftLifecycle(String),
}

impl From<JoinError> for HaltCause {
    fn from(error: JoinError) -> Self {
        Self::Rejected(Halt::Refused(error))
    }
}

/// The cause that halted a node, shared by its loops and handles.
#[derive(Clone, Debug, Default)]
pub(crate) struct HaltRecord(Arc<OnceLock<HaltCause>>);

impl HaltRecord {
    /// Halts the node, unless it is already stopping. Returns whether it did.
    pub(crate) fn halt(&self, stop: &WatchSender<Option<ExitReason>>, cause: HaltCause) -> bool {
        let reason = ExitReason::Halted(cause.to_string());
        // Recorded under the channel's lock, so that a reader of the reason also sees the cause.
        stop.set_if(|earlier| earlier.is_none() && self.0.set(cause).is_ok(), Some(reason))
    }

    pub(crate) fn cause(&self) -> Option<&HaltCause> {
        self.0.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_is_recorded_only_if_it_stops_the_node() {
        let record = HaltRecord::default();
        let cause = HaltCause::from(JoinError::Retired);
        assert!(!record.halt(&WatchSender::new(Some(ExitReason::Shutdown)), cause.clone()));
        assert_eq!(record.cause(), None);
        let stop = WatchSender::new(None);
        assert!(record.halt(&stop, cause.clone()));
        assert_eq!(record.cause(), Some(&cause));
        assert_eq!(
            stop.subscribe().get(),
            Some(ExitReason::Halted(JoinError::Retired.to_string()))
        );
    }
}
