//! An object store backed by a directory, either shared by all nodes of a cluster or local to a
//! single node. Each object is a file, and slashes in its name become subdirectories.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::objects::{Awaited, LISTED_MAX, ObjectError, Objects};

/// Name prefix of files that are being written. No object name starts with it.
const UNFINISHED: &str = ".part-";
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
    /// Opens an existing directory. It is never created, because under an unmounted disk that would
    /// start a second, empty store.
    ///
    /// # Errors
    ///
    /// Fails if `path` does not exist or is not a directory.
    pub fn open(path: &Path) -> io::Result<Self> {
        is_there(path)?;
        Ok(Self { path: path.into(), writer: rand::random(), next: Arc::default() })
    }

    /// Runs a file operation on the blocking thread pool.
    fn apart<T: Send + 'static>(
        &self,
        name: &str,
        what: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> Awaited<'static, T> {
        let (root, path) = (self.path.clone(), self.path.join(name));
        Box::pin(async move {
            let done = move || is_there(&root).and_then(|()| what(path));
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
fn is_there(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let folder = folder.display();
    Err(io::Error::other(format!("folder {folder} does not exist: is its disk mounted?")))
}

impl Objects for Folder {
    fn kind(&self) -> &'static str {
        "folder"
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Awaited<'a, ()> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        // Processes on other machines or in other containers write to the same directory.
        let unfinished = format!("{UNFINISHED}{:016x}-{number}", self.writer);
        self.apart(name, move |path| {
            let folder = path.parent().ok_or(ErrorKind::InvalidFilename)?;
            fs::create_dir_all(folder)?;
            let unfinished = folder.join(unfinished);
            let mut file = File::create(&unfinished)?;
            let written = file.write_all(&content).and_then(|()| file.sync_all());
            if let Err(error) = written.and_then(|()| fs::rename(&unfinished, &path)) {
                // Best effort: a leftover temporary file is never listed as an object.
                let _ = fs::remove_file(&unfinished);
                return Err(error);
            }
            File::open(folder)?.sync_all()
        })
    }

    fn get<'a>(&'a self, name: &'a str, part: Range<u64>) -> Awaited<'a, (Bytes, u64)> {
        self.apart(name, move |path| {
            let mut file = File::open(path)?;
            let end = file.metadata()?.len();
            file.seek(SeekFrom::Start(part.start))?;
            let mut content = Vec::new();
            file.take(part.end.saturating_sub(part.start)).read_to_end(&mut content)?;
            Ok((content.into(), end))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> Awaited<'a, Vec<String>> {
        let (begins, after) = (prefix.to_owned(), after.to_owned());
        self.apart(prefix, move |path| {
            let mut found = BTreeSet::new();
            gather(&path, &begins, &mut found)?;
            let names = found.into_iter().filter(|name| *name > after);
            Ok(names.take(LISTED_MAX).collect())
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> Awaited<'a, ()> {
        self.apart(name, |path| match fs::remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        })
    }
}

/// Collects object names recursively. A missing directory counts as empty.
fn gather(folder: &Path, prefix: &str, found: &mut BTreeSet<String>) -> io::Result<()> {
    let files = match fs::read_dir(folder) {
        Ok(files) => files,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for file in files {
        let file = file?;
        let name = file.file_name();
        let Some(name) = name.to_str() else { continue };
        if name.starts_with(UNFINISHED) {
            let age = file.metadata().and_then(|file| file.modified()).map(|at| at.elapsed());
            if age.is_ok_and(|age| age.is_ok_and(|age| age > ABANDONED_AFTER)) {
                // Another node may have just removed it.
                let _ = fs::remove_file(file.path());
            }
            continue;
        }
        if file.file_type()?.is_dir() {
            gather(&file.path(), &format!("{prefix}{name}/"), found)?;
        } else {
            found.insert(format!("{prefix}{name}"));
        }
    }
    Ok(())
}
