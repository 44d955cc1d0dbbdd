//! The size of each segment file, and how much of it the index still refers to.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::files::FileId;
use super::table::{BufferedTable, Key, Table, TableError, decode, encode};

/// The use of one file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileUsage {
    pub(super) bytes: u64,
    /// The total size of the extents in the rows that name the file.
    pub(super) live_bytes: u64,
    /// Whether the file holds deleted entries, checkpoints or metadata.
    pub(super) has_deleted: bool,
}

/// The use of all files.
#[derive(Debug, Default)]
pub(super) struct UsageMap {
    files: BTreeMap<FileId, FileUsage>,
    /// The files whose use has changed since it was last saved.
    changed: BTreeSet<FileId>,
}

impl UsageMap {
    pub(super) fn load(table: &dyn Table) -> Result<Self, TableError> {
        let mut files = BTreeMap::new();
        for entry in table.range(Key::File(FileId(0))..=Key::File(FileId(u64::MAX))) {
            if let (Key::File(id), value) = entry? {
                let mut usage: FileUsage = decode(&value)?;
                // A crash during an install leaves copies that no row names, so no deletion
                // would ever mark the file.
                usage.has_deleted |= id.is_packed() && usage.live_bytes < usage.bytes;
                files.insert(id, usage);
            }
        }
        Ok(Self { files, changed: BTreeSet::new() })
    }

    pub(super) fn get(&self, id: FileId) -> Option<FileUsage> {
        self.files.get(&id).copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (FileId, FileUsage)> {
        self.files.iter().map(|(id, usage)| (*id, *usage))
    }

    /// Returns the use of a file for changing it. An unknown file is added.
    pub(super) fn update(&mut self, id: FileId) -> &mut FileUsage {
        self.changed.insert(id);
        self.files.entry(id).or_default()
    }

    /// The changed files that no row names.
    pub(super) fn unused(&self) -> impl Iterator<Item = FileId> {
        self.changed.iter().copied().filter(|id| self.files[id].live_bytes == 0)
    }

    /// Writes the changes to `table`. Forgets and returns the files that no row names, if they
    /// are complete.
    pub(super) fn save(
        &mut self,
        table: &mut BufferedTable,
        is_complete: impl Fn(FileId) -> bool,
    ) -> Vec<FileId> {
        let is_unused =
            |id: &FileId, usage: &mut FileUsage| usage.live_bytes == 0 && is_complete(*id);
        let unused: Vec<FileId> = self.files.extract_if(.., is_unused).map(|(id, _)| id).collect();
        for id in std::mem::take(&mut self.changed) {
            if let Some(usage) = self.files.get(&id) {
                table.put(Key::File(id), encode(usage));
            }
        }
        unused.iter().for_each(|id| table.delete(Key::File(*id)));
        unused
    }
}
