//! Fuzzes the sync marker file. Any content must decode to a sequence number or be rejected.
#![no_main]

use std::path::PathBuf;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use tempfile::TempDir;

use sync_marker::SyncMarker;

/// Provides the `crate::storage` path that the included module imports from.
mod storage {
    pub(crate) use sprawl_io::storage::OpenError;
}

#[path = "../../../io/src/storage/rocks/sync_marker.rs"]
#[expect(dead_code, reason = "only reading is fuzzed")]
mod sync_marker;

static FOLDER: LazyLock<TempDir> = LazyLock::new(|| {
    let memory = PathBuf::from("/dev/shm");
    let made = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    made.expect("create temp dir")
});

fuzz_target!(|data: &[u8]| {
    read_marker(data);
    if let Some(number) = data.first_chunk::<8>() {
        let checksum = crc32c::crc32c(number).to_le_bytes();
        let sealed = [&number[..], &checksum].concat();
        assert_eq!(
            read_marker(&sealed),
            Some(u64::from_le_bytes(*number)),
            "a valid marker was rejected"
        );
    }
});

fn read_marker(content: &[u8]) -> Option<u64> {
    let path = FOLDER.path().join("synced");
    std::fs::write(&path, content).expect("write marker file");
    SyncMarker::read(&path).ok().map(|sequence| sequence.expect("the marker file exists"))
}
