//! Measures disk usage.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::storage::Usage;

/// The unit of `st_blocks` in bytes, on every file system.
const BLOCK_BYTES: u64 = 512;

/// The usage of the whole file system that holds `path`.
pub(super) fn of_disk(path: &Path) -> io::Result<Usage> {
    let stats = rustix::fs::statvfs(path)?;
    // As in the percentage of `df`, blocks that are reserved for root are neither used nor free.
    let used = stats.f_blocks.saturating_sub(stats.f_bfree) * stats.f_frsize;
    let free = stats.f_bavail * stats.f_frsize;
    Ok(Usage { used, capacity: used + free })
}

/// The allocated size of the files in a directory. It can exceed their length, because files are
/// preallocated.
pub(super) fn of_folder(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(path)? {
        match entry?.metadata() {
            Ok(metadata) => bytes += metadata.blocks() * BLOCK_BYTES,
            // The file was deleted after it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

/// Returns the usage with the higher fill ratio.
pub(super) fn fuller(a: Usage, b: Usage) -> Usage {
    let share = |own: Usage, other: Usage| u128::from(own.used) * u128::from(other.capacity);
    if share(a, b) > share(b, a) { a } else { b }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuller_compares_fill_ratios() {
        let usage = |used, capacity| Usage { used, capacity };
        assert_eq!(fuller(usage(1, 10), usage(2, 10)), usage(2, 10));
        assert_eq!(fuller(usage(9, 10), usage(80, 100)), usage(9, 10));
        assert_eq!(fuller(usage(5, 0), usage(1, 10)), usage(5, 0), "zero capacity counts as full");
        let most = usage(u64::MAX, u64::MAX);
        assert_eq!(fuller(most, usage(1, 2)), most);
    }

    #[test]
    fn folder_usage_is_the_allocated_size_of_its_files() {
        let folder = tempfile::tempdir().expect("create temp dir");
        assert_eq!(of_folder(folder.path()).expect("folder usage"), 0);
        std::fs::write(folder.path().join("file"), vec![7; 100_000]).expect("write");
        let bytes = of_folder(folder.path()).expect("folder usage");
        assert!((100_000..1 << 20).contains(&bytes), "{bytes}");
        let disk = of_disk(folder.path()).expect("disk usage");
        assert!(disk.used <= disk.capacity, "{disk:?}");
    }
}
