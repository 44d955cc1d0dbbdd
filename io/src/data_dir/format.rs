//! The format number of a data directory, which keeps an older version from opening it.
//!
//! An older version would mistake a newer encoding for corruption, so the number is raised durably
//! just before the first such value is stored. Format 5 changes how entries are kept on disk and
//! has no feature level of its own, so it is raised when the database is opened.
//!
//! That happens after the read-only checks and before the migration (rule X7), so a directory that
//! fails those checks keeps its format.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};

use sprawl_core::level::{
    AGEING_LEVEL, BASE_LEVEL, GROUPS_LEVEL, KAFKA_4_LEVEL, KAFKA_LEVEL, OWNERS_LEVEL, PACKS_LEVEL,
    SAFE_DEFAULTS_LEVEL, SECURITY_LEVEL, SETTINGS_LEVEL,
};
use sprawl_core::zoo::is_planted;

use super::{
    BootHistory, FORMAT, IDENTITY_FILE, Identity, IdentityError, Name, declares_encryption,
    next_boot, parse, render,
};
use crate::storage::{Disk, Files, OpenError};

/// The highest feature level that each format may hold, starting with format 1.
const FORMAT_LEVELS: [u32; FORMAT as usize] = [
    BASE_LEVEL,
    SETTINGS_LEVEL,
    GROUPS_LEVEL,
    SECURITY_LEVEL,
    SECURITY_LEVEL,
    KAFKA_LEVEL,
    OWNERS_LEVEL,
    PACKS_LEVEL,
    KAFKA_4_LEVEL,
    AGEING_LEVEL,
    SAFE_DEFAULTS_LEVEL,
];

/// The lowest directory format that may hold data of this feature level.
///
/// # Panics
///
/// If the level is above that of the newest format.
#[must_use]
pub fn format_of_level(level: u32) -> u32 {
    let found = (1..).zip(FORMAT_LEVELS).find(|(_, highest)| level <= *highest);
    found.expect("every feature level has a directory format").0
}

/// The format that the contents of an identity file declare, if they are valid.
#[must_use]
pub fn format_of(identity_file: &[u8]) -> Option<u32> {
    parse(identity_file).ok().map(|(_, format)| format)
}

/// Raises the format in the identity file, if there is one, to at least `format`.
///
/// # Errors
///
/// Fails if the file is corrupt, or cannot be read or replaced.
pub async fn raise_format<F: Files>(files: &F, format: u32) -> Result<(), IdentityError> {
    let Some(content) = files.read(IDENTITY_FILE).await? else { return Ok(()) };
    let (identity, current) = parse(&content)?;
    if current < format {
        let history = super::history::parse(&content);
        let is_encrypted = declares_encryption(&content);
        let raised = render(&identity, &history, format, identity.clean, is_encrypted);
        files.replace(IDENTITY_FILE, raised.as_bytes()).await?;
    }
    Ok(())
}

/// The data directory of a running node, with the contents of its identity file.
pub(crate) struct Directory<D> {
    pub(crate) disk: D,
    pub(crate) identity: Identity,
    pub(crate) history: BootHistory,
    format: AtomicU32,
    /// Locked while the format is raised, which the writer of any stripe may do.
    raising: tokio::sync::Mutex<()>,
}

impl<D: Disk> Directory<D> {
    /// Loads the directory's identity and increments its boot number; see [`enter`](super::enter).
    pub(crate) async fn open(
        disk: D,
        name: &Name,
        fresh: u128,
        run: u64,
    ) -> Result<Self, IdentityError> {
        let (identity, format, history) =
            next_boot(disk.files(), name, fresh, run, disk.keyring().is_some()).await?;
        let format = format.max(D::FORMAT_MIN).into();
        Ok(Self { disk, identity, history, format, raising: tokio::sync::Mutex::new(()) })
    }

    /// Opens the stores of all stripes. New ones are recorded before anything is written to them,
    /// so that their loss is noticed (rule X9).
    pub(crate) async fn open_stripes(
        &mut self,
        wanted: usize,
    ) -> Result<Vec<D::Storage>, OpenError> {
        let stores = self.disk.open_stripes(self.identity.stripes, wanted).await?;
        assert!(stores.len() >= self.identity.stripes, "every recorded stripe is open");
        if stores.len() > self.identity.stripes {
            self.identity.stripes = stores.len();
            let written = self.write_identity(self.format.load(Ordering::Relaxed), false).await;
            written.map_err(|error| OpenError::Failed(IdentityError::Io(error).to_string()))?;
        }
        Ok(stores)
    }

    /// Raises the directory's format number, if necessary, before data of feature level `level` is
    /// stored. Only the disk writers call this. `level` is not evaluated once the directory has the
    /// newest format.
    pub(crate) async fn ensure_format(&self, level: impl FnOnce() -> u32) -> io::Result<()> {
        let current = self.format.load(Ordering::Relaxed);
        if current == FORMAT || is_planted("directory-format-not-raised") {
            return Ok(());
        }
        let format = format_of_level(level());
        if format <= current {
            return Ok(());
        }
        let _one_at_a_time = self.raising.lock().await;
        if format > self.format.load(Ordering::Relaxed) {
            self.write_identity(format, false).await?;
            self.format.store(format, Ordering::Relaxed);
            tracing::info!(
                format,
                "raised the data directory format; older versions cannot open it"
            );
        }
        Ok(())
    }

    /// Records a clean shutdown: everything that the node received is durable.
    pub(crate) async fn mark_clean_shutdown(&self) {
        if let Err(error) = self.write_identity(self.format.load(Ordering::Relaxed), true).await {
            tracing::warn!(%error, "failed to record the clean shutdown");
        }
    }

    async fn write_identity(&self, format: u32, clean: bool) -> io::Result<()> {
        let content =
            render(&self.identity, &self.history, format, clean, self.disk.keyring().is_some());
        self.disk.files().replace(IDENTITY_FILE, content.as_bytes()).await
    }
}
