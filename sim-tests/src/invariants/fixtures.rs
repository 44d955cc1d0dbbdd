//! Fixtures from which the checkers' tests build their histories.

use sprawl_core::broker::log::{Body, Header, Message, Pack, Record, Timing};
use sprawl_core::cluster::metadata::{Change, View};
use sprawl_core::ids::{ChangeIndex, ClusterId, EntryIndex, Epoch, Offset, PartitionId, Sequence};
use sprawl_core::records::{Compression, Records};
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

/// Builds a published message, with a sequence number if one is given.
pub(super) fn new_message(id: &str, number: Option<u64>, payload: &str) -> Message {
    let producer = "p".parse().expect("the producer name is valid");
    let id = id.parse().expect("the message id is valid");
    Message {
        sequence: number.map(|number| Sequence { producer, number }),
        ..Message::published(id, payload.to_owned())
    }
}

/// Builds the first entry of a log as a pack of two messages, which have no ids.
pub(super) fn pack_of_two(timing: Timing) -> Record {
    // A record is its length, attributes, time, position, a null key, an empty value, no headers.
    let plain = vec![12, 0, 0, 0, 1, 0, 0, 12, 0, 0, 2, 1, 0, 0];
    let records = Records::open((Compression::None, plain.into()), 2, 0, 100);
    let pack = Pack::of_records(&records.expect("the records are valid"), None, None);
    let header = Header { timing, ..*sealed(1, 1, 0, Message::default()).header() };
    pack.expect("the batch is small").seal(P, header)
}

pub(super) fn sealed(epoch: u64, index: u64, offset: u64, message: Message) -> Record {
    let header = Header {
        epoch: Epoch(epoch),
        index: EntryIndex(index),
        offset: Offset(offset),
        time: WallTime(0),
        is_message: true,
        timing: Timing::default(),
    };
    Record::seal(P, header, &Body::Message(message))
}
