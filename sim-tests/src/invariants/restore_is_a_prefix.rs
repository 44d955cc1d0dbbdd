//! RestoreIsAPrefix: a partition that is restored has what was archived of it, at the same offsets,
//! and nothing that never stood there.

use sprawl_core::ids::Offset;

use super::Found;

/// A partition before all its disks were lost.
pub(crate) struct Original<'a> {
    /// Where readers found each message, by its id.
    pub(crate) found: &'a Found,
    /// The end of what was archived.
    pub(crate) end: Offset,
    /// Whether retention moves its beginning.
    pub(crate) is_trimmed: bool,
}

impl Original<'_> {
    /// How what reads `back` after the restore is wrong, if it is. `stood` says whether a message
    /// may once have been at an offset, by what its publisher was told.
    pub(crate) fn differs(
        &self,
        back: &Found,
        stood: impl Fn(&str, Offset) -> bool,
    ) -> Option<String> {
        let Self { found, end, is_trimmed } = *self;
        // What is too old or too much may have gone since.
        let first = back.values().min().copied().unwrap_or(end);
        let lost =
            found.iter().find(|(id, at)| (first..end).contains(at) && back.get(*id) != Some(at));
        let begins = found.values().min().copied().unwrap_or(first);
        // The object store hears of a removal after readers do.
        let was_removed = |id, at| is_trimmed && at < begins && stood(id, at);
        let new = back.iter().find(|(id, at)| found.get(*id) != Some(at) && !was_removed(id, **at));
        (lost.is_some() || new.is_some() || first > begins && !is_trimmed).then(|| {
            format!("was archived up to {end}, and begins at {first}: lost {lost:?}, new {new:?}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::samples::letters;

    /// Of `abcde`, all of them acknowledged, the first four were archived.
    fn holds(found: &str, back: &str, is_trimmed: bool) -> bool {
        let original = Original { found: &letters(found), end: Offset(4), is_trimmed };
        original.differs(&letters(back), |id, at| letters("abcde").get(id) == Some(&at)).is_none()
    }

    #[test]
    fn what_was_archived_is_back_where_it_stood() {
        for is_trimmed in [false, true] {
            assert!(holds("abcde", "abcd", is_trimmed) && holds("abcde", "abcde", is_trimmed));
            for wrong in ["abc", "ab.d", "abdc", "abcdx"] {
                assert!(!holds("abcde", wrong, is_trimmed), "{wrong}");
            }
        }
    }

    #[test]
    fn only_retention_moves_the_beginning() {
        for (found, back) in [("abcde", "..cd"), ("..cde", "abcd")] {
            assert!(holds(found, back, true) && !holds(found, back, false), "{found} as {back}");
        }
    }

    #[test]
    fn what_is_back_before_the_beginning_once_stood_there() {
        for wrong in [".xcd", "bacd"] {
            assert!(!holds("..cde", wrong, true), "{wrong}");
        }
    }
}
