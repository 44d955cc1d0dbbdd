//! Fixtures from which the checkers' tests build their histories.

use sprawl_core::broker::log::{Body, Draft, Envelope, Header, Record, Timing};
use sprawl_core::cluster::metadata::{Change, View};
use sprawl_core::ids::{ChangeIndex, ClusterId, EntryIndex, Epoch, Offset, PartitionId, Sequence};
use sprawl_core::time::WallTime;

use super::{Findings, OffsetsById};

pub(super) const P: PartitionId = PartitionId(1);
/// The empty list of violations that a valid history must produce.
pub(super) const HOLDS: [&str; 0] = [];

/// Runs a history, and returns the invariants that it violates.
pub(super) fn violations_of<T>(history: impl FnOnce(&Findings) -> T) -> Vec<&'static str> {
    let findings = Findings::default();
    history(&findings);
    findings.violations().into_keys().collect()
}

/// Returns the view of a cluster that was bootstrapped by the change at `index`.
pub(super) fn bootstrapped_view(index: u64, cluster: u128) -> View {
    let mut view = View::default();
    view.apply(ChangeIndex(index), &Change::Bootstrap { cluster: ClusterId(cluster) });
    view
}

/// Builds a log in which each letter is a message and each dot is a gap.
pub(super) fn letters(log: &str) -> OffsetsById {
    let messages = log.chars().zip(0..).filter(|(letter, _)| *letter != '.');
    messages.map(|(letter, at)| (letter.to_string(), Offset(at))).collect()
}

pub(super) fn draft(id: &str, number: Option<u64>, payload: &str) -> Draft {
    let producer = "p".parse().expect("the producer name is valid");
    let envelope = Envelope {
        id: id.parse().expect("the message id is valid"),
        key: None,
        sequence: number.map(|number| Sequence { producer, number }),
        content_type: None,
        headers: Vec::new(),
    };
    Draft { envelope, payload: payload.to_owned().into_bytes().into() }
}

pub(super) fn sealed(epoch: u64, index: u64, offset: u64, draft: Draft) -> Record {
    let header = Header {
        epoch: Epoch(epoch),
        index: EntryIndex(index),
        offset: Offset(offset),
        time: WallTime(0),
        is_message: true,
        timing: Timing::default(),
    };
    Record::seal(P, header, &Body::Message(draft))
}
