//! Appends audit events to a file.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::Destination;
use crate::settings::AuditSettings;

/// Appends the queued events, one per line.
pub(super) async fn write_all(path: PathBuf, mut destination: Destination) {
    while let Some(batch) = destination.next_batch().await {
        let lines: Bytes =
            batch.iter().flat_map(|line| line.iter().chain(b"\n")).copied().collect();
        let write = || {
            let path = path.clone();
            let lines = lines.clone();
            async move {
                let appended = tokio::task::spawn_blocking(move || append(&path, &lines)).await;
                appended.map_err(io::Error::other).flatten().map_err(|error| error.to_string())
            }
        };
        destination.store(batch.len(), write).await;
    }
}

/// Opens the file for each write, so that a tool such as logrotate can rename it at any time.
fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    let mut file = AuditSettings::open_file(path)?;
    let before = file.metadata()?;
    if !before.is_file() {
        return file.write_all(lines);
    }
    if before.len() == 0 {
        sprawl_io::directory::sync_parent(path)?;
    }
    file.write_all(lines).and_then(|()| file.sync_data()).inspect_err(|_| {
        // The retry must not follow a partial line. If this fails too, it has the same cause.
        let _ = file.set_len(before.len());
    })
}
