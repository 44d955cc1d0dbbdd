//! The sync marker: a small file next to the database with the last synced sequence number.
//!
//! RocksDB's recovery silently truncates the WAL at the first unreadable record. The marker shows
//! how far the database must reach. It is written after each sync, so it survives a process crash,
//! and is itself synced within 100 ms, so it then survives power loss.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use crate::storage::OpenError;

/// Maximum delay before the marker file is synced.
const SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// A sequence number and its checksum. They fit in one sector, so the write is atomic.
const MARKER_BYTES: usize = 12;

/// An open sync marker file.
#[derive(Debug)]
pub(super) struct SyncMarker {
    file: Arc<File>,
    written: Arc<AtomicU64>,
    /// Whether the sync thread has been woken for a write that it has not synced yet.
    is_notified: Arc<AtomicBool>,
    /// Wakes the sync thread, which exits when this is dropped.
    wake: SyncSender<()>,
}

impl SyncMarker {
    /// Reads the last synced sequence number, or returns `None` if the file does not exist.
    pub(super) fn read(path: &Path) -> Result<Option<u64>, OpenError> {
        let failed = |reason: &str| {
            let path = path.display();
            OpenError::Failed(format!("the sync marker {path} {reason}"))
        };
        let bytes = match std::fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(&format!("cannot be read: {error}"))),
        };
        let bytes: [u8; MARKER_BYTES] =
            bytes.try_into().map_err(|_| failed("has the wrong length; nothing was changed"))?;
        let number = u64::from_le_bytes(*bytes.first_chunk().expect("the marker has 12 bytes"));
        if bytes != encode(number) {
            return Err(failed("is corrupt; nothing was changed"));
        }
        Ok(Some(number))
    }

    /// Durably creates the marker of a new database. Must precede the creation of the database.
    pub(super) fn create(path: &Path) -> io::Result<()> {
        let next = path.with_extension("synced.next");
        let mut file = File::create(&next)?;
        file.write_all(&encode(0))?;
        file.sync_all()?;
        std::fs::rename(&next, path)?;
        path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
    }

    /// Opens the marker for writing, and starts its sync thread.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = Arc::new(OpenOptions::new().write(true).open(path)?);
        let written = Arc::new(AtomicU64::new(0));
        let is_notified = Arc::new(AtomicBool::new(false));
        let (wake, woken) = sync_channel(1);
        let syncer = MarkerSyncer {
            file: file.clone(),
            written: written.clone(),
            is_notified: is_notified.clone(),
        };
        let thread = std::thread::Builder::new().name("sprawl-note".to_owned());
        thread.spawn(move || {
            let mut synced = 0;
            // A failed sync is retried.
            while syncer.is_behind(synced) || woken.recv().is_ok() {
                // Writes during this wait share one sync, and send no further wakeup.
                if woken.recv_timeout(SYNC_INTERVAL) == Err(RecvTimeoutError::Disconnected) {
                    break;
                }
                synced = syncer.sync(synced);
            }
        })?;
        Ok(Self { file, written, is_notified, wake })
    }

    /// Records that all writes up to `sequence` are synced. The first nonzero value is synced
    /// immediately, because a marker of 0 denotes a partly created database.
    pub(super) fn write(&self, sequence: u64) -> io::Result<()> {
        self.file.write_all_at(&encode(sequence), 0)?;
        if self.written.swap(sequence, Ordering::AcqRel) == 0 && sequence > 0 {
            self.file.sync_data()?;
        }
        if !self.is_notified.swap(true, Ordering::AcqRel) {
            // Cannot fail: the thread lives as long as `self`, and no wakeup is pending.
            let _ = self.wake.try_send(());
        }
        Ok(())
    }

    /// Syncs the marker file now.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// The state of the thread that syncs the marker.
struct MarkerSyncer {
    file: Arc<File>,
    written: Arc<AtomicU64>,
    is_notified: Arc<AtomicBool>,
}

impl MarkerSyncer {
    fn is_behind(&self, synced: u64) -> bool {
        self.written.load(Ordering::Acquire) != synced
    }

    /// Syncs the marker if it has changed since `synced`. Returns the value that is now durable.
    fn sync(&self, synced: u64) -> u64 {
        // Any later write wakes the thread again.
        self.is_notified.store(false, Ordering::Release);
        let last = self.written.load(Ordering::Acquire);
        if last != synced
            && let Err(error) = self.file.sync_data()
        {
            tracing::warn!(%error, "failed to fsync the sync marker");
            return synced;
        }
        last
    }
}

fn encode(sequence: u64) -> [u8; MARKER_BYTES] {
    let mut bytes = [0; MARKER_BYTES];
    let number = sequence.to_le_bytes();
    bytes[..8].copy_from_slice(&number);
    bytes[8..].copy_from_slice(&crc32c::crc32c(&number).to_le_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_round_trips_and_rejects_corrupt_content() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let path = folder.path().join("db.synced");
        assert_eq!(SyncMarker::read(&path).expect("read"), None);
        SyncMarker::create(&path).expect("create");
        assert_eq!(SyncMarker::read(&path).expect("read"), Some(0));
        let marker = SyncMarker::open(&path).expect("open");
        for number in [1, 300, u64::MAX] {
            marker.write(number).expect("write");
            assert_eq!(SyncMarker::read(&path).expect("read"), Some(number));
        }
        marker.sync().expect("sync");
        for bad in [&b""[..], b"short", b"not twelve bytes", b"twelve bytes"] {
            std::fs::write(&path, bad).expect("write");
            assert!(SyncMarker::read(&path).is_err(), "{bad:?}");
        }
    }
}
