//! Fetches (reads without a subscription), and the disk and object store reads that fetches, pulls,
//! dead letters and trims share.

use std::time::Duration;

use super::Partition;
use crate::broker::context::{Desk, Fetch, Reading};
use crate::broker::delivery::DELIVERY_BYTES_MAX;
use crate::broker::event::{Recalled, ShardEffect};
use crate::broker::log::{Found, Record, Segment};
use crate::broker::request::{FetchFrom, ReplyTo, Response};
use crate::cluster::origin::Home;
use crate::error::{Refused, Unreadable};
use crate::ids::{Offset, ReadId};
use crate::zoo::{Bug, planted};

/// The backoff after a failed seek for the start of a subscription.
const SEEK_PAUSE: Duration = Duration::from_secs(1);
/// The maximum fetches per partition that wait for a new message.
pub(in crate::broker) const FETCHES_MAX: usize = 16_384;

impl Partition {
    /// Reads without a subscription. Waits for up to `wait` if there is no message yet.
    pub(in crate::broker) fn fetch(
        &mut self,
        reply: ReplyTo,
        from: FetchFrom,
        count_max: usize,
        wait: Duration,
        desk: &mut Desk<'_>,
    ) {
        let until = desk.now.since_start + wait;
        let fetch = |from, count_max, only| Fetch { reply, from, count_max, only, until };
        match from {
            FetchFrom::Offset(from) => self.fetch_now(fetch(from, count_max, None), desk),
            FetchFrom::Id(id) => match self.replica.state.window.find(id.hash()) {
                Some(at) if at >= self.replica.state.start => {
                    self.fetch_now(fetch(at, 1, Some(id)), desk);
                }
                // The uncommitted end of the log may still hold the id.
                None if !self.replica.serving() && !planted(Bug::UnservedKnowsNone) => {
                    desk.refuse(reply, self.not_serving());
                }
                Some(_) | None => desk.refuse(reply, Refused::NoMessage(id)),
            },
            FetchFrom::Time(at) => {
                if !self.replica.serving() {
                    return desk.refuse(reply, self.not_serving());
                }
                let what = Reading::FetchFrom(fetch(self.replica.state.end, count_max, None), at);
                if let Err(what) = self.seek(at, what, desk) {
                    self.read_refused(what, desk);
                }
            }
        }
    }

    pub(super) fn not_serving(&self) -> Refused {
        match &self.replica.damaged {
            Some(damage) => Refused::Damaged(damage.clone()),
            None => Refused::NotReady,
        }
    }

    pub(super) fn fetch_now(&mut self, mut fetch: Fetch, desk: &mut Desk<'_>) {
        fetch.from = fetch.from.max(self.replica.state.start);
        loop {
            if fetch.from >= self.replica.state.end {
                return self.fetch_later(fetch, desk);
            }
            match self.replica.read(fetch.from, fetch.count_max, DELIVERY_BYTES_MAX) {
                Found::Here(records) => {
                    desk.counters().cache_hits += 1;
                    if self.fetched(&mut fetch, records, desk) {
                        return;
                    }
                }
                Found::Below => {
                    let count_max = fetch.count_max;
                    return self.read(fetch.from, count_max, Reading::Fetch(fetch), desk);
                }
            }
        }
    }

    /// Handles a fetch at the end of the log: parks it, or responds with an empty page.
    fn fetch_later(&mut self, fetch: Fetch, desk: &mut Desk<'_>) {
        if !self.replica.serving() {
            return desk.refuse(fetch.reply, self.not_serving());
        }
        if fetch.from > self.replica.log_end() {
            // This partition never assigned the offset, and waiting for it would skip messages. The
            // client sees that the response's next offset is below its own.
            let response = self.page(&fetch, Vec::new());
            return self.answer_fenced(fetch.reply, response, desk);
        }
        if fetch.until <= desk.now.since_start {
            return self.answer_fetch(&fetch, Vec::new(), desk);
        }
        if self.fetches.len() >= FETCHES_MAX {
            let why = "16384 reads already wait for new messages in this partition; retry later";
            return desk.refuse(fetch.reply, Refused::Overloaded(why));
        }
        self.fetches.insert((fetch.until, fetch.reply), fetch);
    }

    /// Responds with the records that have not expired. Returns `false` if all have expired; the
    /// fetch then continues after them.
    fn fetched(&self, fetch: &mut Fetch, mut records: Vec<Record>, desk: &mut Desk<'_>) -> bool {
        if fetch.only.is_some() {
            records.retain(|record| record.header().offset == fetch.from);
        }
        let Some(last) = records.last() else {
            self.answer_fetch(fetch, records, desk);
            return true;
        };
        let (next, now) = (last.header().offset.next(), desk.ttl_time());
        let before = records.len();
        records.retain(|record| !record.header().timing.is_over(now));
        desk.counters().expired += (before - records.len()) as u64;
        fetch.from = match before > 1 && planted(Bug::LastReadAgain) {
            true => Offset(next.0 - 1),
            false => next,
        };
        if !records.is_empty() || fetch.only.is_some() {
            self.answer_fetch(fetch, records, desk);
            return true;
        }
        false
    }

    fn answer_fetch(&self, fetch: &Fetch, records: Vec<Record>, desk: &mut Desk<'_>) {
        desk.counters().fetched += records.len() as u64;
        if let Some(id) = fetch.only.as_ref().filter(|_| records.is_empty()) {
            return desk.refuse(fetch.reply, Refused::NoMessage(id.clone()));
        }
        desk.answer(fetch.reply, self.page(fetch, records));
    }

    fn page(&self, fetch: &Fetch, records: Vec<Record>) -> Response {
        let (start, readable) = (self.replica.state.start, self.replica.state.end);
        // A corrupt log continues beyond the readable part. Report a later end, so that the client
        // fetches again and gets the error.
        let end = if self.replica.damaged.is_some() { readable.next() } else { readable };
        // A publish may be acknowledged before it is committed, so its offset is valid already.
        let next = if fetch.from <= self.replica.log_end() { fetch.from } else { readable };
        let (of, partition) = (self.view.id, self.view.number);
        Response::Fetched { of, partition, records, next, start, end }
    }

    /// Resumes the waiting fetches for which messages have been committed.
    pub(super) fn answer_fetches(&mut self, desk: &mut Desk<'_>) {
        let end = self.replica.state.end;
        let ready: Vec<_> = self.fetches.extract_if(.., |_, fetch| fetch.from < end).collect();
        for (_, fetch) in ready {
            self.fetch_now(fetch, desk);
        }
    }

    /// Starts a read from the disk or the object store.
    pub(super) fn read(
        &mut self,
        from: Offset,
        count_max: usize,
        what: Reading,
        desk: &mut Desk<'_>,
    ) {
        desk.counters().cache_misses += 1;
        let (id, below) = (self.view.id, self.replica.commit().next());
        let bytes_max = match &what {
            Reading::Pull(pulling) => pulling.room(),
            Reading::Fetch(_)
            | Reading::FetchFrom(..)
            | Reading::Begin(..)
            | Reading::Bury(_)
            | Reading::Carry(_)
            | Reading::Entries { .. } => DELIVERY_BYTES_MAX,
        };
        let read = match desk.read(id, what) {
            Ok(read) => read,
            Err(what) => return self.read_refused(what, desk),
        };
        let holder = self.replica.state.archive.holder(from);
        let wanted = Recalled::Messages { from, count_max, bytes_max };
        let recall = self.recall(read, holder, wanted, desk);
        let first = self.replica.first();
        let read =
            || ShardEffect::Read { read, partition: id, from, first, below, count_max, bytes_max };
        desk.effects.push(recall.unwrap_or_else(read));
    }

    /// Builds the effect that reads from the object store, if an archived segment holds the
    /// messages.
    fn recall(
        &self,
        read: ReadId,
        holder: Option<&Segment>,
        wanted: Recalled,
        desk: &mut Desk<'_>,
    ) -> Option<ShardEffect> {
        let (segment, partition) = (*holder?, self.view.id);
        let own = desk.bench.view.cluster.map(|cluster| Home { cluster, partition });
        let home = self.replica.state.archive.home(&segment).or(own)?;
        desk.bench.reads.get_mut(&read)?.is_recalled = true;
        Some(ShardEffect::Recall { read, partition, home, segment, wanted })
    }

    /// Starts a search of the disk or the object store for the first message at or after `at`.
    pub(super) fn seek(
        &mut self,
        at: crate::time::WallTime,
        what: Reading,
        desk: &mut Desk<'_>,
    ) -> Result<(), Reading> {
        let partition = self.view.id;
        let read = desk.read(partition, what)?;
        let holder = self.replica.state.archive.since(at);
        let recall = self.recall(read, holder, Recalled::Since(at), desk);
        let (first, below) = (self.replica.first(), self.replica.commit().next());
        let seek = || ShardEffect::Seek { read, partition, at, first, below };
        desk.effects.push(recall.unwrap_or_else(seek));
        Ok(())
    }

    /// Fails a read because `READS_MAX` reads are in flight.
    fn read_refused(&mut self, what: Reading, desk: &mut Desk<'_>) {
        let refused = Refused::Overloaded("too many disk reads are in progress; retry later");
        self.reading_ended(what, refused, desk);
    }

    /// Handles a failed read: responds to its request and releases leases, or schedules a retry.
    fn reading_ended(&mut self, what: Reading, refused: Refused, desk: &mut Desk<'_>) {
        match what {
            Reading::Fetch(fetch) | Reading::FetchFrom(fetch, _) => {
                desk.refuse(fetch.reply, refused);
            }
            Reading::Pull(pulling) if pulling.records.is_empty() => {
                let crate::broker::context::Pulling { reply, subscription, runs, .. } = *pulling;
                let offsets = runs.iter().flat_map(|run| run.offsets());
                offsets.for_each(|offset| self.deliveries.release(&subscription, offset));
                desk.refuse(reply, refused);
            }
            Reading::Pull(pulling) => {
                // Deliver what has been read, because a retry would fail at the same point.
                let reply = pulling.reply;
                if !self.pulled(*pulling, desk) {
                    desk.refuse(reply, refused);
                }
            }
            Reading::Bury(burial) => {
                self.deliveries.buried(&burial, false, desk.now.since_start);
            }
            Reading::Carry(from) => self.on_carry_read(from, &[], desk),
            Reading::Begin(..) => self.seeks_again = Some(desk.now.since_start + SEEK_PAUSE),
            Reading::Entries { .. } => panic!("reads for followers are deferred, never rejected"),
        }
    }

    /// Handles the result of a read from the disk or the object store.
    pub(in crate::broker) fn read_done(
        &mut self,
        what: Reading,
        was_recalled: bool,
        result: Result<Vec<Record>, Unreadable>,
        desk: &mut Desk<'_>,
    ) {
        if let Reading::Entries { to, from } = what {
            return self.entries_read((to, from), result, desk);
        }
        let wanted = self.wanted(&what);
        let holder = wanted.and_then(|wanted| self.replica.state.archive.holder(wanted));
        let (is_recalled, is_sparse) = (holder.is_some(), holder.is_some_and(Segment::is_sparse));
        if is_recalled && !was_recalled {
            return self.read_again(what, desk);
        }
        let place = (wanted, is_sparse);
        let records = match result.and_then(|records| self.begins_there(place, records)) {
            Ok(records) => records,
            Err(damage) => {
                let refused = self.finds_damage(damage, desk);
                return self.reading_ended(what, refused, desk);
            }
        };
        match what {
            Reading::Fetch(mut fetch) => {
                if self.fetched(&mut fetch, records, desk) {
                    return;
                }
                match is_recalled {
                    // Object store reads are slow, so one request does not scan a long range of
                    // expired messages.
                    true => self.answer_fetch(&fetch, Vec::new(), desk),
                    false => self.fetch_now(fetch, desk),
                }
            }
            Reading::Pull(mut pulling) => {
                let is_whole = match is_sparse {
                    true => pulling.take_sparse(records),
                    false => pulling.take(records),
                };
                let pulling = if is_whole { self.gather(pulling, desk) } else { Some(pulling) };
                if let Some(pulling) = pulling {
                    self.finish_pull(*pulling, desk);
                }
            }
            Reading::Bury(burial) => {
                let record = records.into_iter().next();
                let is_there = |one: &Record| one.header().offset == burial.offset;
                let is_carried = self.replica.state.carried.contains(burial.offset);
                if is_sparse && !is_carried && !record.as_ref().is_some_and(is_there) {
                    // Compaction superseded the message, so there is nothing to dead-letter.
                    return self.deliveries.buried(&burial, true, desk.now.since_start);
                }
                self.bury(burial, record, desk);
            }
            Reading::Carry(from) => self.on_carry_read(from, &records, desk),
            Reading::FetchFrom(..) | Reading::Begin(..) | Reading::Entries { .. } => {
                panic!("a seek or a read for a follower does not return messages")
            }
        }
    }

    /// Repeats a read whose messages were evicted to the object store while it was in flight.
    fn read_again(&mut self, what: Reading, desk: &mut Desk<'_>) {
        match what {
            Reading::Fetch(fetch) => self.fetch_now(fetch, desk),
            Reading::Pull(pulling) => {
                if let Some(pulling) = self.gather(pulling, desk) {
                    self.finish_pull(*pulling, desk);
                }
            }
            Reading::Bury(burial) => self.read(burial.offset, 1, Reading::Bury(burial), desk),
            Reading::Carry(from) if self.awaits_carry_read(from) => self.continue_carrying(desk),
            Reading::Carry(_) => {}
            Reading::FetchFrom(..) | Reading::Begin(..) | Reading::Entries { .. } => {
                panic!("a seek or a read for a follower is not restarted here")
            }
        }
    }

    /// The first retained offset that a read asked for.
    fn wanted(&self, what: &Reading) -> Option<Offset> {
        let wanted = match what {
            Reading::Fetch(fetch) => Some(fetch.from),
            Reading::Pull(pulling) => pulling.runs.get(pulling.runs_read).map(|run| run.from),
            Reading::Bury(burial) => Some(burial.offset),
            Reading::Carry(from) => Some(*from),
            Reading::FetchFrom(..) | Reading::Begin(..) | Reading::Entries { .. } => None,
        };
        // Earlier messages may have been trimmed during the read.
        wanted.map(|wanted| wanted.max(self.replica.state.start))
    }

    /// Checks that the records start at the wanted offset, unless compaction may have removed it.
    /// Offsets are dense (rule P5), and only this check detects the loss of a log's first entry.
    fn begins_there(
        &self,
        (wanted, is_sparse): (Option<Offset>, bool),
        records: Vec<Record>,
    ) -> Result<Vec<Record>, Unreadable> {
        let may_begin_later = is_sparse || self.replica.takes_itself_for_whole();
        // An empty result means that everything up to the end of the log is missing.
        let found = records.first().map_or(self.replica.state.end, |first| first.header().offset);
        match wanted {
            Some(wanted) if found > wanted && !may_begin_later => {
                let (partition, index) = (self.view.id, self.replica.first());
                let reason = format!("the message at offset {wanted} is missing");
                Err(Unreadable { partition, index, reason })
            }
            Some(_) | None => Ok(records),
        }
    }

    /// Handles the result of a seek by time.
    pub(in crate::broker) fn sought(
        &mut self,
        what: Reading,
        was_recalled: bool,
        result: Result<Option<Offset>, Unreadable>,
        desk: &mut Desk<'_>,
    ) {
        if let Reading::FetchFrom(_, at) | Reading::Begin(.., at) = what
            && !was_recalled
            && self.replica.state.archive.since(at).is_some()
        {
            // The messages were evicted to the object store during the seek.
            if let Err(what) = self.seek(at, what, desk) {
                self.read_refused(what, desk);
            }
            return;
        }
        match (what, result) {
            (Reading::FetchFrom(fetch, _), Ok(from)) => {
                let from = from.unwrap_or(fetch.from);
                self.fetch_now(Fetch { from, ..fetch }, desk);
            }
            (Reading::Begin(id, created, end, _), Ok(at)) => {
                // Ignore the result if the subscription was recreated meanwhile.
                let subscription = desk.bench.view.subscriptions.get(&id).cloned();
                if let Some(subscription) = subscription.filter(|held| held.created == created) {
                    self.begin_at(&subscription, at.unwrap_or(end), desk);
                }
            }
            (what, Ok(_)) => panic!("a seek completed for a purpose that needs a read: {what:?}"),
            (what, Err(damage)) => {
                let refused = self.finds_damage(damage, desk);
                self.reading_ended(what, refused, desk);
            }
        }
    }
}
