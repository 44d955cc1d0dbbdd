//! The file that holds the pages of task tables while they are not in memory.
//!
//! It is never synced, and is deleted at each start. Its pages are encrypted with a key that only
//! this process knows, so the file holds no plaintext, and a damaged page is never used.
//! The cipher is AES-256-GCM, because processors accelerate it and a job reads a page per row.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use sprawl_core::cipher::KEY_BYTES;
use sprawl_core::tasks::PageStore;

use crate::memory::{self, TASK_TABLES};

/// The unit in which space is allocated.
const BLOCK_BYTES: usize = 1 << 10;
/// The number of low bits of an address that hold the page's length. The others hold its block.
const LENGTH_BITS: u32 = 28;

/// The scratch file of one process.
#[derive(Debug)]
pub(super) struct PageFile {
    path: PathBuf,
    key: LessSafeKey,
    state: Mutex<Space>,
}

#[derive(Debug, Default)]
struct Space {
    /// `None` while no page is stored.
    file: Option<File>,
    /// The first blocks of the free slots, by their number of blocks.
    free: BTreeMap<u64, Vec<u64>>,
    blocks: u64,
    pages: u64,
    /// The number of writes, which is the nonce.
    writes: u64,
    is_failing: bool,
}

impl PageFile {
    /// Removes the file of an earlier process. The new one is created by the first write.
    pub(super) fn new(path: PathBuf) -> io::Result<Self> {
        fs::remove_file(&path).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        })?;
        let mut secret = [0; KEY_BYTES];
        getrandom::fill(&mut secret).map_err(|error| io::Error::other(error.to_string()))?;
        let key = UnboundKey::new(&AES_256_GCM, &secret).expect("a key of 256 bits");
        Ok(Self { path, key: LessSafeKey::new(key), state: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, Space> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn store(&self, space: &mut Space, page: &[u8]) -> io::Result<u64> {
        let length = page.len() + MAX_TAG_LEN + NONCE_LEN;
        if length >> LENGTH_BITS > 0 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        if space.file.is_none() {
            let mut options = File::options();
            options.read(true).write(true).create(true).truncate(true).mode(0o600);
            space.file = Some(options.open(&self.path)?);
        }
        let free = space.free.entry(slot_blocks(length)).or_default();
        let block = free.last().copied().unwrap_or(space.blocks);
        let address = block << LENGTH_BITS | length as u64;
        let mut nonce = [0; NONCE_LEN];
        let mut sealed = Vec::with_capacity(length);
        space.writes += 1;
        nonce[..8].copy_from_slice(&space.writes.to_le_bytes());
        sealed.extend_from_slice(page);
        let once = Nonce::assume_unique_for_key(nonce);
        let place = Aad::from(address.to_le_bytes());
        self.key.seal_in_place_append_tag(once, place, &mut sealed).expect("a page below 64 GiB");
        sealed.extend_from_slice(&nonce);
        let file = space.file.as_ref().expect("the file was opened");
        file.write_all_at(&sealed, block * BLOCK_BYTES as u64)?;
        if free.pop().is_none() {
            space.blocks += slot_blocks(length);
        }
        space.pages += 1;
        Ok(address)
    }

    fn decrypt(&self, address: u64, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let (body, nonce) = sealed.split_last_chunk_mut::<NONCE_LEN>()?;
        let once = Nonce::assume_unique_for_key(*nonce);
        let place = Aad::from(address.to_le_bytes());
        let length = self.key.open_in_place(once, place, body).ok()?.len();
        sealed.truncate(length);
        Some(sealed)
    }
}

impl PageStore for PageFile {
    fn write(&self, page: &[u8]) -> Option<u64> {
        let mut space = self.lock();
        let stored = self.store(&mut space, page);
        if let Err(error) = &stored
            && !space.is_failing
        {
            tracing::warn!(%error, "cannot write task state to disk; keeping it in memory");
        }
        space.is_failing = stored.is_err();
        stored.ok()
    }

    fn read(&self, address: u64) -> Option<Bytes> {
        let (block, length) = split(address);
        let mut sealed = vec![0; length];
        let read =
            self.lock().file.as_ref()?.read_exact_at(&mut sealed, block * BLOCK_BYTES as u64);
        let open =
            |()| self.decrypt(address, sealed).ok_or_else(|| io::Error::other("it is corrupt"));
        let page = read.and_then(open);
        page.inspect_err(|error| tracing::error!(%error, "cannot read a page of task state"))
            .map(Bytes::from)
            .ok()
    }

    fn allowance(&self, wanted: usize) -> usize {
        memory::table_allowance(wanted)
    }

    fn on_table_resized(&self, before: usize, after: usize) {
        TASK_TABLES.replace(before, after);
    }

    fn free(&self, address: u64) {
        let (block, length) = split(address);
        let mut space = self.lock();
        space.free.entry(slot_blocks(length)).or_default().push(block);
        space.pages -= 1;
        if space.pages == 0 {
            *space = Space { writes: space.writes, ..Space::default() };
            // If this fails, the next write truncates the file, and the next start removes it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn split(address: u64) -> (u64, usize) {
    (address >> LENGTH_BITS, (address % (1 << LENGTH_BITS)) as usize)
}

/// Rounds up to one of four sizes per power of two, so that freed slots are used again.
fn slot_blocks(length: usize) -> u64 {
    let blocks = length.div_ceil(BLOCK_BYTES) as u64;
    blocks.next_multiple_of((blocks.next_power_of_two() / 8).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_encrypted_and_their_space_is_used_again() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let path = folder.path().join("pages");
        let store = PageFile::new(path.clone()).expect("a store");
        let page = b"secret".repeat(900);
        let [first, second] = [(); 2].map(|()| store.write(&page).expect("space"));
        assert_eq!(store.read(second).as_deref(), Some(&page[..]));
        let mut stored = fs::read(&path).expect("read");
        assert!(!stored.windows(6).any(|part| part == b"secret"));
        store.free(first);
        assert_eq!(store.write(&page), Some(first));

        stored[100] ^= 1;
        fs::write(&path, stored).expect("write");
        assert_eq!((store.read(first), store.read(second).is_some()), (None, true));
        [first, second].into_iter().for_each(|address| store.free(address));
        assert!(!path.exists());
    }
}
