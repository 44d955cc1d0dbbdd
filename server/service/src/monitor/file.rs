//! Loads and saves the history file. The history is expendable, so a failure is only logged. All
//! functions block.
//!
//! The file is written as `metrics-history.next`, synced and renamed. It is not part of the
//! directory format, because older releases never open it. If the file is corrupt or has an unknown
//! version, the node starts with an empty history, and replaces the file at the next save.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use sprawl_core::insight::history::History;
use sprawl_core::wire::STATE_BYTES_MAX;
use sprawl_io::encryption::{Keyring, ValueKey};

const FILE: &str = "metrics-history";
const PLACE: ValueKey<'static> = ValueKey::File(FILE);
/// The file that is written and then renamed to [`FILE`].
const NEXT_FILE: &str = "metrics-history.next";

/// Returns the saved history, or `None` if there is no usable one.
pub(super) fn load(directory: &Path, bytes_max: usize, keys: Option<&Keyring>) -> Option<History> {
    // A crash during a save leaves this file behind.
    let _ = fs::remove_file(directory.join(NEXT_FILE));
    let path = directory.join(FILE);
    let mut content = Vec::new();
    let read = File::open(&path)
        .and_then(|file| file.take(STATE_BYTES_MAX as u64).read_to_end(&mut content));
    let read = read.and_then(|_| match keys {
        Some(keys) => keys.decrypt_value(PLACE, &content.into()).map_err(io::Error::other),
        None => Ok(content.into()),
    });
    let error = match read.map(|content| History::decode(&content, bytes_max)) {
        Ok(Ok(history)) => return Some(history),
        Ok(Err(error)) => error.to_string(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => error.to_string(),
    };
    tracing::warn!(error, path = %path.display(), "ignoring the saved metrics history");
    None
}

/// Replaces the file atomically. After a failure the previous file is unchanged.
pub(super) fn save(directory: &Path, content: &[u8], keys: Option<&Keyring>) {
    let encrypted = keys.map(|keys| keys.encrypt_value(PLACE, content));
    let content = encrypted.as_deref().unwrap_or(content);
    let next = directory.join(NEXT_FILE);
    let replace = || {
        let mut file = File::create(&next)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&next, directory.join(FILE))
    };
    if let Err(error) = replace() {
        tracing::warn!(%error, "failed to save the metrics history");
        // Frees the space; the file may not exist.
        let _ = fs::remove_file(&next);
    }
}
