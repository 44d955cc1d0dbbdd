//! RestoreIsAPrefix: a restored partition has all its archived messages at their original offsets,
//! and no message that the original never held.

use sprawl_core::ids::Offset;

use super::{OffsetsById, wording};

/// A partition before all its disks were lost.
pub(crate) struct OriginalPartition<'a> {
    /// The offset at which readers found each message, by id.
    pub(crate) found: &'a OffsetsById,
    /// The end offset of the archived part.
    pub(crate) end: Offset,
    /// Whether retention may advance the partition's start offset.
    pub(crate) is_trimmed: bool,
}

impl OriginalPartition<'_> {
    /// Describes how the restored partition differs from the original, if it does. The closure
    /// tells whether a message may have been stored at an offset, judging by its publisher's
    /// responses.
    pub(crate) fn difference(
        &self,
        back: &OffsetsById,
        was_stored: impl Fn(&str, Offset) -> bool,
    ) -> Option<String> {
        let Self { found, end, is_trimmed } = *self;
        // Retention may have removed more messages since then.
        let first = back.values().min().copied().unwrap_or(end);
        let lost =
            found.iter().find(|(id, at)| (first..end).contains(at) && back.get(*id) != Some(at));
        let begins = found.values().min().copied().unwrap_or(first);
        // The object store learns of a removal later than readers do.
        let was_removed = |id, at| is_trimmed && at < begins && was_stored(id, at);
        let new = back.iter().find(|(id, at)| found.get(*id) != Some(at) && !was_removed(id, **at));
        (lost.is_some() || new.is_some() || first > begins && !is_trimmed).then(|| {
            let describe = |(id, at): (&String, &Offset)| format!("{id} at offset {at}");
            let lost = wording::optional(lost.map(describe), "nothing in the restored range");
            let new = wording::optional(new.map(describe), "nothing");
            format!(
                "was archived from offset {begins} up to {end} and restored from {first}: {lost} \
                 is missing, and {new} is unexpected"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::letters;

    /// Checks a restore of the acknowledged log `abcde`, of which the first four messages were
    /// archived.
    fn holds(found: &str, back: &str, is_trimmed: bool) -> bool {
        let original = OriginalPartition { found: &letters(found), end: Offset(4), is_trimmed };
        original
            .difference(&letters(back), |id, at| letters("abcde").get(id) == Some(&at))
            .is_none()
    }

    #[test]
    fn archived_messages_are_restored_at_their_offsets() {
        for is_trimmed in [false, true] {
            assert!(holds("abcde", "abcd", is_trimmed) && holds("abcde", "abcde", is_trimmed));
            for wrong in ["abc", "ab.d", "abdc", "abcdx"] {
                assert!(!holds("abcde", wrong, is_trimmed), "{wrong}");
            }
        }
    }

    #[test]
    fn only_retention_may_move_the_start() {
        for (found, back) in [("abcde", "..cd"), ("..cde", "abcd")] {
            assert!(holds(found, back, true) && !holds(found, back, false), "{found} as {back}");
        }
    }

    #[test]
    fn messages_restored_below_the_start_must_have_been_stored_there() {
        for wrong in [".xcd", "bacd"] {
            assert!(!holds("..cde", wrong, true), "{wrong}");
        }
    }
}
