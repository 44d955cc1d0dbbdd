//! Encryption at rest: the state of this node's keys, and their rotation.

use sprawl_core::cluster::access::ClusterAccess;
use sprawl_io::encryption::{ArchiveKeysStatus, EncryptionError, KeyringStatus};

use super::Archives;
use crate::authorization::Need;
use crate::{Caller, ServiceError};

/// The keys of a node that encrypts its data.
#[derive(Debug)]
pub struct EncryptionStatus {
    /// The keys of this node's data directory.
    pub local: KeyringStatus,
    /// `None` without an object store.
    pub archive: Option<ArchiveKeysStatus>,
}

impl Archives<'_> {
    /// Returns the state of this node's keys, or `None` if encryption is off.
    pub fn encryption_status(
        self,
        caller: &Caller,
    ) -> Result<Option<EncryptionStatus>, ServiceError> {
        self.service.access().authorize(caller, Need::Cluster(ClusterAccess::Monitor))?;
        let node = self.service.node();
        let archive = node.archive().and_then(|archive| archive.keys());
        Ok(node.encryption().map(|keyring| EncryptionStatus { local: keyring.status(), archive }))
    }

    /// Reloads this node's root keys, and creates new keys for later writes and uploads.
    pub async fn rotate_encryption_keys(self, caller: &Caller) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::Cluster(ClusterAccess::Admin))?;
        let node = self.service.node().clone();
        // Spawned, so that a client that disconnects does not leave the rotation half done.
        let rotated = tokio::spawn(async move { node.rotate_encryption_keys().await }).await;
        rotated.map_err(|_| ServiceError::timed_out())?.map_err(|error| match error {
            EncryptionError::Io(_) | EncryptionError::Archive(_) => {
                ServiceError::Unavailable(error.to_string())
            }
            error => ServiceError::Conflict(error.to_string()),
        })
    }
}
