//! Writes a set of files, so that a failure leaves no partial set behind.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};

use crate::random;

/// A file to write. It has no `Debug`, because it may hold a secret.
pub(crate) struct NewFile {
    /// The path, relative to the security directory.
    pub(super) path: String,
    text: String,
    mode: u32,
}

impl NewFile {
    /// Describes a file that anybody may read.
    pub(super) fn public(path: impl Into<String>, text: String) -> Self {
        Self { path: path.into(), text, mode: 0o644 }
    }

    /// Describes a file that only its owner may read.
    pub(crate) fn secret(path: impl Into<String>, text: String) -> Self {
        Self { path: path.into(), text, mode: 0o600 }
    }

    fn write_new(&self, path: &Path) -> io::Result<()> {
        if let Some(parent) = path.parent() {
            sprawl_io::directory::create(parent)?;
        }
        let mut file = File::options().write(true).create_new(true).mode(self.mode).open(path)?;
        let written = file.write_all(self.text.as_bytes()).and_then(|()| file.sync_all());
        written.inspect_err(|_| drop(fs::remove_file(path)))
    }
}

/// Creates all files in `dir`, or none. If one exists, the error ends with `remedy`.
pub(crate) fn create(dir: &Path, files: &[NewFile], remedy: &str) -> anyhow::Result<()> {
    let paths: Vec<PathBuf> = files.iter().map(|file| dir.join(&file.path)).collect();
    if let Some(existing) = paths.iter().find(|path| path.symlink_metadata().is_ok()) {
        bail!("{} already exists, so nothing was written; {remedy}", existing.display());
    }
    write_all(files, &paths)?;
    sync_parents(&paths)
}

/// Replaces the files in `dir`, each atomically. A replaced file keeps its owner and permissions,
/// so that a node that runs as another user can still read it.
pub(crate) fn replace(dir: &Path, files: &[NewFile]) -> anyhow::Result<()> {
    let suffix = random::run_id()?;
    let staged: Vec<PathBuf> =
        files.iter().map(|file| dir.join(format!("{}.{suffix}.new", file.path))).collect();
    write_all(files, &staged)?;
    let paths: Vec<PathBuf> = files.iter().map(|file| dir.join(&file.path)).collect();
    let pairs = || staged.iter().zip(&paths);
    let replaced = pairs()
        .try_for_each(|(from, to)| copy_access(to, from))
        .and_then(|()| pairs().try_for_each(|(from, to)| fs::rename(from, to)));
    replaced
        .inspect_err(|_| remove(&staged))
        .with_context(|| format!("cannot replace the files in {}", dir.display()))?;
    sync_parents(&paths)
}

/// Quotes a path or URL for a POSIX shell, if it needs that.
pub(super) fn shell_word(text: &str) -> String {
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:,@".contains(c)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn write_all(files: &[NewFile], paths: &[PathBuf]) -> anyhow::Result<()> {
    for (written, (file, path)) in files.iter().zip(paths).enumerate() {
        let result = file.write_new(path).inspect_err(|_| remove(&paths[..written]));
        result.with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

fn copy_access(old: &Path, new: &Path) -> io::Result<()> {
    let Ok(old) = old.metadata() else { return Ok(()) };
    chown(new, Some(old.uid()), Some(old.gid()))?;
    fs::set_permissions(new, old.permissions())
}

/// Removes files after a failure. The first error is the one to report.
fn remove(paths: &[PathBuf]) {
    paths.iter().for_each(|path| drop(fs::remove_file(path)));
}

fn sync_parents(paths: &[PathBuf]) -> anyhow::Result<()> {
    let mut parents: Vec<&Path> = paths.iter().filter_map(|path| path.parent()).collect();
    parents.dedup();
    parents.into_iter().try_for_each(|parent| {
        let synced = File::open(parent).and_then(|folder| folder.sync_all());
        synced.with_context(|| format!("cannot sync {}", parent.display()))
    })
}
