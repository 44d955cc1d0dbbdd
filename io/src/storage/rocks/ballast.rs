//! Space for the remedies of a file system that another program has filled (rule X2).
//!
//! The reserve is only a rule that the node keeps. The ballast is an allocated file, which is
//! released when the space runs out. It has no name, so that a restart finds its space free.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::space;

const BALLAST_BYTES: u64 = 8 << 20;
/// The size of all entries that may go into the reserve before the disk has room again.
const ALLOWANCE_BYTES: u64 = BALLAST_BYTES / 4;
/// The space that stays free for the index, whose flush precedes the deletion of a file.
const INDEX_BYTES: u64 = 2 << 20;

#[derive(Debug)]
pub(super) struct Ballast {
    folder: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    file: Option<File>,
    /// The used part of the allowance.
    borrowed: u64,
}

impl Ballast {
    pub(super) fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), state: Mutex::default() }
    }

    /// Takes the ballast back if it fits twice into `room`, the free space above the reserves.
    pub(super) fn refill(&self, room: u64) {
        let mut state = self.lock();
        if room >= 2 * BALLAST_BYTES {
            // The node works without ballast, and the next call tries again.
            *state =
                State { file: state.file.take().or_else(|| self.allocate().ok()), borrowed: 0 };
        }
    }

    /// Whether a write may go into the reserve. Releases the ballast if its space is needed.
    pub(super) fn lend(&self, bytes: u64, makes_room: bool) -> bool {
        let free = || space::of_disk(&self.folder).map_or(0, |disk| disk.capacity - disk.used);
        let mut state = self.lock();
        state.file.take_if(|_| free() < BALLAST_BYTES);
        let borrowed = state.borrowed + if makes_room { 0 } else { bytes };
        let fits =
            bytes <= BALLAST_BYTES && borrowed <= ALLOWANCE_BYTES && free() >= INDEX_BYTES + bytes;
        if fits {
            state.borrowed = borrowed;
        }
        fits
    }

    /// Whether consumers may still write. The second half of the allowance is left to a purge.
    pub(super) fn has_room(&self) -> bool {
        self.lend(0, false) && self.lock().borrowed < ALLOWANCE_BYTES / 2
    }

    fn allocate(&self) -> io::Result<File> {
        let path = self.folder.with_extension("ballast");
        let file = File::create(&path)?;
        fs::remove_file(path)?;
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, BALLAST_BYTES)?;
        Ok(file)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
