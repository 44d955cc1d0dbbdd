//! The barrier of an MQTT session at feature level 10, where it is an update with the number 0.

use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::tasks::mqtt::{SessionRequest, Update};

impl SessionRequest {
    /// Returns the form in which this feature level sends the request, if that is another one.
    pub(crate) fn downgrade(&self, level: u32) -> Option<Self> {
        let Self::Barrier { client, epoch } = self else { return None };
        (level < SAFE_DEFAULTS_LEVEL).then(|| {
            Self::Update(Update {
                client: client.clone(),
                epoch: *epoch,
                sequence: 0,
                operations: Vec::new(),
                receive_from: 0,
                receive_max: 0,
            })
        })
    }

    /// Reverses [`Self::downgrade`].
    pub(crate) fn upgrade(self) -> Self {
        match self {
            Self::Update(Update { client, epoch, sequence: 0, .. }) => {
                Self::Barrier { client, epoch }
            }
            request => request,
        }
    }
}
