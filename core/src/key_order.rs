//! Key order for a reader that fetches from all partitions of a topic (rule V10).
//!
//! Fetches ignore barriers, so the reader asks each partition for its barriers after a fetch, and
//! holds back the messages behind one until it is done with the donor's earlier messages.
//!
//! # V10. The broker's own readers obey barriers
//!
//! Tasks, queries, sinks and MQTT readers ask each partition for its barriers, and apply V7 and V8
//! to their own positions.
//!
//! *Without it:* a table that is built after a split keeps a key's old value.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::broker::command::{
    Command, CommandResponse, PartitionCommand, RangeCommand, RangeResponse,
};
use crate::broker::log::{BarrierList, Cession};
use crate::broker::request::{FetchFrom, Request, Response};
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{NUMBER_MAX, Offset, TopicName};

/// The barriers of one topic, as far as a reader has fetched it. Nothing of it needs storing.
#[derive(Debug, Default)]
pub struct KeyOrder {
    partitions: BTreeMap<u32, PartitionBarriers>,
}

/// A request to one partition whose answer a [`KeyOrder`] needs.
#[derive(Clone, Copy, Debug)]
pub struct Question {
    /// The partition's number.
    pub partition: u32,
    /// The fetched end that the partition's barriers will cover; `None` asks for its end instead.
    covers: Option<Offset>,
    claims: u64,
}

/// A partition, the end that its copy must have reached, and the barriers that it must then get, if
/// it has any up to that end (rule F13a).
pub type Prerequisite = (u32, Offset, Option<BarrierList>);

#[derive(Debug, Default)]
struct PartitionBarriers {
    barriers: Vec<Barrier>,
    /// The end at the latest fetch.
    fetched: Offset,
    /// The offset below which `barriers` is complete.
    covered: Offset,
    /// The number of barriers so far that name this partition as their donor.
    claims: u64,
    /// The values of `claims` when `end`, and then `barriers`, were last asked for.
    end_claims: u64,
    barrier_claims: u64,
    /// The log of a restored donor may end before its cession.
    end: Offset,
}

#[derive(Clone, Copy, Debug)]
struct Barrier {
    offset: Offset,
    cession: Cession,
    claim: u64,
}

impl KeyOrder {
    /// The limit of a partition in which nothing is held back.
    pub const UNLIMITED: Offset = Offset(u64::MAX);

    /// Whether the topic can have barriers, and all nodes can report them.
    #[must_use]
    pub fn applies(view: &View, topic: &TopicName) -> bool {
        view.settings.has_moved_ranges(topic)
    }

    /// Makes a read by offset fail if the view is too old for the barriers of its partition.
    #[must_use]
    pub fn guard(view: &View, topic: &TopicName, from: FetchFrom) -> FetchFrom {
        let FetchFrom::Offset(offset, mut options) = from else { return from };
        let donors = match view.topics.get(topic) {
            Some(found) if view.settings.has_moved_ranges(topic) => found.partitions.len() as u32,
            _ => 0,
        };
        if !options.includes_carried {
            options.donors.get_or_insert(donors);
        }
        FetchFrom::Offset(offset, options)
    }

    /// Notes the end of a partition that a fetch has returned.
    pub fn on_fetched(&mut self, view: &View, topic: &TopicName, partition: u32, end: Offset) {
        if Self::applies(view, topic) {
            let known = self.partitions.entry(partition).or_default();
            known.fetched = known.fetched.max(end);
        }
    }

    /// Returns the open questions, at most one per partition. An answer may raise further ones.
    pub fn questions(&self) -> impl Iterator<Item = Question> {
        self.partitions.iter().filter_map(|(&partition, known)| {
            let covers = (known.end_claims == known.claims).then_some(known.fetched);
            let is_open = known.covered < known.fetched || known.barrier_claims < known.claims;
            is_open.then_some(Question { partition, covers, claims: known.claims })
        })
    }

    /// Takes the response to a question. Returns `false` if it must be asked again.
    pub fn on_response(&mut self, question: Question, response: &Response) -> bool {
        let Question { partition, covers, claims } = question;
        let known = self.partitions.entry(partition).or_default();
        // Restored metadata may predate a donor.
        let is_absent = matches!(response, Response::Refused(Refused::NoPartition(..)));
        if is_absent && known.fetched == Offset(0) {
            known.end_claims = claims;
            known.barrier_claims = claims;
        } else if let (None, Response::Fetched { end, .. }) = (covers, response) {
            known.end = *end;
            known.end_claims = claims;
        } else if let Some((covered, list)) = covers.zip(barriers_in(response)) {
            known.covered = covered;
            known.barrier_claims = claims;
            self.learn(partition, list);
        } else {
            return false;
        }
        true
    }

    /// Returns the offset from which a partition's fetched messages must wait. `done_below` gives
    /// the offset below which the reader is done with a partition.
    pub fn limit(&self, partition: u32, done_below: impl Fn(u32) -> Offset) -> Offset {
        let Some(known) = self.partitions.get(&partition) else { return Self::UNLIMITED };
        let covered = if known.covered < known.fetched { known.covered } else { Self::UNLIMITED };
        let mut passed = BTreeMap::new();
        let mut barriers = known.barriers.iter();
        let closed = barriers.find(|one| !self.is_open(one, &done_below, &mut passed));
        closed.map_or(covered, |barrier| barrier.offset.min(covered))
    }

    /// Returns the partitions that can hold later messages with the key of a given message, each
    /// with the offset from which its messages are later. All partitions must have been fetched.
    #[must_use]
    pub fn after(&self, partition: u32, offset: Offset) -> BTreeMap<u32, Offset> {
        let known = self.partitions.iter();
        let all = known.flat_map(|(to, known)| known.barriers.iter().map(move |one| (*to, one)));
        let mut moves: Vec<_> = all.collect();
        // A range can only move on under a higher stamp (rule V8).
        moves.sort_by_key(|(_, barrier)| barrier.cession.stamp);
        let mut later = BTreeMap::from([(partition, Offset(offset.0.saturating_add(1)))]);
        for (to, Barrier { offset, cession, .. }) in moves {
            if later.get(&cession.donor).is_some_and(|from| *from <= cession.offset) {
                let from = later.entry(to).or_insert(*offset);
                *from = (*from).min(*offset);
            }
        }
        later
    }

    /// Returns the offset below which a known barrier may wait for the messages of a partition.
    pub(crate) fn ceded_below(&self, partition: u32) -> Offset {
        let barriers = self.partitions.values().flat_map(|known| &known.barriers);
        let waiting = barriers.filter(|one| one.cession.donor == partition);
        waiting.map(|one| one.cession.offset).max().unwrap_or_default()
    }

    /// Returns the offset of a partition's first known barrier at or after `from`.
    #[must_use]
    pub fn next_barrier(&self, partition: u32, from: Offset) -> Option<Offset> {
        let barriers = &self.partitions.get(&partition)?.barriers;
        barriers.iter().map(|one| one.offset).find(|offset| *offset >= from)
    }

    /// Returns all that a copy of the topic needs before it takes a partition's messages from
    /// `offset` on. That partition comes last. No question may be open.
    #[must_use]
    pub fn prerequisites(&self, partition: u32, offset: Offset) -> Vec<Prerequisite> {
        let Some(own) = self.partitions.get(&partition) else { return Vec::new() };
        let count = own.barriers.partition_point(|one| one.offset <= offset);
        let mut pending = own.barriers[..count].to_vec();
        let mut needed = BTreeMap::from([(partition, (count, offset))]);
        while let Some(Barrier { cession, .. }) = pending.pop() {
            let donor = &self.partitions[&cession.donor];
            let (earlier, end) = donor.before(cession);
            let seen = needed.entry(cession.donor).or_default();
            pending.extend(donor.barriers.get(seen.0..earlier).unwrap_or_default());
            *seen = (seen.0.max(earlier), seen.1.max(end));
        }
        needed.remove(&partition);
        let all = needed.into_iter().chain([(partition, (count, offset))]);
        let all = all.map(|(number, (count, end))| {
            let barriers = &self.partitions[&number].barriers[..count];
            let list = (!barriers.is_empty()).then(|| BarrierList {
                clock: barriers.iter().map(|one| one.cession.stamp).max().unwrap_or(0),
                barriers: barriers.iter().map(|one| (one.offset, one.cession)).collect(),
            });
            (number, end, list)
        });
        all.collect()
    }

    /// Whether the reader is done with the donor's messages, and has passed the donor's own earlier
    /// barriers (rules V7 and V8). `passed` counts the barriers that need no second look.
    fn is_open(
        &self,
        barrier: &Barrier,
        done_below: &impl Fn(u32) -> Offset,
        passed: &mut BTreeMap<u32, usize>,
    ) -> bool {
        let mut pending = vec![*barrier];
        while let Some(Barrier { cession, claim, .. }) = pending.pop() {
            let donor = &self.partitions[&cession.donor];
            let (earlier, end) = donor.before(cession);
            if donor.barrier_claims < claim || done_below(cession.donor) < end {
                return false;
            }
            let seen = passed.entry(cession.donor).or_default();
            pending.extend(donor.barriers.get(*seen..earlier).unwrap_or_default());
            *seen = earlier.max(*seen);
        }
        true
    }

    fn learn(&mut self, partition: u32, list: &BarrierList) {
        let name = |cession: &Cession| (cession.donor, cession.offset, cession.stamp);
        let old = self.partitions[&partition].barriers.iter();
        let claims: BTreeMap<_, _> = old.map(|one| (name(&one.cession), one.claim)).collect();
        let mut barriers = Vec::new();
        for &(offset, cession) in &list.barriers {
            let claim = claims.get(&name(&cession)).copied().unwrap_or_else(|| {
                let donor = self.partitions.entry(cession.donor).or_default();
                donor.claims += 1;
                donor.claims
            });
            barriers.push(Barrier { offset, cession, claim });
        }
        self.partitions.entry(partition).or_default().barriers = barriers;
    }
}

impl PartitionBarriers {
    /// Returns the number of a donor's barriers before a cession, and the end of its messages.
    fn before(&self, cession: Cession) -> (usize, Offset) {
        let is_earlier =
            |one: &&Barrier| one.cession.stamp < cession.stamp && one.offset <= cession.offset;
        let earlier = self.barriers.iter().take_while(is_earlier).count();
        let end = self.barriers.get(earlier).map_or(self.end, |later| later.offset);
        (earlier, cession.offset.min(end))
    }
}

impl Question {
    /// Returns the request that asks the question.
    #[must_use]
    pub fn to_request(&self, topic: &TopicName) -> Request {
        match self.covers {
            Some(_) => range_request(topic, self.partition, RangeCommand::ReadBarriers),
            None => end_request(topic, self.partition),
        }
    }
}

/// Returns a fetch beyond the end. It needs proof of leadership (rule R9), so its end is not stale.
pub(crate) fn end_request(topic: &TopicName, partition: u32) -> Request {
    Request::Fetch {
        topic: topic.clone(),
        partition,
        from: FetchFrom::offset(Offset(NUMBER_MAX)),
        count_max: 1,
        wait: Duration::ZERO,
    }
}

pub(crate) fn range_request(topic: &TopicName, partition: u32, command: RangeCommand) -> Request {
    Request::Command(Box::new(PartitionCommand {
        topic: topic.clone(),
        partition,
        of: None,
        command: Command::Range(command),
    }))
}

pub(crate) fn barriers_in(response: &Response) -> Option<&BarrierList> {
    let Response::Command(response) = response else { return None };
    let CommandResponse::Range(RangeResponse::Barriers(list)) = &**response else { return None };
    Some(list)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::ids::PartitionId;

    /// A partition's end, and its barriers as their offset, donor, donor's offset and stamp.
    type Log<'a> = (u64, &'a [(u64, u32, u64, u64)]);

    /// Returns the limit of a partition for a reader that has fetched only that one.
    fn limit(logs: &[Log<'_>], partition: u32, done: &[u64]) -> u64 {
        order_of(logs, partition).limit(partition, |donor| Offset(done[donor as usize])).0
    }

    pub(crate) fn order_of(logs: &[Log<'_>], partition: u32) -> KeyOrder {
        let mut order = KeyOrder::default();
        order.partitions.entry(partition).or_default().fetched = Offset(logs[partition as usize].0);
        assert_eq!(order.limit(partition, |_| KeyOrder::UNLIMITED), Offset(0));
        while let Some(question) = order.questions().last() {
            assert!(!order.on_response(question, &Response::Unknown));
            let response = answer(question, logs[question.partition as usize]);
            assert!(order.on_response(question, &response));
        }
        order
    }

    fn answer(Question { partition, covers, .. }: Question, log: Log<'_>) -> Response {
        let (end, barriers) = log;
        if covers.is_none() {
            let end = Offset(end);
            return Response::Fetched {
                of: PartitionId(1),
                partition,
                records: vec![],
                next: end,
                start: Offset(0),
                end,
            };
        }
        let barriers = barriers.iter().map(|&(at, donor, offset, stamp)| {
            (Offset(at), Cession { donor, offset: Offset(offset), stamp })
        });
        let list = BarrierList { clock: 0, barriers: barriers.collect() };
        Response::Command(CommandResponse::Range(RangeResponse::Barriers(list)).into())
    }

    #[test]
    fn receiver_waits_for_the_donor_after_a_split_and_a_merge() {
        let logs: [Log<'_>; 2] = [(30, &[(20, 1, 5, 2)]), (5, &[(0, 0, 10, 1)])];
        assert_eq!((limit(&logs, 1, &[9, 0]), limit(&logs, 1, &[10, 0])), (0, u64::MAX));
        assert_eq!((limit(&logs, 0, &[20, 4]), limit(&logs, 0, &[20, 5])), (20, u64::MAX));
    }

    #[test]
    fn range_that_moved_through_an_empty_partition_waits_for_its_first_donor() {
        let logs: [Log<'_>; 3] = [(10, &[]), (0, &[(0, 0, 10, 1)]), (5, &[(0, 1, 0, 2)])];
        assert_eq!((limit(&logs, 2, &[9, 0, 0]), limit(&logs, 2, &[10, 0, 0])), (0, u64::MAX));
    }

    #[test]
    fn copy_needs_all_donors_and_the_barriers_that_no_message_follows() {
        let logs: [Log<'_>; 3] =
            [(12, &[]), (0, &[(0, 0, 10, 1)]), (5, &[(0, 1, 0, 2), (3, 0, 12, 3)])];
        let needs = |offset| -> Vec<_> {
            let all = order_of(&logs, 2).prerequisites(2, Offset(offset)).into_iter();
            all.map(|(at, end, list)| (at, end.0, list.map(|it| it.barriers.len()))).collect()
        };
        assert_eq!(needs(0), [(0, 10, None), (1, 0, Some(1)), (2, 0, Some(1))]);
        assert_eq!(needs(3), [(0, 12, None), (1, 0, Some(1)), (2, 3, Some(2))]);
        // The source has trimmed the messages at the barrier.
        assert_eq!(needs(4), [(0, 12, None), (1, 0, Some(1)), (2, 4, Some(2))]);
    }

    #[test]
    fn restored_donor_causes_no_deadlock() {
        let receiver: Log<'_> = (5, &[(0, 0, 10, 1)]);
        assert_eq!(limit(&[(4, &[]), receiver], 1, &[4, 0]), u64::MAX);
        assert_eq!(limit(&[(12, &[(4, 1, 5, 2)]), receiver], 1, &[4, 0]), u64::MAX);
    }
}
