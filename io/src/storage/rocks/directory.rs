//! The directory of the segment files on a real file system.

use std::fs::{self, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rustix::buffer::spare_capacity;
use rustix::io::{pread, pwritev, retry_on_intr};

use super::ballast::Ballast;
use super::space;
use crate::storage::Usage;
use crate::storage::segments::{File, FileSystem};

/// The name of the directory, within that of the database.
const SEGMENTS: &str = "segments";

/// The directory of the segment files. It counts as empty until it is created.
#[derive(Debug)]
pub(super) struct SegmentDirectory {
    path: PathBuf,
    pub(super) ballast: Option<Arc<Ballast>>,
}

impl SegmentDirectory {
    pub(super) fn of_database(database: &Path) -> Self {
        Self { path: database.join(SEGMENTS), ballast: None }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the directory durably, unless it exists.
    pub(super) fn ensure_exists(&self) -> io::Result<()> {
        fs::create_dir_all(&self.path)?;
        // A directory's name is stored in its parent, so it is the parent that needs the sync.
        self.path.parent().map_or(Ok(()), |parent| fs::File::open(parent)?.sync_all())
    }

    fn open_with(&self, name: &str, is_new: bool) -> io::Result<Arc<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(is_new).truncate(is_new);
        Ok(Arc::new(SegmentFile(options.open(self.path.join(name))?)))
    }
}

impl FileSystem for SegmentDirectory {
    fn list(&self) -> io::Result<Vec<String>> {
        match fs::read_dir(&self.path) {
            Ok(entries) => {
                entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.open_with(name, true)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.open_with(name, false)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync_names(&self) -> io::Result<()> {
        fs::File::open(&self.path)?.sync_all()
    }

    fn borrow_reserve(&self, bytes: u64, makes_room: bool) -> bool {
        self.ballast.as_ref().is_some_and(|ballast| ballast.lend(bytes, makes_room))
    }

    fn space(&self) -> io::Result<Usage> {
        space::of_disk(&self.path)
    }
}

struct SegmentFile(fs::File);

impl File for SegmentFile {
    fn read_at(&self, position: u64, length: usize) -> io::Result<Bytes> {
        let mut content = Vec::with_capacity(length);
        while content.len() < length {
            let at = position + content.len() as u64;
            if retry_on_intr(|| pread(&self.0, spare_capacity(&mut content), at))? == 0 {
                break;
            }
        }
        content.truncate(length);
        Ok(content.into())
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, position)
    }

    fn write_parts_at(&self, position: u64, parts: &[Bytes]) -> io::Result<()> {
        let end = position + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let mut parts = &mut slices[..];
        let mut at = position;
        while at < end {
            let written = retry_on_intr(|| pwritev(&self.0, parts, at))?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut parts, written);
            at += written as u64;
        }
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, length: u64) -> io::Result<()> {
        match rustix::fs::fallocate(&self.0, rustix::fs::FallocateFlags::KEEP_SIZE, 0, length) {
            Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
            result => Ok(result?),
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn allocate(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    /// Linux starts to write the dirty pages of the range, and keeps them cached while it does.
    #[cfg(target_os = "linux")]
    fn start_writeback(&self, position: u64, length: u64) {
        self.advise(position, length, rustix::fs::Advice::DontNeed);
    }

    #[cfg(target_os = "linux")]
    fn prefetch(&self, position: u64, length: u64) {
        self.advise(position, length, rustix::fs::Advice::WillNeed);
    }

    #[cfg(target_os = "linux")]
    fn disable_read_ahead(&self) {
        self.advise(0, 0, rustix::fs::Advice::Random);
    }
}

#[cfg(target_os = "linux")]
impl SegmentFile {
    fn advise(&self, position: u64, length: u64, advice: rustix::fs::Advice) {
        // This is only a hint.
        let _ = rustix::fs::fadvise(&self.0, position, std::num::NonZeroU64::new(length), advice);
    }
}
