//! FailbackLosesNothing, over the logs of both clusters before and after a failback.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::mirrors::Position;
use super::{Findings, wording};

/// The id and the payload of each message that cannot expire.
pub(crate) type Logs = BTreeMap<Position, (String, Bytes)>;

/// The logs around a failback.
#[derive(Debug)]
pub(crate) struct FailbackHistory {
    /// The former source, before the failback.
    pub(crate) before: Logs,
    /// The former source, once it has caught up.
    pub(crate) after: Logs,
    /// Its topics of diverged messages.
    pub(crate) kept: Logs,
    /// The promoted cluster.
    pub(crate) primary: Logs,
}

impl FailbackHistory {
    pub(crate) fn check(&self, findings: &Findings) {
        let kept: BTreeSet<_> = self.kept.values().collect();
        for (at, message) in &self.before {
            if self.after.get(at) != Some(message) && !kept.contains(message) {
                let detail = format!(
                    "the former source has lost {} from {}",
                    message.0,
                    wording::topic_position(*at)
                );
                findings.violated("FailbackLosesNothing", detail);
            }
        }
        for at in self.after.keys().chain(self.primary.keys()) {
            let copy = self.after.get(at);
            let original = self.primary.get(at);
            if copy != original {
                let [copy, original] = [copy, original].map(|one| one.map(|(id, _)| id));
                let detail = format!(
                    "the messages at {} differ: the copy has {}, and the primary has {}",
                    wording::topic_position(*at),
                    wording::optional(copy, "nothing"),
                    wording::optional(original, "nothing")
                );
                findings.violated("FailbackLosesNothing", detail);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    /// Checks logs in which each letter is a message. The promoted cluster has `aX`.
    fn check(before: &str, after: &str, kept: &str) -> Vec<&'static str> {
        let [before, after, kept, primary] = [before, after, kept, "aX"].map(|log| {
            let entry = |(offset, id): (u64, char)| ((("t", 0), offset), (id.into(), Bytes::new()));
            (0..).zip(log.chars()).map(entry).collect()
        });
        violations_of(|findings| FailbackHistory { before, after, kept, primary }.check(findings))
    }

    #[test]
    fn diverged_messages_are_kept_and_the_copy_equals_the_primary() {
        assert_eq!(check("a", "aX", ""), HOLDS);
        assert_eq!(check("abc", "aX", "bbc"), HOLDS);
        for (after, kept) in [("aX", "b"), ("abc", ""), ("a", "bc")] {
            assert_eq!(check("abc", after, kept), ["FailbackLosesNothing"], "{after} {kept}");
        }
    }
}
