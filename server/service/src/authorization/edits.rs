//! Changes of the access policy, which the operations on roles, users, tokens and quotas share.
//!
//! # Stored form
//!
//! The policy has one cluster setting `access.KIND.HASH` per role, user, token and quota, and
//! `access.revision`. A token is `sprawl_ID_SECRET` (16 and 64 hexadecimal digits), stored as the
//! SHA-256 of the secret's text. From level 7, a rotated token also holds the count and time of its
//! rotations, and the hash and end of each previous secret. A password is stored as SCRAM-SHA-256
//! and -512 verifiers, each with a 32-byte salt and 16,384 iterations, of its UTF-8 without
//! `SASLprep`.

use sprawl_core::cluster::access::{AccessChange, AccessEdit, AccessPolicy};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::error::{AccessError, Refused};

use super::Access;
use crate::ServiceError;

/// The maximum number of attempts while other nodes change the policy.
const ATTEMPTS_MAX: usize = 20;

impl Access<'_> {
    /// Commits the edit that `decide` derives from the current policy, and returns its other
    /// result. `decide` runs again if the policy changes first. The caller must be authorized.
    pub(crate) async fn edit<T>(
        self,
        mut decide: impl FnMut(&AccessPolicy) -> Result<(AccessEdit, T), ServiceError>,
    ) -> Result<T, ServiceError> {
        self.service.await_first_level().await;
        self.service.catch_up_view().await;
        // Edits from one node would otherwise make each other retry.
        let _turn = self.state.edits.lock().await;
        let concurrent = ServiceError::from(Refused::Access(AccessError::Concurrent));
        for _ in 0..ATTEMPTS_MAX {
            let view = self.service.view();
            let (edit, result) = decide(view.settings.access())?;
            let change = AccessChange { revision: view.settings.access().revision, edit };
            match self.service.change_metadata(ControlRequest::Access(change)).await {
                Err(error) if error == concurrent => {}
                outcome => return outcome.map(|()| result),
            }
        }
        Err(concurrent)
    }
}
