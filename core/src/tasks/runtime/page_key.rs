//! The key under which a page is indexed.

use std::borrow::Borrow;
use std::cmp::Ordering;

/// The longest key that fits the space of a boxed one and its tag.
const INLINE_BYTES: usize = 22;

/// A byte string. A short one is stored inline, so that searching the index follows no pointers.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PageKey {
    Inline(u8, [u8; INLINE_BYTES]),
    Boxed(Box<[u8]>),
}

impl PageKey {
    pub(super) const LOWEST: Self = Self::Inline(0, [0; INLINE_BYTES]);

    /// Returns the shortest prefix of `upper` that is above `lower`, which must be below `upper`.
    pub(super) fn between(lower: &[u8], upper: &[u8]) -> Self {
        let common = lower.iter().zip(upper).take_while(|(left, right)| left == right).count();
        let key = &upper[..=common];
        let mut inline = [0; INLINE_BYTES];
        let Some(start) = inline.get_mut(..key.len()) else { return Self::Boxed(key.into()) };
        start.copy_from_slice(key);
        Self::Inline(key.len() as u8, inline)
    }

    #[inline]
    pub(super) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Self::Boxed(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for PageKey {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self.as_slice()
    }
}

impl Ord for PageKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_slice().cmp(other.as_slice())
    }
}

impl PartialOrd for PageKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_separates_its_neighbours_at_any_length() {
        assert_eq!(PageKey::between(b"apple", b"apricot").as_slice(), b"apr");
        for length in 0..2 * INLINE_BYTES {
            let lower = vec![0; length];
            let upper = vec![0; length + 3];
            assert_eq!(PageKey::between(&lower, &upper).as_slice(), vec![0; length + 1]);
        }
    }
}
