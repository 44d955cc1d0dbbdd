//! The lanes in which generated ids are deduplicated (rule D9): those that a client names, and
//! those in which this node generates ids for clients that give none.
//!
//! The node's publishes share a batch until it is full. Its lane gets the next number only when all
//! of them have their outcomes, and is given up if any outcome is unknown: the client may then send
//! that message again with the id from the error.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_core::broker::log::{LaneBatch, LaneId};
use sprawl_core::ids::{IdHash, MessageId};
use sprawl_core::small_limits::Limit;

use crate::id_generator::hex_digits;
use crate::{Caller, Service, ServiceError};

/// The number of ids that the node generates in one batch of a lane.
const BATCH_IDS: Limit<usize> = Limit::new(1_024, "generated-ids", &[1, 4]);
/// The longest name of a client's writer.
const WRITER_BYTES_MAX: usize = 128;

/// A batch of a client's lane.
#[derive(Debug)]
pub struct ClientLane {
    writer: String,
    batch: LaneBatch,
}

/// The lanes of this node.
#[derive(Debug, Default)]
pub(crate) struct NodeLanes {
    /// The batch that takes new ids, and the number that it has.
    open: Mutex<Option<(Arc<NodeBatch>, usize)>>,
    /// The lanes whose batches are finished, the longest idle first.
    idle: Arc<Mutex<VecDeque<NodeLane>>>,
}

#[derive(Clone, Copy, Debug)]
struct NodeLane {
    /// The start of every id, with the hyphen.
    prefix: [u8; 16],
    batch: LaneBatch,
}

/// A batch of one of this node's lanes. It is finished when its last holder drops it.
#[derive(Debug)]
pub(super) struct NodeBatch {
    lane: NodeLane,
    is_in_doubt: AtomicBool,
    idle: Arc<Mutex<VecDeque<NodeLane>>>,
}

/// The batches of messages that the node may be storing. Dropping it without
/// [`Unresolved::resolve`], as when the client disconnects, gives up their lanes.
#[derive(Default)]
pub(super) struct Unresolved {
    /// The batch that was added last. Most requests have no other, and so allocate nothing.
    last: Option<Arc<NodeBatch>>,
    earlier: Vec<Arc<NodeBatch>>,
}

impl ClientLane {
    /// Parses `NAME/LANE/NUMBER`. Each principal has its own lanes, and so cannot finish the
    /// batches of another.
    pub fn parse(text: &str, caller: &Caller) -> Result<Self, ServiceError> {
        let (writer, lane, number) = split_lane(text).ok_or_else(|| {
            let reason = format!(
                "must be NAME/LANE/NUMBER: a name of 1 to {WRITER_BYTES_MAX} letters, digits, '-', \
                 '_' or '.', and two non-negative integers"
            );
            ServiceError::invalid("Sprawl-Writer", reason)
        })?;
        let principal = caller.identity.as_ref().map(|identity| identity.principal.to_string());
        let owned = format!("{writer} {lane} {}", principal.unwrap_or_default());
        let lane = LaneId::new(writer, IdHash::of(owned.as_bytes()).slot());
        Ok(Self { writer: writer.to_owned(), batch: LaneBatch { lane, number } })
    }

    /// This batch, if the writer has generated the id.
    pub(super) fn batch_of(&self, id: &MessageId) -> Option<LaneBatch> {
        let (writer, _) = id.as_str().rsplit_once('-')?;
        (writer == self.writer).then_some(self.batch)
    }
}

impl NodeLanes {
    /// Generates an id, and returns it with its batch.
    pub(super) fn generate(&self, service: &Service) -> (MessageId, Arc<NodeBatch>) {
        self.generate_with(|| service.random_number())
    }

    fn generate_with(&self, mut random: impl FnMut() -> u64) -> (MessageId, Arc<NodeBatch>) {
        let mut open = lock(&self.open);
        let (batch, ids) = open.get_or_insert_with(|| (self.begin_batch(&mut random), 0));
        let batch = batch.clone();
        *ids += 1;
        if BATCH_IDS.is_reached(*ids) {
            *open = None;
        }
        drop(open);

        // The rest is random, so that no client can take an id before the node generates it.
        let text = [batch.lane.prefix, hex_digits(random())];
        let text = str::from_utf8(text.as_flattened()).expect("the digits are ASCII");
        (text.parse().expect("digits and a hyphen form a valid id"), batch)
    }

    fn begin_batch(&self, random: &mut impl FnMut() -> u64) -> Arc<NodeBatch> {
        // One finished batch always stays, so that the newest ids can still be looked up.
        let mut idle = lock(&self.idle);
        let reused = if idle.len() > 1 { idle.pop_front() } else { None };
        drop(idle);
        let mut lane = reused.unwrap_or_else(|| NodeLane::new(random(), random()));
        lane.batch.number += 1;
        Arc::new(NodeBatch { lane, is_in_doubt: AtomicBool::new(false), idle: self.idle.clone() })
    }
}

impl NodeLane {
    fn new(name: u64, secret: u64) -> Self {
        let mut prefix = hex_digits(name);
        prefix[15] = b'-';
        let writer = str::from_utf8(&prefix[..15]).expect("the digits are ASCII");
        Self { prefix, batch: LaneBatch { lane: LaneId::new(writer, secret), number: 0 } }
    }
}

impl NodeBatch {
    pub(super) fn lane_batch(&self) -> LaneBatch {
        self.lane.batch
    }
}

impl Drop for NodeBatch {
    fn drop(&mut self) {
        if !*self.is_in_doubt.get_mut() {
            lock(&self.idle).push_back(self.lane);
        }
    }
}

impl Unresolved {
    pub(super) fn push(&mut self, batch: Option<Arc<NodeBatch>>) {
        let is_new =
            |it: &Arc<NodeBatch>| self.last.as_ref().is_none_or(|last| !Arc::ptr_eq(last, it));
        if let Some(batch) = batch.filter(is_new) {
            self.earlier.extend(self.last.replace(batch));
        }
    }

    /// Records the outcomes of the messages, by the errors among them.
    pub(super) fn resolve<'a>(mut self, mut errors: impl Iterator<Item = &'a ServiceError>) {
        if !errors.any(ServiceError::may_be_stored) {
            self.last = None;
            self.earlier.clear();
        }
    }
}

impl Drop for Unresolved {
    fn drop(&mut self) {
        // The last holder of a batch sees this through the ordering of its reference count.
        for batch in self.earlier.iter().chain(&self.last) {
            batch.is_in_doubt.store(true, Ordering::Relaxed);
        }
    }
}

fn split_lane(text: &str) -> Option<(&str, u64, u64)> {
    let (writer, numbers) = text.split_once('/')?;
    let (lane, number) = numbers.split_once('/')?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_valid = (1..=WRITER_BYTES_MAX).contains(&writer.len()) && writer.bytes().all(is_allowed);
    is_valid.then_some((writer, lane.parse().ok()?, number.parse().ok()?))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::id_generator::IdGenerator;

    /// Fills one batch, and returns it.
    fn fill(lanes: &NodeLanes, ids: &IdGenerator) -> Arc<NodeBatch> {
        let all = (0..BATCH_IDS.get()).map(|_| lanes.generate_with(|| ids.number()));
        let (generated, mut batches): (BTreeSet<String>, Vec<_>) =
            all.map(|(id, batch)| (id.to_string(), batch)).unzip();
        assert_eq!(generated.len(), BATCH_IDS.get());
        assert!(batches.iter().all(|batch| Arc::ptr_eq(batch, &batches[0])));
        batches.remove(0)
    }

    #[test]
    fn lane_is_reused_only_after_every_outcome_is_known() {
        let lanes = NodeLanes::default();
        let ids = IdGenerator::new([1; 32]);
        let running = fill(&lanes, &ids);
        let mut kept = vec![running.lane_batch().lane];
        for is_answered in [false, true] {
            let batch = fill(&lanes, &ids);
            kept.push(batch.lane_batch().lane);
            let mut unresolved = Unresolved::default();
            unresolved.push(Some(batch));
            if is_answered {
                unresolved.resolve([ServiceError::timed_out()].iter());
            }
        }

        let later: Vec<_> = (0..6).map(|_| fill(&lanes, &ids).lane_batch()).collect();
        assert!(later.iter().all(|batch| !kept.contains(&batch.lane)));
        assert_eq!(later.iter().map(|batch| batch.number).collect::<Vec<_>>(), [1, 1, 2, 2, 3, 3]);
    }

    #[test]
    fn lane_of_a_client_has_three_valid_parts() {
        assert_eq!(split_lane("a-b.c_1/0/17"), Some(("a-b.c_1", 0, 17)));
        for bad in ["", "a", "a/1", "/1/1", "a b/1/1", "a/-1/1", "a/1/x", "a/1/1/1"] {
            assert_eq!(split_lane(bad), None, "{bad}");
        }
    }
}
