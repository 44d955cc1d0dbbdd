//! The leader's publish path: validates and deduplicates messages, appends them, and responds once
//! they reach the topic's durability level.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::BytesMut;

use super::Partition;
use crate::broker::context::Desk;
use crate::broker::log::{DELAYED_MAX, Draft, Header, Known, Record, Submission, Terms};
use crate::broker::replication::message::Place;
use crate::broker::request::{ReplyTo, Response};
use crate::cluster::topic::Durability;
use crate::error::Refused;
use crate::ids::{EntryIndex, IdHash, Offset, Source};
use crate::time::Time;
use crate::zoo::{Bug, planted};

/// The longest wait for a commit. After it, the client is told that the outcome is unknown.
pub(in crate::broker) const PUBLISH_WAIT: Duration = Duration::from_secs(10);
/// The maximum size of a buffer shared by entries that are encoded together. The whole buffer stays
/// allocated while a reader or the cache holds one of them.
const ROOM_BYTES_MAX: usize = 16 << 10;
/// The maximum duplicates per partition that wait for their original to commit.
pub(in crate::broker) const REPEATS_MAX: usize = 4_096;

/// A publish that waits for the commit of its offset.
#[derive(Clone, Copy, Debug)]
struct Publish {
    reply: ReplyTo,
    offset: Offset,
    /// The time at which to respond that the outcome is unknown.
    deadline: Time,
}

/// The publishes of a partition that wait for a response.
#[derive(Debug, Default)]
pub(super) struct Publishes {
    /// Publishes that appended an entry, in log order and therefore in deadline order. They outlive
    /// their leader epoch: this node still responds if the next leader commits the entry.
    firsts: VecDeque<(Place, Publish)>,
    /// Duplicates, by the offset of their original, which their response reports.
    repeats: BTreeMap<Offset, Vec<Publish>>,
    repeats_len: usize,
    /// The next check for expired duplicates; never later than their earliest deadline.
    repeats_wake: Option<Time>,
}

impl Partition {
    /// Appends the messages that are not duplicates. Each message gets its own response.
    pub(in crate::broker) fn publish(
        &mut self,
        messages: Vec<(ReplyTo, Submission)>,
        desk: &mut Desk<'_>,
    ) {
        let mut records = Vec::with_capacity(messages.len());
        let drafts = messages.iter().map(|(_, submission)| &submission.draft);
        let mut to_come: usize = drafts.map(Draft::bytes_about).sum();
        let mut room = BytesMut::new();
        for (reply, submission) in messages {
            let bytes = submission.draft.bytes_about();
            if room.capacity() < bytes {
                room = BytesMut::with_capacity(to_come.min(ROOM_BYTES_MAX));
            }
            to_come -= bytes;
            match self.accept(reply, submission, &mut room, desk) {
                Ok(record) => records.extend(record),
                Err(refused @ Refused::OffsetMoved { expected, end }) if expected > end => {
                    self.answer_fenced(reply, Response::Refused(refused), desk);
                }
                Err(refused) => desk.refuse(reply, refused),
            }
        }
        if !records.is_empty() {
            self.write(records, desk);
        }
    }

    /// Appends one message and returns its record, or `None` if it is a duplicate.
    fn accept(
        &mut self,
        reply: ReplyTo,
        submission: Submission,
        room: &mut BytesMut,
        desk: &mut Desk<'_>,
    ) -> Result<Option<Record>, Refused> {
        if let Some(damage) = &self.replica.damaged {
            return Err(Refused::Damaged(damage.clone()));
        }
        if !self.replica.leading() {
            return Err(Refused::NotReady);
        }
        let Submission { source, draft, terms, .. } = submission;
        let id = draft.envelope.id.hash();
        let deadline = desk.now.since_start + PUBLISH_WAIT;
        match self.known(id, &draft)? {
            Known::Committed(_) if planted(Bug::RepeatAnsweredWithLast) => {
                desk.answer(reply, self.published(Offset(self.replica.state.end.0 - 1), true));
                Ok(None)
            }
            Known::Committed(offset) if self.replica.serving() => {
                desk.counters().duplicates += 1;
                desk.answer(reply, self.published(offset, true));
                Ok(None)
            }
            Known::UnderWay(offset) if planted(Bug::RepeatAnsweredEarly) => {
                desk.answer(reply, self.published(offset, true));
                Ok(None)
            }
            Known::Committed(offset) | Known::UnderWay(offset) => {
                if self.publishes.repeats_len >= REPEATS_MAX {
                    desk.counters().unknown += 1;
                    desk.answer(reply, Response::Unknown);
                } else {
                    self.publishes.wait_again(Publish { reply, offset, deadline });
                }
                Ok(None)
            }
            Known::New => {
                self.acceptable(source, draft.payload.len(), &terms, desk)?;
                desk.counters().published_bytes += draft.payload.len() as u64;
                let (ttl, now) = (self.view.config.ttl, desk.cluster_time);
                let record = self.replica.append_message(draft, id, &terms, ttl, now, room);
                let Header { index, epoch, offset, .. } = *record.header();
                self.refuse_cut(index, desk);
                let first = (Place { epoch, index }, Publish { reply, offset, deadline });
                self.publishes.firsts.push_back(first);
                Ok(Some(record))
            }
        }
    }

    /// Looks for an earlier copy of a message: by id, and then by producer sequence number.
    fn known(&self, id: IdHash, draft: &Draft) -> Result<Known, Refused> {
        match (self.replica.find(id), &draft.envelope.sequence) {
            (Known::New, Some(sequence)) => self
                .replica
                .find_numbered(sequence)
                .map_err(|newest| Refused::NumberPassed { number: sequence.number, newest }),
            (known, _) => Ok(known),
        }
    }

    /// Checks whether a new message may be appended.
    fn acceptable(
        &self,
        source: Source,
        bytes: usize,
        terms: &Terms,
        desk: &Desk<'_>,
    ) -> Result<(), Refused> {
        // Only clients are limited: an oversized dead letter would otherwise block its original
        // forever.
        if let Some(max) = self.view.config.message_bytes_max
            && bytes > max as usize
            && source != Source::NODE
        {
            return Err(Refused::PayloadTooLarge(self.view.topic.clone(), max));
        }
        let end = match planted(Bug::ExpectedByCommit) {
            true => self.replica.state.end,
            false => self.replica.log_end(),
        };
        let life = [terms.ttl.or(self.view.config.ttl), self.view.config.retention];
        if life.into_iter().flatten().any(|life| life <= terms.delay) && !terms.delay.is_zero() {
            return Err(Refused::ExpiresBeforeDue);
        }
        if let Some(expected) = terms.expected
            && expected != end
        {
            return Err(Refused::OffsetMoved { expected, end });
        }
        if self.view.frozen {
            // The entry could not commit, and the client would get an unknown outcome.
            return Err(Refused::Frozen);
        }
        if !desk.may_write() {
            return Err(Refused::DiskFull);
        }
        if self.is_held_up(desk) {
            return Err(Refused::Overloaded("too many bytes wait for replication to the partition's followers; retry later"));
        }
        if self.replica.is_state_full() {
            let why = "the partition's delivery state exceeds 256 MiB; acknowledge or purge \
                       messages, or delete subscriptions";
            return Err(Refused::Overloaded(why));
        }
        if !terms.delay.is_zero() && self.replica.state.delayed.len() >= DELAYED_MAX {
            return Err(Refused::Overloaded("the partition already holds the maximum of 1000000 delayed messages"));
        }
        Ok(())
    }

    fn published(&self, offset: Offset, duplicate: bool) -> Response {
        Response::Published { partition: self.view.number, offset, duplicate }
    }

    /// Responds before the commit, if the topic's durability level allows it.
    pub(super) fn answer_early(&mut self, desk: &mut Desk<'_>) {
        if self.publishes.firsts.is_empty() || !self.replica.serving() {
            return;
        }
        match self.view.config.durability {
            Durability::Fsync => {}
            Durability::Replicated => self.answer_firsts(self.replication.received_by_all(), desk),
            Durability::Leader => self.answer_firsts(self.replica.last(), desk),
        }
    }

    /// Responds to the publishes whose entries are at or below `to`. A publish whose entry was
    /// replaced in another leader epoch is not stored anywhere, and is rejected.
    pub(super) fn answer_firsts(&mut self, to: EntryIndex, desk: &mut Desk<'_>) {
        let firsts = &mut self.publishes.firsts;
        while let Some((place, first)) = firsts.pop_front_if(|(place, _)| place.index <= to) {
            match self.replica.epoch_at(place.index) {
                Some(epoch) if epoch == place.epoch || planted(Bug::DeposedAcknowledges) => {
                    desk.counters().published += 1;
                    let (partition, offset) = (self.view.number, first.offset);
                    let published = Response::Published { partition, offset, duplicate: false };
                    desk.answer(first.reply, published);
                }
                Some(_) => desk.refuse(first.reply, Refused::NotReady),
                None => {
                    desk.counters().unknown += 1;
                    desk.answer(first.reply, Response::Unknown);
                }
            }
        }
    }

    /// Rejects publishes of earlier leader epochs whose entries lie beyond a committed entry of a
    /// later epoch. Epochs never decrease along a log, so these entries can no longer commit, and
    /// there is no need to wait until they are overwritten.
    pub(super) fn refuse_overtaken(&mut self, desk: &mut Desk<'_>) {
        let epoch = self.replica.state.epoch;
        let is_overtaken = |(place, _): &mut (Place, Publish)| place.epoch < epoch;
        while let Some((_, first)) = self.publishes.firsts.pop_front_if(is_overtaken) {
            desk.refuse(first.reply, Refused::NotReady);
        }
    }

    /// Fails publishes of an earlier leader epoch whose entries were truncated, because the log now
    /// continues at `next`. Until this epoch commits an entry, another leader may still commit
    /// them, so their outcome is unknown.
    fn refuse_cut(&mut self, next: EntryIndex, desk: &mut Desk<'_>) {
        let (firsts, serving) = (&mut self.publishes.firsts, self.replica.serving());
        while let Some((_, first)) = firsts.pop_back_if(|(place, _)| place.index >= next) {
            if serving {
                desk.refuse(first.reply, Refused::NotReady);
            } else {
                desk.counters().unknown += 1;
                desk.answer(first.reply, Response::Unknown);
            }
        }
    }

    /// Responds to the duplicates whose original is committed.
    pub(super) fn answer_repeats(&mut self, desk: &mut Desk<'_>) {
        let waiting = self.publishes.repeats.split_off(&self.replica.state.end);
        let committed = std::mem::replace(&mut self.publishes.repeats, waiting);
        for publish in committed.into_values().flatten() {
            self.publishes.repeats_len -= 1;
            desk.counters().duplicates += 1;
            desk.answer(publish.reply, self.published(publish.offset, true));
        }
    }
}

impl Publishes {
    fn wait_again(&mut self, publish: Publish) {
        self.repeats_len += 1;
        self.repeats_wake.get_or_insert(publish.deadline);
        self.repeats.entry(publish.offset).or_default().push(publish);
    }

    /// Responds with an unknown outcome to the publishes whose deadline has passed.
    pub(super) fn give_up(&mut self, desk: &mut Desk<'_>) {
        let now = desk.now.since_start;
        while let Some((_, publish)) = self.firsts.pop_front_if(|(_, one)| one.deadline <= now) {
            desk.counters().unknown += 1;
            desk.answer(publish.reply, Response::Unknown);
        }
        if self.repeats_wake.is_some_and(|at| at <= now) {
            self.repeats.retain(|_, waiting| {
                for repeat in waiting.extract_if(.., |repeat| repeat.deadline <= now) {
                    self.repeats_len -= 1;
                    desk.counters().unknown += 1;
                    desk.answer(repeat.reply, Response::Unknown);
                }
                !waiting.is_empty()
            });
            self.repeats_wake = self.repeats.values().flatten().map(|again| again.deadline).min();
        }
    }

    /// Responds with an unknown outcome to all publishes, because the partition is being removed.
    pub(super) fn abandon(&mut self, desk: &mut Desk<'_>) {
        for (_, publish) in self.firsts.drain(..) {
            desk.counters().unknown += 1;
            desk.answer(publish.reply, Response::Unknown);
        }
        self.abandon_repeats(desk);
    }

    /// Responds with an unknown outcome to all duplicates, because this node no longer leads.
    pub(super) fn abandon_repeats(&mut self, desk: &mut Desk<'_>) {
        for publish in std::mem::take(&mut self.repeats).into_values().flatten() {
            desk.counters().unknown += 1;
            desk.answer(publish.reply, Response::Unknown);
        }
        (self.repeats_len, self.repeats_wake) = (0, None);
    }

    /// The earliest deadline of a pull or of a wait for a topic.
    pub(super) fn wakeup(&self) -> Option<Time> {
        let first = self.firsts.front().map(|(_, publish)| publish.deadline);
        [first, self.repeats_wake].into_iter().flatten().min()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let repeats: usize = self.repeats.values().map(Vec::len).sum();
        if repeats != self.repeats_len || repeats > REPEATS_MAX {
            return Err(format!("{repeats} waiting duplicates are miscounted or exceed the limit of {REPEATS_MAX}"));
        }
        Ok(())
    }
}
