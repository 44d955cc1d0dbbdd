//! A data directory on a real file system: the lock file, the small files and the database
//! directory.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sprawl_core::tasks::PageStore;

use super::format::raise_format;
use super::pages::PageFile;
use crate::directory::make_private;
use crate::keyring::KEYS_FILE;
use crate::storage::rocks::{CheckedDatabase, RocksOptions, RocksStorage, Salvage};
use crate::storage::{Disk, Files, OpenError};

/// The lock file, which one process holds at a time.
const LOCK_FILE: &str = "lock";
/// The database directory.
const DATABASE: &str = "db";
/// The pages of task tables. In the database directory they count towards the disk limit.
const PAGE_FILE: &str = "tasks.pages";
/// The sync marker that the database keeps next to its directory.
const SYNC_MARKER: &str = "db.synced";
/// The entries that can hold messages, keys or the names of topics.
const CONFIDENTIAL: [&str; 5] = [DATABASE, "db.copy", "damaged", KEYS_FILE, "metrics-history"];

/// An error opening a data directory. The directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum DirError {
    /// Another process holds the directory's lock.
    #[error("the data directory {0} is in use by another process")]
    InUse(PathBuf),
    /// The directory could not be created or locked.
    #[error("cannot open the data directory {0}: {1}")]
    Io(PathBuf, io::Error),
}

/// A data directory, locked for this process until it is dropped.
#[derive(Debug)]
pub struct DataDir {
    files: Folder,
    options: RocksOptions,
    _lock: File,
}

/// The small files of a directory.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
}

impl DataDir {
    /// Creates the directory if necessary, locks it, and closes it to other users.
    ///
    /// # Errors
    ///
    /// Returns a [`DirError`] if the directory is in use or cannot be accessed.
    pub fn open(path: &Path, options: RocksOptions) -> Result<Self, DirError> {
        let failed = |error| DirError::Io(path.to_owned(), error);
        crate::directory::create(path).map_err(failed)?;
        let lock = File::create(path.join(LOCK_FILE)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(DirError::InUse(path.to_owned())),
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        close_to_other_users(path);
        Ok(Self { files: Folder { path: path.to_owned() }, options, _lock: lock })
    }

    /// Examines the database, and returns its repair unless it opens as it is. Changes nothing. A
    /// directory without a readable identity, or of another format, is left to the start.
    ///
    /// # Errors
    ///
    /// Fails if the database is damaged beyond repair.
    pub fn plan_salvage(&self) -> Result<Option<Salvage>, OpenError> {
        let identity = fs::read(self.files.path.join(super::IDENTITY_FILE)).unwrap_or_default();
        match super::parse(&identity) {
            Ok((identity, Self::FORMAT_MIN..=super::FORMAT)) => {
                Salvage::plan(&self.files.path.join(DATABASE), &self.options, identity.stripes)
            }
            Ok(_) | Err(_) => Ok(None),
        }
    }

    /// Must follow the checks: a directory that fails them keeps its format, for the previous
    /// version.
    async fn raise_to_format_min(&self) -> Result<(), OpenError> {
        let raised = raise_format(&self.files, Self::FORMAT_MIN).await;
        raised.map_err(|error| OpenError::Failed(error.to_string()))
    }
}

/// Makes the directory private. If it is not the node's own, as is common for the root of a volume,
/// makes the content that can hold messages or names private instead.
fn close_to_other_users(path: &Path) {
    if make_private(path).is_ok() {
        return;
    }
    for name in CONFIDENTIAL {
        let path = path.join(name);
        if let Err(error) = make_private(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %path.display(), %error, "cannot close the data to other users");
        }
    }
}

impl Files for Folder {
    async fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.path.join(name)) {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let next = self.path.join(format!("{name}.next"));
        let mut file = File::create(&next)?;
        if name == KEYS_FILE {
            file.set_permissions(fs::Permissions::from_mode(0o600))?;
        }
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&next, self.path.join(name))?;
        File::open(&self.path)?.sync_all()
    }

    async fn holds_data(&self) -> io::Result<bool> {
        Ok(self.path.join(DATABASE).try_exists()? || self.path.join(SYNC_MARKER).try_exists()?)
    }
}

impl Disk for DataDir {
    type Storage = RocksStorage;
    type Files = Folder;

    /// The first format with segment files.
    const FORMAT_MIN: u32 = 5;

    fn files(&self) -> &Folder {
        &self.files
    }

    async fn open(&self) -> Result<RocksStorage, OpenError> {
        let database = CheckedDatabase::check(&self.files.path.join(DATABASE), &self.options)?;
        self.raise_to_format_min().await?;
        RocksStorage::open_checked(database)
    }

    async fn open_stripes(
        &self,
        recorded: usize,
        wanted: usize,
    ) -> Result<Vec<RocksStorage>, OpenError> {
        let path = self.files.path.join(DATABASE);
        let databases = CheckedDatabase::check_stripes(&path, &self.options, recorded, wanted)?;
        self.raise_to_format_min().await?;
        databases.into_iter().map(RocksStorage::open_checked).collect()
    }

    fn page_store(&self) -> Result<Option<Arc<dyn PageStore>>, OpenError> {
        let file = PageFile::new(self.files.path.join(DATABASE).join(PAGE_FILE));
        Ok(Some(Arc::new(
            file.map_err(|error| OpenError::Failed(format!("{PAGE_FILE}: {error}")))?,
        )))
    }
}
