//! The barrier of an MQTT session at feature level 10, where it is an update with the number 0.

use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::tasks::mqtt::{SessionRequest, Update};

impl SessionRequest {
    /// Returns the request in the form that every task reads at this feature level.
    #[must_use]
    pub fn at_level(self, level: u32) -> Self {
        match self {
            Self::Barrier { client, epoch } if level < SAFE_DEFAULTS_LEVEL => {
                Self::Update(Update {
                    client,
                    epoch,
                    sequence: 0,
                    operations: Vec::new(),
                    receive_from: 0,
                    receive_max: 0,
                })
            }
            request => request,
        }
    }

    /// Reverses [`Self::at_level`].
    pub(crate) fn upgrade(self) -> Self {
        match self {
            Self::Update(Update { client, epoch, sequence: 0, .. }) => {
                Self::Barrier { client, epoch }
            }
            request => request,
        }
    }
}
