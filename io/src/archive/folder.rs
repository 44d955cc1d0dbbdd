//! An object store backed by a directory, either shared by all nodes of a cluster or local to a
//! single node. Each object is a file, and slashes in its name become subdirectories.
//!
//! Only the node's user can read the objects. The directory itself keeps its permissions, because
//! it may hold other things.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::objects::{LISTED_MAX, ObjectError, ObjectFuture, ObjectStore};
use crate::directory::{PRIVATE_MODE, make_private};

/// Name prefix of files that are being written. No object name starts with it.
const TEMP_PREFIX: &str = ".part-";
/// Age at which a temporary file is considered abandoned, and deleted.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// An object store in a directory.
#[derive(Clone, Debug)]
pub struct Folder {
    path: Arc<Path>,
    /// Random ID that keeps this process's temporary files apart from those of other writers.
    writer: u64,
    /// Sequence number of the next temporary file.
    next: Arc<AtomicU64>,
}

impl Folder {
    /// Opens an existing directory as an object store. A missing directory is not created: if its
    /// disk is merely unmounted, that would start a second, empty store.
    ///
    /// # Errors
    ///
    /// Fails if `path` does not exist or is not a directory.
    pub fn open(path: &Path) -> io::Result<Self> {
        check_root(path)?;
        Ok(Self { path: path.into(), writer: rand::random(), next: Arc::default() })
    }

    /// Runs a file operation on the blocking thread pool.
    fn run_blocking<T: Send + 'static>(
        &self,
        name: &str,
        operation: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> ObjectFuture<'static, T> {
        let root = self.path.clone();
        let path = self.path.join(name);
        Box::pin(async move {
            let done = move || check_root(&root).and_then(|()| operation(path));
            let done = tokio::task::spawn_blocking(done).await;
            match done.map_err(io::Error::other).flatten() {
                Ok(done) => Ok(done),
                Err(error) if error.kind() == ErrorKind::NotFound => Err(ObjectError::Absent),
                Err(error) => Err(ObjectError::Failed(error.to_string())),
            }
        })
    }
}

/// Fails if the root directory is missing, as when its disk is not mounted.
fn check_root(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let folder = folder.display();
    Err(io::Error::other(format!("folder {folder} does not exist: is its disk mounted?")))
}

impl ObjectStore for Folder {
    fn kind(&self) -> &'static str {
        "folder"
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        // Processes on other machines or in other containers write to the same directory.
        let temp = format!("{TEMP_PREFIX}{:016x}-{number}", self.writer);
        let depth = name.matches('/').count();
        self.run_blocking(name, move |path| {
            let folder = path.parent().ok_or(ErrorKind::InvalidFilename)?;
            DirBuilder::new().recursive(true).mode(PRIVATE_MODE).create(folder)?;
            if let Some(outermost) = folder.ancestors().take(depth).last() {
                // This hides the objects of earlier versions. Some file systems have no modes.
                let _ = make_private(outermost);
            }
            let temp = folder.join(temp);
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temp)?;
            let written = file.write_all(&content).and_then(|()| file.sync_all());
            if let Err(error) = written.and_then(|()| fs::rename(&temp, &path)) {
                // Best effort: a leftover temporary file is never listed as an object.
                let _ = fs::remove_file(&temp);
                return Err(error);
            }
            File::open(folder)?.sync_all()?;
            // Another writer may have created these directories, and not have synced them yet.
            folder.ancestors().take(depth).try_for_each(crate::directory::sync_parent)
        })
    }

    fn get<'a>(&'a self, name: &'a str, part: Range<u64>) -> ObjectFuture<'a, (Bytes, u64)> {
        self.run_blocking(name, move |path| {
            let mut file = File::open(path)?;
            let end = file.metadata()?.len();
            file.seek(SeekFrom::Start(part.start))?;
            let mut content = Vec::new();
            file.take(part.end.saturating_sub(part.start)).read_to_end(&mut content)?;
            Ok((content.into(), end))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<String>> {
        let name_prefix = prefix.to_owned();
        let after = after.to_owned();
        self.run_blocking(prefix, move |path| {
            let mut found = BTreeSet::new();
            collect_names(&path, &name_prefix, &mut found)?;
            let names = found.into_iter().filter(|name| *name > after);
            Ok(names.take(LISTED_MAX.normal()).collect())
        })
    }

    fn list_sizes<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
    ) -> ObjectFuture<'a, Vec<(String, u64)>> {
        let root = self.path.clone();
        let name_prefix = prefix.to_owned();
        let after = after.to_owned();
        self.run_blocking(prefix, move |path| {
            // One page has all objects, because each page reads the whole directory.
            let mut found = BTreeSet::new();
            collect_names(&path, &name_prefix, &mut found)?;
            let sizes = found.into_iter().filter(|name| *name > after).filter_map(|name| {
                let size = fs::metadata(root.join(&name)).ok()?.len();
                Some((name, size))
            });
            Ok(sizes.collect::<Vec<_>>())
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.run_blocking(name, |path| match fs::remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        })
    }
}

/// Collects object names recursively. A missing directory counts as empty.
fn collect_names(folder: &Path, prefix: &str, found: &mut BTreeSet<String>) -> io::Result<()> {
    let files = match fs::read_dir(folder) {
        Ok(files) => files,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for file in files {
        let file = file?;
        let name = file.file_name();
        let Some(name) = name.to_str() else { continue };
        if name.starts_with(TEMP_PREFIX) {
            let age = file.metadata().and_then(|file| file.modified()).map(|at| at.elapsed());
            if age.is_ok_and(|age| age.is_ok_and(|age| age > ABANDONED_AFTER)) {
                // Another node may have just removed it.
                let _ = fs::remove_file(file.path());
            }
            continue;
        }
        if file.file_type()?.is_dir() {
            collect_names(&file.path(), &format!("{prefix}{name}/"), found)?;
        } else {
            found.insert(format!("{prefix}{name}"));
        }
    }
    Ok(())
}
