//! The offsets of redriven copies that are meant for one consumer (rule S7b).
//!
//! The index may lack a copy, and replicas may differ in it: checkpoints omit it below feature
//! level 11, and it has a limit. A missing copy counts as lag until it is passed, and in a
//! compacted topic every consumer gets it.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::message::Message;
use crate::ids::{IdHash, MessageId, Offset, SubscriptionId};

/// The header with the only consumer that receives a redriven message: the id of a subscription,
/// or `connectors/NAME`.
pub const REDRIVEN_TO: &str = "Sprawl-Redriven-To";
/// The start of the id of every redriven message.
pub(crate) const REDRIVEN_ID_PREFIX: &str = "redriven-";
/// The most runs that a partition tracks; the newest are kept.
const RUNS_MAX: usize = 4_096;

/// The copies of one partition, in ascending runs. This is a stored form: add no fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct AddressedCopies(VecDeque<CopyRun>);

/// Adjacent copies for the same consumer. This is a stored form: add no fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CopyRun {
    first: Offset,
    end: Offset,
    recipient: String,
}

/// Returns the id of the copy of a dead letter, from the hash of the letter's position.
#[must_use]
pub fn copy_id(position: IdHash) -> MessageId {
    let id = format!("{REDRIVEN_ID_PREFIX}{:032x}", position.0);
    id.parse().expect("hexadecimal digits form a valid message id")
}

/// Whether an id has the exact form of [`copy_id`]. It is the only mark of a stored copy, as in
/// release 0.3.0. Any other id is only data, even if it has the same prefix.
#[must_use]
pub fn is_copy_id(id: Option<&MessageId>) -> bool {
    id.is_some_and(|id| is_copy_id_text(id.as_str()))
}

/// Like [`is_copy_id`], for an id in a header.
pub(crate) fn is_copy_id_text(id: &str) -> bool {
    id.strip_prefix(REDRIVEN_ID_PREFIX).is_some_and(|hash| {
        hash.len() == 32 && hash.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
    })
}

/// Returns the only consumer for which a message is meant, if it is such a copy.
pub(crate) fn recipient_in(message: &Message) -> Option<&str> {
    if !is_copy_id(message.id.as_ref()) {
        return None;
    }
    let (_, value) = message.headers.iter().find(|(name, _)| name == REDRIVEN_TO)?;
    str::from_utf8(value.as_deref()?).ok()
}

impl AddressedCopies {
    /// Adds the newest message of the log.
    pub(super) fn push(&mut self, offset: Offset, recipient: &str) {
        if let Some(last) = self.0.back_mut()
            && last.end == offset
            && last.recipient == recipient
        {
            last.end = offset.next();
            return;
        }
        if self.0.len() >= RUNS_MAX {
            self.0.pop_front();
        }
        let recipient = recipient.to_owned();
        self.0.push_back(CopyRun { first: offset, end: offset.next(), recipient });
    }

    /// Drops the runs that end at or before `below`.
    pub(super) fn trim(&mut self, below: Offset) {
        while self.0.pop_front_if(|run| run.end <= below).is_some() {}
    }

    /// Drops the copies from `end` on, because a restored log assigns those offsets again.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.0.retain(|run| run.first < end);
        if let Some(last) = self.0.back_mut() {
            last.end = last.end.min(end);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, offset: Offset) -> bool {
        self.runs_from(offset).next().is_some_and(|run| run.first <= offset)
    }

    /// The ranges of copies that are not meant for `id`, and that end after `from`.
    pub(crate) fn for_others(
        &self,
        id: &SubscriptionId,
        from: Offset,
    ) -> impl Iterator<Item = (Offset, Offset)> {
        let others = self.runs_from(from).filter(move |run| run.recipient != id.as_str());
        others.map(|run| (run.first, run.end))
    }

    fn runs_from(&self, from: Offset) -> impl Iterator<Item = &CopyRun> {
        self.0.range(self.0.partition_point(|run| run.end <= from)..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_survives_its_encoding_and_ends_with_a_restored_log() {
        let mut copies = AddressedCopies::default();
        for (offset, recipient) in
            [(1, "mail"), (2, "audit"), (4, "mail"), (5, "mail"), (7, "mail")]
        {
            copies.push(Offset(offset), recipient);
        }
        let stored = crate::wire::encode_state(&copies);
        let mut copies: AddressedCopies = crate::wire::decode_state(&stored).expect("a valid part");
        copies.truncate(Offset(5));
        let id: SubscriptionId = "audit".parse().expect("a valid name");
        let others: Vec<_> = copies.for_others(&id, Offset(0)).collect();
        assert_eq!(others, [(Offset(1), Offset(2)), (Offset(4), Offset(5))]);
        assert!(copies.contains(Offset(2)) && !copies.contains(Offset(5)));
    }
}
