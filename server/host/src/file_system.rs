//! The size and the free space of a file system.

use std::path::Path;

/// Returns the usable and the free bytes of the file system that holds `path`, or zeros.
pub(super) fn space(path: &Path) -> (u64, u64) {
    let Ok(stats) = rustix::fs::statvfs(path) else { return (0, 0) };
    let usable = usable_blocks(stats.f_blocks, stats.f_bfree, stats.f_bavail);
    (usable * stats.f_frsize, stats.f_bavail * stats.f_frsize)
}

/// Leaves out the blocks that are reserved for root, as the percentage of `df` does. The storage
/// engine decides in the same way whether the disk is full.
fn usable_blocks(total: u64, unused: u64, available: u64) -> u64 {
    total.saturating_sub(unused) + available
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_blocks_are_neither_used_nor_free() {
        assert_eq!(usable_blocks(100, 100, 95), 95);
        assert_eq!(usable_blocks(100, 40, 40), 100);
        assert_eq!(usable_blocks(100, 2, 0), 98, "root has used some of its reserve");
    }
}
