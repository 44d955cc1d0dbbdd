//! Corruption of single entries and values, while a store may be running on the volume.
//!
//! It spares the frames' headers and the index, without which the store refuses to open.

use std::sync::Arc;

use bytes::Bytes;
use sprawl_io::storage::segments::{FileId, Key, MARKER_FILE};

use super::{LENGTH_BYTES, SimVolume, VolumeState};

/// The corruption of a stored entry and of its length prefix.
#[derive(Clone, Copy)]
pub(crate) enum EntryDamage<'a> {
    /// They read as zeros.
    Zeroed,
    /// Reads fail. In a file that recovery may replay, they read as zeros instead, because the read
    /// of a frame's header includes the first entries.
    Unreadable,
    /// As much of another entry as fits is written over them.
    Replaced(&'a [u8]),
}

impl SimVolume {
    /// Damages every copy of an entry that the sync marker covers, except those inside one of the
    /// `later` entries: a block of survivors contains whole entries.
    pub(crate) fn damage_entry(&self, entry: &[u8], later: &[&Bytes], damage: EntryDamage<'_>) {
        let mut guard = self.lock();
        let state = &mut *guard;
        // After a power loss, rule X3 holds only up to the durable marker.
        let marker = &mut state.inodes[state.names[MARKER_FILE]];
        let cached = marker.content().to_vec();
        marker.overwrite(0, &cached);
        let stored = with_length(entry);
        let mut replacement = match damage {
            EntryDamage::Zeroed | EntryDamage::Unreadable => Vec::new(),
            EntryDamage::Replaced(other) => with_length(other),
        };
        replacement.resize(stored.len(), 0);
        let prefixes: Vec<&[u8]> =
            later.iter().filter_map(|it| Some(&it[..positions(it, &stored).next()?])).collect();
        for (name, &inode) in &state.names {
            let is_readable = !matches!(damage, EntryDamage::Unreadable) || state.is_replayed(name);
            let inode = &mut state.inodes[inode];
            let content = inode.content();
            let is_own = |at: &usize| !prefixes.iter().any(|it| content[..*at].ends_with(it));
            for position in positions(content, &stored).filter(is_own).collect::<Vec<_>>() {
                if is_readable {
                    inode.overwrite(position, &replacement);
                } else {
                    inode.make_unreadable(position..position + stored.len());
                }
            }
        }
    }

    /// Replaces a value in the table. Returns `None` if the table does not hold `old`.
    pub(crate) fn damage_value(&self, key: Key, old: &Bytes, new: Bytes) -> Option<()> {
        let mut state = self.lock();
        let value =
            Arc::make_mut(&mut state.table).get_mut(&key).filter(|value| **value == *old)?;
        *value = new;
        Some(())
    }
}

impl VolumeState {
    /// Whether recovery may read a file, because it is a log file and the table knows no later one.
    fn is_replayed(&self, name: &str) -> bool {
        let Some(id) = FileId::parse(name).filter(|id| !id.is_packed()) else { return false };
        let next = self.table.range(Key::File(FileId(id.0 + 1))..).next();
        !matches!(next, Some((Key::File(later), _)) if !later.is_packed())
    }
}

fn with_length(entry: &[u8]) -> Vec<u8> {
    let length: [u8; LENGTH_BYTES] = (entry.len() as u32).to_le_bytes();
    [&length[..], entry].concat()
}

fn positions<'a>(content: &'a [u8], part: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    let windows = content.windows(part.len()).enumerate();
    windows.filter(move |(_, window)| window[0] == part[0] && *window == part).map(|(at, _)| at)
}
