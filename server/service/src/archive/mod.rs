//! The archive in the object store: listing it, backups, restores and its keys.

pub mod archives;
pub mod backup;
pub mod copy_status;
pub mod encryption;
pub mod restore;
pub(crate) mod restore_access;
