//! Durable directory entries. A new file or directory survives a power failure only once its
//! parent has been synced.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

/// Creates a directory and its missing ancestors durably. Blocks on the disk.
///
/// # Errors
///
/// Fails if a directory cannot be created or synced.
pub fn create(path: &Path) -> io::Result<()> {
    create_with_mode(path, 0o777)
}

/// Like [`create`], with the permissions of new directories.
///
/// # Errors
///
/// As for [`create`].
pub fn create_with_mode(path: &Path, mode: u32) -> io::Result<()> {
    let missing = path.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    // An existing directory may have been created a moment ago, without a sync.
    path.ancestors().take(missing.max(1)).try_for_each(sync_parent)
}

/// Syncs the directory that contains `path`. Blocks on the disk.
///
/// # Errors
///
/// Fails on an I/O error. A directory that this process can never sync, such as the unreadable or
/// read-only parent of a mount point, is skipped.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent() else { return Ok(()) };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    File::open(parent).and_then(|parent| parent.sync_all()).or_else(|error| match error.kind() {
        ErrorKind::PermissionDenied
        | ErrorKind::ReadOnlyFilesystem
        | ErrorKind::InvalidInput
        | ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}
