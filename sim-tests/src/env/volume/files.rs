//! The file operations of the simulated volume.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use sprawl_io::storage::Usage;
use sprawl_io::storage::segments::{File, FileSystem};

use super::inode::Inode;
use super::{Operation, SimVolume, VolumeFault, injected_error};
use crate::env::threads::StorePoint;

struct SimFile {
    volume: SimVolume,
    inode: usize,
}

impl FileSystem for SimVolume {
    fn list(&self) -> io::Result<Vec<String>> {
        self.enter(StorePoint::Read)
            .atomically(Operation::Read, |state| Ok(state.names.keys().cloned().collect()))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let inode = self.enter(StorePoint::Write).atomically(Operation::Write, |state| {
            if let Some(&inode) = state.names.get(name) {
                state.inodes[inode].truncate(0, &mut state.rng);
                return Ok(inode);
            }
            if state.free_bytes() == 0 {
                return Err(ErrorKind::StorageFull.into());
            }
            let inode = state.inodes.len();
            state.inodes.push(Inode::new(state.sector_bytes));
            state.names.insert(name.to_owned(), inode);
            state.unsynced_names.push((name.to_owned(), Some(inode)));
            Ok(inode)
        })?;
        Ok(Arc::new(SimFile { volume: self.clone(), inode }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let inode = self.enter(StorePoint::Read).atomically(Operation::Read, |state| {
            state.names.get(name).copied().ok_or_else(|| ErrorKind::NotFound.into())
        })?;
        Ok(Arc::new(SimFile { volume: self.clone(), inode }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.enter(StorePoint::Remove).atomically(Operation::Write, |state| {
            state.names.remove(name).ok_or(ErrorKind::NotFound)?;
            state.unsynced_names.push((name.to_owned(), None));
            Ok(())
        })
    }

    fn sync_names(&self) -> io::Result<()> {
        self.enter(StorePoint::Sync).atomically(Operation::Sync, |state| {
            state.durable_names.clone_from(&state.names);
            state.unsynced_names.clear();
            Ok(())
        })
    }

    fn space(&self) -> io::Result<Usage> {
        self.enter(StorePoint::Read).atomically(Operation::Read, |state| {
            Ok(Usage { used: state.used_bytes(), capacity: state.capacity })
        })
    }
}

impl SimFile {
    fn write_part(&self, point: StorePoint, position: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.volume.enter(point);
        let crashes = state.begin(Operation::Write)?.is_some();
        let length = state.inodes[self.inode].content().len() as u64;
        let wanted_end = position + bytes.len() as u64;
        let mut end = wanted_end.min(length + state.free_bytes());
        if crashes {
            // A crash does not tear a sector.
            let sector_bytes = state.sector_bytes as u64;
            let reached = state.rng.range(position, wanted_end + sector_bytes);
            end = end.min(reached - reached % sector_bytes);
        }
        let written = end.saturating_sub(position) as usize;
        state.inodes[self.inode].write(position as usize, &bytes[..written]);
        if crashes {
            return Err(injected_error());
        }
        if written < bytes.len() {
            state.partial_writes += u64::from(written > 0 || point == StorePoint::PartialWrite);
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

impl File for SimFile {
    fn read_at(&self, position: u64, length: usize) -> io::Result<Bytes> {
        self.volume.enter(StorePoint::Read).atomically(Operation::Read, |state| {
            state.inodes[self.inode].read(position as usize, length)
        })
    }

    /// A write of several sectors takes two steps, between which the process may be killed.
    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        let sector_bytes = self.volume.lock().sector_bytes as u64;
        let middle = position + bytes.len() as u64 / 2;
        let boundary = (middle + 1).next_multiple_of(sector_bytes);
        let (first, rest) = bytes.split_at(bytes.len().min((boundary - position) as usize));
        self.write_part(StorePoint::Write, position, first)?;
        if rest.is_empty() {
            Ok(())
        } else {
            self.write_part(StorePoint::PartialWrite, boundary, rest)
        }
    }

    fn length(&self) -> io::Result<u64> {
        self.volume.enter(StorePoint::Read).atomically(Operation::Read, |state| {
            Ok(state.inodes[self.inode].content().len() as u64)
        })
    }

    /// Reserves nothing, like a copy-on-write file system, so a later write can still fail.
    fn allocate(&self, length: u64) -> io::Result<()> {
        self.volume.enter(StorePoint::Write).atomically(Operation::Write, |state| {
            let available = state.inodes[self.inode].content().len() as u64 + state.free_bytes();
            if length > available { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
        })
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.volume.enter(StorePoint::Write).atomically(Operation::Write, |state| {
            state.inodes[self.inode].truncate(length as usize, &mut state.rng);
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        let mut guard = self.volume.enter(StorePoint::Sync);
        let state = &mut *guard;
        let fault = state.begin(Operation::Sync)?;
        let inode = &mut state.inodes[self.inode];
        if fault == Some(VolumeFault::FailedSync) {
            inode.fail_sync(&mut state.rng);
            // With delayed allocation, a sync can also fail for lack of space.
            return Err(state.rng.pick(&[ErrorKind::Other, ErrorKind::StorageFull]).into());
        }
        if fault.is_none() || state.rng.percent(50) {
            inode.sync();
        }
        if fault.is_none() { Ok(()) } else { Err(injected_error()) }
    }
}
