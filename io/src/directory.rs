//! Durable and private directory entries. A new file or directory survives a power failure only
//! once its parent has been synced.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

/// The mode of a directory that only its owner can use.
pub(crate) const PRIVATE_MODE: u32 = 0o700;
/// The bits of a mode that admit the group and other users.
const SHARED_BITS: u32 = 0o077;
/// The bit of a mode that marks a directory for all users, such as `/tmp`.
const STICKY_BIT: u32 = 0o1000;

/// Creates a directory and its missing ancestors durably, for their owner alone. Blocks on the
/// disk.
///
/// # Errors
///
/// Fails if a directory cannot be created or synced.
pub fn create(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    DirBuilder::new().recursive(true).mode(PRIVATE_MODE).create(path)?;
    // An existing directory may have been created a moment ago, without a sync.
    path.ancestors().take(missing.max(1)).try_for_each(sync_parent)
}

/// Closes an existing file or directory to all users but its owner. Blocks on the disk.
///
/// # Errors
///
/// Fails if it belongs to another user, or is a directory for all users.
pub(crate) fn make_private(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & SHARED_BITS == 0 {
        return Ok(());
    }
    if mode & STICKY_BIT != 0 {
        return Err(io::Error::other("it is a directory for all users"));
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !SHARED_BITS))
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
