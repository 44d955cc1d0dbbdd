//! Generates message ids, and detects duplicates. The node's types for both are private, so these
//! use the same generator and hash, but a hash map of the standard library as the table.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::sync::{Mutex, PoisonError};

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use sprawl_core::digest::Digest;
use sprawl_core::ids::{IdHash, MessageId, Offset};

const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";

/// Generates ids of 128 random bits.
pub(crate) struct IdGenerator(Mutex<ChaCha12Rng>);

/// The hashes and offsets of the newest messages.
pub(crate) struct DedupWindow {
    offsets: HashMap<IdHash, Offset, BuildHasherDefault<Digest>>,
    oldest_first: VecDeque<IdHash>,
    ids_max: usize,
    next: Offset,
}

impl IdGenerator {
    /// The seed is fixed, because ids need to be unique only within one process.
    pub(crate) fn new() -> Self {
        Self(Mutex::new(ChaCha12Rng::seed_from_u64(0)))
    }

    /// Returns a new id of 32 hex digits.
    pub(crate) fn generate(&self) -> MessageId {
        let mut rng = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let bits = (u128::from(rng.next_u64()) << 64) | u128::from(rng.next_u64());
        drop(rng);
        let digits: [u8; 32] =
            std::array::from_fn(|at| HEX_DIGITS[(bits >> (4 * at)) as usize & 15]);
        let text = str::from_utf8(&digits).expect("the digits are ASCII");
        text.parse().expect("hex digits are a valid id")
    }
}

impl DedupWindow {
    pub(crate) fn new(ids_max: usize) -> Self {
        Self {
            offsets: HashMap::default(),
            oldest_first: VecDeque::new(),
            ids_max,
            next: Offset(0),
        }
    }

    /// Returns the offset of the message with this id, and whether the id was in the window
    /// already. A new id gets the next offset.
    pub(crate) fn assign(&mut self, id: IdHash) -> (Offset, bool) {
        let offset = match self.offsets.entry(id) {
            Entry::Occupied(original) => return (*original.get(), true),
            Entry::Vacant(slot) => *slot.insert(self.next),
        };
        self.next = offset.next();
        self.oldest_first.push_back(id);
        if self.oldest_first.len() > self.ids_max
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.offsets.remove(&oldest);
        }
        (offset, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_a_duplicate_until_it_leaves_the_window() {
        let mut window = DedupWindow::new(2);
        assert_eq!(window.assign(IdHash(7)), (Offset(0), false));
        assert_eq!(window.assign(IdHash(8)), (Offset(1), false));
        assert_eq!(window.assign(IdHash(7)), (Offset(0), true));
        assert_eq!(window.assign(IdHash(9)), (Offset(2), false));
        assert_eq!(window.assign(IdHash(7)), (Offset(3), false));
    }
}
