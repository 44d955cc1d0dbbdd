//! The errors of archive work. Each is displayed as one line, for logs and health reports.

use sprawl_core::broker::log::BadEntry;
use sprawl_core::error::Refused;

use super::ArchiveReadError;
use super::encrypted::{ArchiveKeyError, NO_ROOT_KEY};
use super::objects::ObjectError;

/// The reason why an operation on the archive failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArchiveError {
    #[error("the node has not joined a cluster yet")]
    NoCluster,
    #[error("the partition is not in this node's metadata")]
    UnknownPartition,
    #[error("the cluster has not chosen its object store yet")]
    StoreNotChosen,
    /// The controller did not accept this node's object store as the cluster's.
    #[error(transparent)]
    StoreRefused(Refused),
    #[error(
        "this node uses another object store than its cluster, or the store was emptied: \
         configure the same store and prefix as on the other nodes, or copy all objects into this \
         one; if they are permanently lost, run `sprawlctl archive adopt`"
    )]
    WrongStore,
    #[error("{}", NO_ROOT_KEY)]
    NoRootKey,
    #[error(transparent)]
    Key(#[from] ArchiveKeyError),
    #[error("there is nothing to archive")]
    NothingToArchive,
    /// A read of the local log failed, for a reason other than corruption.
    #[error("{0}")]
    Disk(String),
    /// Compaction could not decode an archived entry.
    #[error(transparent)]
    BadEntry(#[from] BadEntry),
    #[error(transparent)]
    Read(#[from] ArchiveReadError),
    #[error("failed to copy a restored segment from the archive of its source: {0}")]
    Copy(ArchiveReadError),
    #[error("object store request failed: {0}")]
    Request(ObjectError),
    #[error("failed to look up the object {name}: {error}")]
    Lookup { name: String, error: ObjectError },
    #[error("failed to read the object {name}: {error}")]
    Download { name: String, error: ObjectError },
    #[error("failed to upload the object {name}: {error}")]
    Upload { name: String, error: ObjectError },
    #[error("the object {name} read back differs from what was uploaded")]
    ReadBackDiffers { name: String },
    #[error("failed to delete the object {name}: {error}")]
    Delete { name: String, error: ObjectError },
}

impl From<ArchiveError> for ObjectError {
    /// Reports the error of a layer above the store as a failed request.
    fn from(error: ArchiveError) -> Self {
        let is_missing_key = match &error {
            ArchiveError::NoRootKey => true,
            ArchiveError::Key(error) => error.is_missing_key(),
            ArchiveError::Upload { error, .. } => matches!(error, Self::MissingKey(_)),
            _ => false,
        };
        match is_missing_key {
            true => Self::MissingKey(error.to_string()),
            false => Self::Failed(error.to_string()),
        }
    }
}
