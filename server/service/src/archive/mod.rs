//! The archive in the object store: listing it, backups, restores and its keys.

pub mod archives;
pub mod backup;
pub mod copy_status;
pub mod encryption;
pub mod restore;
pub(crate) mod restore_access;

use crate::Service;

/// The operations on the object store: archives, backups, restores and keys.
#[derive(Clone, Copy, Debug)]
pub struct Archives<'a> {
    service: &'a Service,
}

impl<'a> Archives<'a> {
    pub(crate) fn new(service: &'a Service) -> Self {
        Self { service }
    }
}
