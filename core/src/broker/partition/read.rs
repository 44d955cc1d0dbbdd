//! Fetches (reads without a subscription), and the disk and object store reads that fetches, pulls,
//! dead letters and trims share.

use std::time::Duration;

use super::Partition;
use super::barrier::has_donor_from;
use super::dead_letter::publish_dead_letter;
use super::partition_log::PartitionLog;
use super::purged_entries::on_first_message_read;
use super::redrive::address_copies;
use crate::broker::context::{Context, Fetch, ReadPurpose};
use crate::broker::delivery::DELIVERY_BYTES_MAX;
use crate::broker::event::{RemoteRead, ShardEffect};
use crate::broker::expansions::{KeptPacks, PageRequest};
use crate::broker::log::{CacheRead, Isolation, Message, Record, Segment};
use crate::broker::request::{FetchFrom, FetchOptions, ReplyTo, Response};
use crate::cluster::remote::RemotePartition;
use crate::error::{ReadFailure, Refused};
use crate::ids::{Offset, ReadId};
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The backoff after a failed seek for the start of a subscription.
const SEEK_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum fetches per partition that wait for a new message.
pub(in crate::broker) const FETCHES_MAX: Limit<usize> =
    Limit::new(16_384, "waiting-fetches", &[8, 16]);

impl Partition {
    /// Reads without a subscription. Waits for up to `wait` if there is no message yet.
    pub(in crate::broker) fn fetch(
        &mut self,
        reply: ReplyTo,
        from: FetchFrom,
        count_max: usize,
        wait: Duration,
        ctx: &mut Context<'_>,
    ) {
        let until = ctx.now.since_start + wait;
        let fetch = |from, count_max, only: Option<_>| {
            // A message with an id belongs to no transaction, so an open one need not hide it.
            let isolation =
                only.as_ref().map_or(Isolation::ReadCommitted, |_| Isolation::ReadUncommitted);
            Fetch {
                reply,
                from,
                count_max,
                bytes_max: DELIVERY_BYTES_MAX.get(),
                isolation,
                only,
                until,
                accepts_follower: false,
                packs: KeptPacks::None,
                filters: None,
                donors: None,
                is_kafka: false,
            }
        };
        let plain = |from| fetch(from, count_max, None);
        match from {
            FetchFrom::Offset(from, options) => {
                let FetchOptions { keeps_packs, filters, donors, includes_carried } = options;
                let packs = if keeps_packs { KeptPacks::All } else { KeptPacks::None };
                let fetch = Fetch { packs, filters, donors, ..plain(from) };
                if includes_carried {
                    self.fetch_delayed(fetch, ctx);
                } else {
                    self.fetch_now(fetch, ctx);
                }
            }
            FetchFrom::Id(id) => match self.log.replica.state.find_message(&id) {
                Some(at) if at >= self.log.replica.state.start => {
                    self.fetch_now(fetch(at, 1, Some(id)), ctx);
                }
                // The uncommitted end of the log may still hold the id.
                None if !self.log.replica.serving() && !is_planted("unserved-knows-none") => {
                    ctx.refuse(reply, self.log.not_serving());
                }
                None => match self.log.replica.damage_hiding_ids() {
                    Some(hole) => ctx.refuse(reply, self.log.damage_error(hole)),
                    None if self.is_in_doubt(ctx) => ctx.refuse(reply, Refused::NotReady),
                    None => ctx.refuse(reply, Refused::NoMessage(id)),
                },
                Some(_) => ctx.refuse(reply, Refused::NoMessage(id)),
            },
            FetchFrom::Time(at) => {
                if !self.log.replica.serving() {
                    return ctx.refuse(reply, self.log.not_serving());
                }
                let purpose = ReadPurpose::FetchSeek(plain(self.log.replica.state.end), at);
                if let Err(purpose) = self.log.seek(at, purpose, ctx) {
                    self.reject_read(purpose, ctx);
                }
            }
        }
    }

    /// Responds with the next carried messages, or reads the log if there are none.
    fn fetch_delayed(&mut self, mut fetch: Fetch, ctx: &mut Context<'_>) {
        if self.log.replica.serving()
            && let Some(first) = self.log.replica.state.carried.first_from(fetch.from)
            && let CacheRead::Hit(mut records) =
                self.log.replica.read(first, fetch.count_max, fetch.bytes_max)
        {
            fetch.from = records.last().map_or(first, Record::end);
            let now = ctx.ttl_time();
            records.retain(|record| !record.header().timing.is_over(now));
            return self.respond_to_fetch(&fetch, records, ctx);
        }
        self.fetch_now(fetch, ctx);
    }

    pub(super) fn fetch_now(&mut self, mut fetch: Fetch, ctx: &mut Context<'_>) {
        fetch.from = fetch.from.max(self.log.replica.state.start);
        if !self.marks.redriven(&self.log, ctx).is_empty() {
            // A pack may hold both redriven letters and others.
            fetch.packs = KeptPacks::None;
        }
        loop {
            let asked = fetch.from;
            fetch.from = self.log.skip_aborted(asked, fetch.isolation);
            if fetch.filters.is_some() && fetch.from > asked {
                // Reads of retained messages wait for this reader to pass an aborted tail.
                fetch.until = ctx.now.since_start;
            }
            if fetch.from >= self.log.log_bounds().readable_end(fetch.isolation) {
                return self.fetch_at_end(fetch, ctx);
            }
            match self.log.read_memory(fetch.next_page(), ctx) {
                CacheRead::Hit(records) => {
                    ctx.counters().cache_hits += 1;
                    if self.try_complete_fetch(&mut fetch, records, ctx) {
                        return;
                    }
                }
                CacheRead::Miss => {
                    let count_max = fetch.count_max;
                    return self.read(fetch.from, count_max, ReadPurpose::Fetch(fetch), ctx);
                }
            }
        }
    }

    /// Handles a fetch at the end of the log: parks it, or responds with an empty page.
    fn fetch_at_end(&mut self, fetch: Fetch, ctx: &mut Context<'_>) {
        let is_beyond_log = fetch.from > self.log.replica.log_end();
        if is_beyond_log && fetch.accepts_follower && is_planted("follower-reports-its-end") {
            return ctx.respond(fetch.reply, self.log.page(&fetch, Vec::new()));
        }
        if !self.log.serves_reads(fetch.accepts_follower && !is_beyond_log) {
            return ctx.refuse(fetch.reply, self.log.not_serving());
        }
        if is_beyond_log {
            // This partition never assigned the offset, and waiting for it would skip messages. The
            // client sees that the response's next offset is below its own.
            let response = self.log.page(&fetch, Vec::new());
            return self.fenced.respond(fetch.reply, response, &self.log, ctx);
        }
        if self.is_in_doubt(ctx) {
            return ctx.refuse(fetch.reply, Refused::NotReady);
        }
        if fetch.until <= ctx.now.since_start {
            return self.respond_to_fetch(&fetch, Vec::new(), ctx);
        }
        if FETCHES_MAX.is_reached(self.fetches.len()) {
            let why = "16384 reads already wait for new messages in this partition; retry later";
            return ctx.refuse(fetch.reply, Refused::Overloaded(why));
        }
        self.fetches.insert((fetch.until, fetch.reply), fetch);
    }

    fn is_in_doubt(&self, ctx: &Context<'_>) -> bool {
        self.log.is_in_doubt(ctx.resources.controller_lost_at, ctx.now.since_start)
    }

    /// Responds with the records that have not expired or been aborted. Returns `false` if none is
    /// left; the fetch then continues after them.
    fn try_complete_fetch(
        &mut self,
        fetch: &mut Fetch,
        mut records: Vec<Record>,
        ctx: &mut Context<'_>,
    ) -> bool {
        self.access.record(&records, ctx);
        if fetch.only.is_some() {
            records.retain(|record| record.header().offset == fetch.from);
        }
        if self.log.drop_undecided(fetch, &mut records) {
            return false;
        }
        let Some(last) = records.last() else {
            self.respond_to_fetch(fetch, records, ctx);
            return true;
        };
        let next = last.end();
        let now = ctx.ttl_time();
        let before = count(&records);
        // An expired retained message still replaces the older one, so MQTT checks expiry itself.
        records.retain(|record| fetch.filters.is_some() || !record.header().timing.is_over(now));
        ctx.counters().expired += before - count(&records);
        records.retain(|one| {
            self.log.skip_aborted(one.header().offset, fetch.isolation) == one.header().offset
        });
        let redriven = self.marks.redriven(&self.log, ctx);
        records.retain(|record| !redriven.covers(record));
        address_copies(&mut records, fetch.is_kafka, &self.log, ctx);
        fetch.from =
            if before > 1 && is_planted("last-read-again") { Offset(next.0 - 1) } else { next };
        if let Some(filters) = &fetch.filters {
            let passes =
                |it: Message| filters.iter().any(|one| one.passes(it.key.as_deref(), &it.headers));
            records.retain(|record| {
                !filters.is_empty() && record.message().ok().flatten().is_some_and(passes)
            });
        }
        // A reader with filters learns how far it has got, which others may wait for.
        if !records.is_empty() || fetch.only.is_some() || fetch.filters.is_some() {
            self.respond_to_fetch(fetch, records, ctx);
            return true;
        }
        false
    }

    fn respond_to_fetch(&self, fetch: &Fetch, records: Vec<Record>, ctx: &mut Context<'_>) {
        if fetch.donors.is_some_and(|known| has_donor_from(known, &self.log, ctx)) {
            let why = "the reader's node has yet to learn of a split or merge; retry later";
            return ctx.refuse(fetch.reply, Refused::Overloaded(why));
        }
        ctx.counters().fetched += count(&records);
        if fetch.accepts_follower && !self.log.replication.leads() {
            ctx.resources.adaptive_counters.follower_fetched += count(&records);
        }
        if let Some(id) = &fetch.only
            && records.is_empty()
        {
            return ctx.refuse(fetch.reply, Refused::NoMessage(id.clone()));
        }
        ctx.respond(fetch.reply, self.log.page(fetch, records));
    }

    /// Resumes the waiting fetches for which messages have been committed.
    pub(super) fn resume_fetches(&mut self, ctx: &mut Context<'_>) {
        let mut end = self.log.replica.state.stable_end();
        if is_planted("read-wakes-one-message-late") {
            end = Offset(end.0.saturating_sub(1));
        }
        let ready: Vec<_> = self.fetches.extract_if(.., |_, fetch| fetch.from < end).collect();
        for (_, fetch) in ready {
            self.fetch_now(fetch, ctx);
        }
    }

    /// Starts a read from the disk or the object store.
    pub(super) fn read(
        &mut self,
        from: Offset,
        count_max: usize,
        purpose: ReadPurpose,
        ctx: &mut Context<'_>,
    ) {
        ctx.counters().cache_misses += 1;
        let bytes_max = match &purpose {
            ReadPurpose::Pull(pull) => pull.remaining_bytes(),
            ReadPurpose::Fetch(fetch) => fetch.bytes_max,
            ReadPurpose::FetchSeek(..)
            | ReadPurpose::CursorSeek(..)
            | ReadPurpose::DeadLetter(_)
            | ReadPurpose::Carry(_)
            | ReadPurpose::Compaction(_)
            | ReadPurpose::Ahead(_)
            | ReadPurpose::Position(_)
            | ReadPurpose::FirstMessage(_)
            | ReadPurpose::Backup(..)
            | ReadPurpose::Entries { .. } => DELIVERY_BYTES_MAX.get(),
        };
        if let Err(purpose) = self.log.start_read(from, count_max, bytes_max, purpose, ctx) {
            self.reject_read(purpose, ctx);
        }
    }

    /// Fails a read because `READS_MAX` reads are in flight.
    pub(super) fn reject_read(&mut self, purpose: ReadPurpose, ctx: &mut Context<'_>) {
        let reason = if ctx.resources.has_disk_slot() {
            "too many reads from the object store are in progress; retry later"
        } else {
            "too many disk reads are in progress; retry later"
        };
        self.fail_read(purpose, Refused::Overloaded(reason), ctx);
    }

    /// Handles a failed read: responds to its request and releases leases, or schedules a retry.
    fn fail_read(&mut self, purpose: ReadPurpose, refused: Refused, ctx: &mut Context<'_>) {
        match purpose {
            ReadPurpose::Fetch(fetch) | ReadPurpose::FetchSeek(fetch, _) => {
                ctx.refuse(fetch.reply, refused);
            }
            ReadPurpose::Pull(pull) if pull.records.is_empty() => {
                self.deliveries.cancel(&pull.subscription, pull.reservation, &pull.ranges);
                ctx.refuse(pull.reply, refused);
            }
            ReadPurpose::Pull(pull) => {
                // Deliver what has been read, because a retry would fail at the same point.
                let reply = pull.reply;
                if !self.try_deliver(*pull, ctx) {
                    ctx.refuse(reply, refused);
                }
            }
            ReadPurpose::DeadLetter(dead_letter) => {
                self.deliveries.on_dead_letter_done(&dead_letter, false, ctx.now.since_start);
            }
            ReadPurpose::Carry(from) => self.on_carry_read(from, &[], ctx),
            ReadPurpose::Compaction(from) => {
                self.compaction.on_compaction_read(from, None, &mut self.log, &self.handover, ctx)
            }
            ReadPurpose::CursorSeek(..) => {
                self.seek_retry_at = Some(ctx.now.since_start + SEEK_BACKOFF)
            }
            ReadPurpose::Position(pending) => {
                self.cursor_requests.on_position_read(*pending, &[], ctx)
            }
            // The retention check tries again.
            ReadPurpose::FirstMessage(_) => {}
            // The reader's own read reports the failure.
            ReadPurpose::Ahead(stream) => ctx.resources.read_ahead.on_read_done(stream, Vec::new()),
            ReadPurpose::Backup(reply, _) => ctx.refuse(reply, Refused::NotReady),
            ReadPurpose::Entries { .. } => {
                panic!("reads for followers are deferred, never rejected")
            }
        }
    }

    /// Handles the result of a read. `was_remote` means that it went to the object store or to a
    /// block of survivors, and not to the messages' own entries.
    pub(in crate::broker) fn on_read_done(
        &mut self,
        purpose: ReadPurpose,
        was_remote: bool,
        result: Result<Vec<Record>, ReadFailure>,
        ctx: &mut Context<'_>,
    ) {
        if let ReadPurpose::Entries { to, from } = purpose {
            return self.on_entries_read(to, from, result, ctx);
        }
        if let ReadPurpose::Backup(reply, wanted) = purpose {
            return self.on_cut_entries_read(reply, wanted, result, ctx);
        }
        if let ReadPurpose::Ahead(stream) = purpose {
            return ctx.resources.read_ahead.on_read_done(stream, result.unwrap_or_default());
        }
        if let ReadPurpose::Position(pending) = purpose {
            return self.cursor_requests.on_position_read(
                *pending,
                &result.unwrap_or_default(),
                ctx,
            );
        }
        if let ReadPurpose::FirstMessage(start) = purpose {
            return on_first_message_read(
                start,
                &result.unwrap_or_default(),
                &mut self.log,
                &self.handover,
                ctx,
            );
        }
        let wanted = self.log.first_wanted(&purpose);
        let segment =
            wanted.and_then(|wanted| self.log.replica.state.archive.evicted_segment_at(wanted));
        let is_in_block =
            wanted.is_some_and(|at| self.log.replica.state.survivor_block_at(at).is_some());
        let is_remote = is_in_block || segment.is_some();
        let is_sparse = is_in_block || segment.is_some_and(Segment::is_sparse);
        if is_remote && !was_remote {
            return self.restart_read(purpose, ctx);
        }
        let result =
            result.and_then(|records| self.log.check_first_offset(wanted, is_sparse, records));
        let records = match result {
            Ok(records) => records,
            Err(failure) => {
                let refused = self.on_read_failure(failure, ctx);
                return self.fail_read(purpose, refused, ctx);
            }
        };
        if matches!(purpose, ReadPurpose::Fetch(_) | ReadPurpose::Pull(_))
            && purpose.kept_packs() == KeptPacks::None
        {
            self.log.read_ahead(&records, ctx);
        }
        self.use_records(purpose, records, is_remote, is_sparse, ctx);
    }

    /// Continues the work that a successful read was started for.
    fn use_records(
        &mut self,
        purpose: ReadPurpose,
        records: Vec<Record>,
        is_remote: bool,
        is_sparse: bool,
        ctx: &mut Context<'_>,
    ) {
        match purpose {
            ReadPurpose::Fetch(mut fetch) => {
                if self.try_complete_fetch(&mut fetch, records, ctx) {
                    return;
                }
                match is_remote {
                    // Object store reads are slow, so one request does not scan a long range of
                    // expired messages.
                    true => self.respond_to_fetch(&fetch, Vec::new(), ctx),
                    false => self.fetch_now(fetch, ctx),
                }
            }
            ReadPurpose::Pull(mut pull) => {
                let is_complete = if is_sparse {
                    pull.add_sparse_range(records)
                } else {
                    pull.add_range(records)
                };
                let pull = if is_complete { self.read_ranges(pull, ctx) } else { Some(pull) };
                if let Some(pull) = pull {
                    self.finish_pull(*pull, ctx);
                }
            }
            ReadPurpose::DeadLetter(dead_letter) => {
                let record = records.into_iter().next();
                let is_original = |one: &Record| one.header().offset == dead_letter.offset;
                let is_carried = self.log.replica.state.carried.contains(dead_letter.offset);
                if is_sparse && !is_carried && !record.as_ref().is_some_and(is_original) {
                    // Compaction superseded the message, so there is nothing to dead-letter.
                    return self.deliveries.on_dead_letter_done(
                        &dead_letter,
                        true,
                        ctx.now.since_start,
                    );
                }
                publish_dead_letter(dead_letter, record, &self.log, &mut self.deliveries, ctx);
            }
            ReadPurpose::Carry(from) => self.on_carry_read(from, &records, ctx),
            ReadPurpose::Compaction(from) => self.compaction.on_compaction_read(
                from,
                Some(&records),
                &mut self.log,
                &self.handover,
                ctx,
            ),
            _ => panic!("a seek or a background read reached the handler for message reads"),
        }
    }

    /// Repeats a read whose messages were evicted or compacted while it was in flight.
    pub(super) fn restart_read(&mut self, purpose: ReadPurpose, ctx: &mut Context<'_>) {
        match purpose {
            ReadPurpose::Fetch(fetch) => self.fetch_now(fetch, ctx),
            ReadPurpose::Pull(pull) => {
                if let Some(pull) = self.read_ranges(pull, ctx) {
                    self.finish_pull(*pull, ctx);
                }
            }
            ReadPurpose::DeadLetter(dead_letter) => {
                self.read(dead_letter.offset, 1, ReadPurpose::DeadLetter(dead_letter), ctx)
            }
            ReadPurpose::Carry(from) if self.carrying.awaits_carry_read(from) => {
                self.continue_carrying(ctx)
            }
            ReadPurpose::Carry(_) | ReadPurpose::Ahead(_) | ReadPurpose::FirstMessage(_) => {}
            ReadPurpose::Position(pending) => {
                self.cursor_requests.on_position_read(*pending, &[], ctx)
            }
            ReadPurpose::Compaction(from) => {
                self.compaction.take_compaction_read(from);
                self.compaction.advance(&mut self.log, &self.handover, ctx);
            }
            ReadPurpose::FetchSeek(..)
            | ReadPurpose::CursorSeek(..)
            | ReadPurpose::Backup(..)
            | ReadPurpose::Entries { .. } => {
                panic!(
                    "tried to restart a seek or a read for a follower; only message reads can be \
                     restarted"
                )
            }
        }
    }

    /// Repeats a seek whose messages were evicted or compacted while it was in flight.
    pub(super) fn restart_seek(
        &mut self,
        at: WallTime,
        purpose: ReadPurpose,
        ctx: &mut Context<'_>,
    ) {
        if let Err(purpose) = self.log.seek(at, purpose, ctx) {
            self.reject_read(purpose, ctx);
        }
    }

    /// Handles the result of a seek by time.
    pub(in crate::broker) fn on_seek_done(
        &mut self,
        purpose: ReadPurpose,
        was_remote: bool,
        result: Result<Option<Offset>, ReadFailure>,
        ctx: &mut Context<'_>,
    ) {
        if let ReadPurpose::FetchSeek(_, at) | ReadPurpose::CursorSeek(.., at) = purpose
            && !was_remote
            && (self.log.replica.state.archive.evicted_segment_since(at).is_some()
                || self.log.replica.state.survivor_block_since(at).is_some())
        {
            return self.restart_seek(at, purpose, ctx);
        }
        match (purpose, result) {
            (ReadPurpose::FetchSeek(fetch, _), Ok(from)) => {
                let from = from.unwrap_or(fetch.from);
                self.fetch_now(Fetch { from, ..fetch }, ctx);
            }
            (ReadPurpose::CursorSeek(id, created, end, _), Ok(at)) => {
                // Ignore the result if the subscription was recreated meanwhile.
                let subscription = ctx.resources.view.subscriptions.get(&id).cloned();
                if let Some(subscription) =
                    subscription.filter(|current| current.created == created)
                {
                    self.create_cursor(&subscription, at.unwrap_or(end), ctx);
                }
            }
            (purpose, Ok(_)) => {
                panic!("a seek completed for a purpose that needs a read: {purpose:?}")
            }
            (purpose, Err(failure)) => {
                let refused = self.on_read_failure(failure, ctx);
                self.fail_read(purpose, refused, ctx);
            }
        }
    }
}

impl PartitionLog {
    pub(super) fn not_serving(&self) -> Refused {
        match &self.replica.damaged {
            Some(failure) => self.damage_error(failure.clone()),
            None => Refused::NotReady,
        }
    }

    fn page(&self, fetch: &Fetch, records: Vec<Record>) -> Response {
        let start = self.replica.state.start;
        let readable = self.replica.state.end;
        // A corrupt log continues beyond the readable part. Report a later end, so that the client
        // fetches again and gets the error.
        let end = if self.replica.damaged.is_some() { readable.next() } else { readable };
        // A publish may be acknowledged before it is committed, so its offset is valid already.
        let next = if fetch.from <= self.replica.log_end() { fetch.from } else { readable };
        Response::Fetched {
            of: self.view.id,
            partition: self.view.number,
            records,
            next,
            start,
            end,
        }
    }

    /// Emits the effect for a read. Returns the purpose as the error if no read slot is free.
    pub(super) fn start_read(
        &self,
        from: Offset,
        count_max: usize,
        bytes_max: usize,
        purpose: ReadPurpose,
        ctx: &mut Context<'_>,
    ) -> Result<(), ReadPurpose> {
        let id = self.view.id;
        let below = self.replica.commit().next();
        let page = PageRequest { from, count_max, bytes_max, packs: purpose.kept_packs() };
        let segment = self.replica.state.archive.evicted_segment_at(from);
        let read = ctx.register_read_from(segment, id, purpose)?;
        ctx.resources.reads.entry(read).and_modify(|pending| pending.page = Some(page));
        let wanted = RemoteRead::Messages { from, count_max, bytes_max };
        let remote_read = self.remote_read(read, segment, wanted, ctx);
        let first = self.replica.first();
        let read =
            || ShardEffect::Read { read, partition: id, from, first, below, count_max, bytes_max };
        ctx.effects.push(remote_read.unwrap_or_else(read));
        Ok(())
    }

    /// Builds the effect that reads from the object store, if an archived segment holds the
    /// messages, or else from the block of survivors that does.
    fn remote_read(
        &self,
        read: ReadId,
        holder: Option<&Segment>,
        wanted: RemoteRead,
        ctx: &mut Context<'_>,
    ) -> Option<ShardEffect> {
        let Some(&segment) = holder else { return self.block_read(read, wanted, ctx) };
        let partition = self.view.id;
        let own = ctx.resources.view.cluster.map(|cluster| RemotePartition { cluster, partition });
        let home = self.replica.state.archive.home(&segment).or(own)?;
        ctx.resources.reads.get_mut(&read)?.is_remote = true;
        Some(ShardEffect::Recall { read, partition, home, segment, wanted })
    }

    /// Starts a search of the disk or the object store for the first message at or after `at`.
    pub(super) fn seek(
        &mut self,
        at: WallTime,
        purpose: ReadPurpose,
        ctx: &mut Context<'_>,
    ) -> Result<(), ReadPurpose> {
        let partition = self.view.id;
        let segment = self.replica.state.archive.evicted_segment_since(at);
        let read = ctx.register_read_from(segment, partition, purpose)?;
        let remote_read = self.remote_read(read, segment, RemoteRead::Since(at), ctx);
        let first = self.replica.first();
        let below = self.replica.commit().next();
        let seek = || ShardEffect::Seek { read, partition, at, first, below };
        ctx.effects.push(remote_read.unwrap_or_else(seek));
        Ok(())
    }

    /// The first retained offset that a read asked for.
    fn first_wanted(&self, purpose: &ReadPurpose) -> Option<Offset> {
        let wanted = match purpose {
            ReadPurpose::Fetch(fetch) => Some(fetch.from),
            ReadPurpose::Pull(pull) => pull.ranges.get(pull.ranges_read).map(|range| range.from),
            ReadPurpose::DeadLetter(dead_letter) => Some(dead_letter.offset),
            ReadPurpose::Carry(from) | ReadPurpose::Compaction(from) => Some(*from),
            ReadPurpose::FetchSeek(..)
            | ReadPurpose::CursorSeek(..)
            | ReadPurpose::Ahead(_)
            | ReadPurpose::Position(_)
            | ReadPurpose::FirstMessage(_)
            | ReadPurpose::Backup(..)
            | ReadPurpose::Entries { .. } => None,
        };
        // Earlier messages may have been trimmed during the read.
        wanted.map(|wanted| wanted.max(self.replica.state.start))
    }

    /// Checks that the records start at the wanted offset, unless compaction may have removed it.
    /// Offsets are dense (rule P5), and only this check detects the loss of a log's first entry.
    fn check_first_offset(
        &self,
        wanted: Option<Offset>,
        is_sparse: bool,
        records: Vec<Record>,
    ) -> Result<Vec<Record>, ReadFailure> {
        let may_begin_later = is_sparse || self.replica.ignores_backfill();
        // An empty result means that everything up to the end of the log is missing.
        let found = records.first().map_or(self.replica.state.end, |first| first.header().offset);
        match wanted {
            Some(wanted) if found > wanted && !may_begin_later => {
                let partition = self.view.id;
                let index = self.replica.first();
                let reason = format!("the message at offset {wanted} is missing");
                Err(ReadFailure { partition, index, reason })
            }
            Some(_) | None => Ok(records),
        }
    }
}

/// The number of messages in these records.
fn count(records: &[Record]) -> u64 {
    records.iter().map(Record::count).sum()
}
