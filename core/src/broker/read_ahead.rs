//! Read-ahead buffers: recognizes sequential readers of messages that are not cached, and holds the
//! messages that they will ask for next (rule O11).
//!
//! # O11. Sequential readers are served from read-ahead
//!
//! With `--adaptive-placement`, a read that misses the cache and continues an earlier one also
//! loads the next pages. They are dropped when the epoch or the segments change, so they never
//! outlive a compaction.
//!
//! *Without it:* a consumer with a backlog waits for the disk or the object store on every request.

use std::collections::VecDeque;
use std::time::Duration;

use super::delivery::DELIVERY_BYTES_MAX;
use super::log::Record;
use crate::ids::{Epoch, Offset, PartitionId};
use crate::small_limits::Limit;
use crate::time::Time;

/// The maximum readers that a shard tracks.
const STREAMS_MAX: Limit<usize> = Limit::new(128, "read-ahead-streams", &[1, 2]);
/// The time after which an unused stream and its messages are dropped.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The size of one read-ahead, in pages as large as the reader's last one.
const PAGES_AHEAD: usize = 4;
/// The number of buffered pages below which the next read-ahead starts.
const PAGES_MIN: usize = 2;
/// The maximum bytes of one read-ahead.
const READ_BYTES_MAX: Limit<usize> =
    Limit::new(2 * DELIVERY_BYTES_MAX.normal(), "read-ahead-bytes", &[2_000, 8_000]);

/// A partition, its leader epoch and the version of its archive and survivors. Buffered messages
/// are valid only while these are unchanged, because compaction removes messages.
pub(crate) type LogVersion = (PartitionId, Epoch, u64);

/// A read-ahead to perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Prefetch {
    pub(crate) stream: u64,
    pub(crate) from: Offset,
    pub(crate) count_max: usize,
    pub(crate) bytes_max: usize,
}

/// One reader's position, and the consecutive messages from there on.
#[derive(Debug)]
struct Stream {
    id: u64,
    log: LogVersion,
    next: Offset,
    records: VecDeque<Record>,
    /// The bytes reserved for the read in flight; 0 if there is none.
    reserved: usize,
    used_at: Time,
}

impl Stream {
    fn end(&self) -> Offset {
        Offset(self.next.0 + self.records.len() as u64)
    }

    fn covers(&self, log: LogVersion, from: Offset) -> bool {
        self.log == log && (self.next..=self.end()).contains(&from)
    }
}

/// The read-ahead buffers of a shard.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    /// Least recently used first.
    streams: VecDeque<Stream>,
    last_id: u64,
    /// The bytes that are buffered or reserved.
    bytes: usize,
}

fn footprint<'a>(records: impl IntoIterator<Item = &'a Record>) -> usize {
    records.into_iter().map(Record::footprint).sum()
}

impl ReadAhead {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a page from a buffer, but only a full one: a disk read would return no more.
    pub(crate) fn page(
        &self,
        log: LogVersion,
        from: Offset,
        count_max: usize,
        bytes_max: usize,
    ) -> Option<Vec<Record>> {
        let stream = self.streams.iter().find(|one| one.covers(log, from) && from < one.end())?;
        let mut page = Vec::new();
        let mut bytes = 0;
        for record in stream.records.range((from.0 - stream.next.0) as usize..).take(count_max) {
            bytes += record.len();
            if bytes > bytes_max && !page.is_empty() {
                return Some(page);
            }
            page.push(record.clone());
        }
        (page.len() == count_max).then_some(page)
    }

    /// Records that a reader got a page. If it continues an earlier page and few messages are left
    /// in the buffer, returns the next read-ahead, which keeps all buffers within `capacity`.
    pub(crate) fn on_page(
        &mut self,
        log: LogVersion,
        page: &[Record],
        capacity: usize,
        now: Time,
    ) -> Option<Prefetch> {
        let from = page.first()?.header().offset;
        let next = page.last()?.header().offset.next();
        let at = self.streams.iter().position(|stream| stream.covers(log, from));
        let Some(mut stream) = at.and_then(|at| self.streams.remove(at)) else {
            self.track(log, next, now);
            return None;
        };
        while let Some(record) = stream.records.pop_front_if(|one| one.header().offset < next) {
            self.bytes -= record.footprint();
        }
        stream.next = next;
        stream.used_at = now;
        let page_bytes = footprint(page);
        let room = capacity.saturating_sub(self.bytes);
        let bytes_max = (PAGES_AHEAD * page_bytes).min(READ_BYTES_MAX.get()).min(room);
        let is_due = stream.reserved == 0
            && stream.records.len() < PAGES_MIN * page.len()
            && bytes_max >= PAGES_MIN * page_bytes;
        let count_max = PAGES_AHEAD * page.len();
        let prefetch = Prefetch { stream: stream.id, from: stream.end(), count_max, bytes_max };
        if is_due {
            stream.reserved = bytes_max;
            self.bytes += bytes_max;
        }
        self.streams.push_back(stream);
        is_due.then_some(prefetch)
    }

    /// Starts tracking a reader. At the limit, it replaces only a stream that holds nothing.
    fn track(&mut self, log: LogVersion, next: Offset, now: Time) {
        if STREAMS_MAX.is_reached(self.streams.len()) {
            let is_empty = |stream: &Stream| stream.records.is_empty() && stream.reserved == 0;
            let Some(at) = self.streams.iter().position(is_empty) else { return };
            self.streams.remove(at);
        }
        self.last_id += 1;
        let id = self.last_id;
        self.streams.push_back(Stream {
            id,
            log,
            next,
            records: VecDeque::new(),
            reserved: 0,
            used_at: now,
        });
    }

    /// Ends a read-ahead, and buffers the messages that continue the stream and fit its
    /// reservation.
    pub(crate) fn on_read_done(&mut self, stream: u64, records: Vec<Record>) {
        let Some(stream) = self.streams.iter_mut().find(|one| one.id == stream) else { return };
        let mut room = std::mem::take(&mut stream.reserved);
        let end = stream.end();
        for record in records.into_iter().skip_while(|record| record.header().offset < end) {
            if record.header().offset != stream.end() || record.footprint() > room {
                break;
            }
            room -= record.footprint();
            // A record may be a slice of a much larger block, which its footprint does not count.
            stream.records.push_back(record.detached());
        }
        self.bytes -= room;
    }

    /// Drops the streams of a partition that belong to another version of its log than `current`.
    pub(crate) fn drop_outdated(&mut self, current: LogVersion) {
        self.streams.retain(|stream| {
            let is_outdated = stream.log.0 == current.0 && stream.log != current;
            if is_outdated {
                self.bytes -= stream.reserved + footprint(&stream.records);
            }
            !is_outdated
        });
    }

    /// Drops the streams that have been unused for `IDLE_MAX`.
    pub(crate) fn expire(&mut self, now: Time) {
        while let Some(stream) = self.streams.pop_front_if(|one| one.used_at + IDLE_MAX <= now) {
            self.bytes -= stream.reserved + footprint(&stream.records);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::broker::log::{Body, ControlRecord, Header, Timing};
    use crate::ids::EntryIndex;
    use crate::time::WallTime;

    const LOG: LogVersion = (PartitionId(1), Epoch(1), 0);
    const NOW: Time = Time(0);

    fn records(offsets: Range<u64>) -> Vec<Record> {
        let record = |offset| {
            let index = EntryIndex(offset + 1);
            let offset = Offset(offset);
            let header = Header {
                epoch: Epoch(1),
                index,
                offset,
                time: WallTime(1),
                is_message: false,
                timing: Timing::default(),
            };
            Record::seal(LOG.0, header, &Body::Note(ControlRecord::NO_OP))
        };
        offsets.map(record).collect()
    }

    #[test]
    fn buffer_serves_full_pages_of_the_same_log_version_up_to_a_gap() {
        let mut ahead = ReadAhead::default();
        assert_eq!(ahead.on_page(LOG, &records(0..2), usize::MAX, NOW), None);
        let prefetch = ahead.on_page(LOG, &records(2..4), usize::MAX, NOW).expect("sequential");
        assert_eq!((prefetch.from, prefetch.count_max), (Offset(4), 8));
        ahead.on_read_done(prefetch.stream, [records(4..7), records(8..12)].concat());
        let count = |log, from| ahead.page(log, Offset(from), 2, usize::MAX).map(|one| one.len());
        assert_eq!([4, 5, 6, 8].map(|from| count(LOG, from)), [Some(2), Some(2), None, None]);
        assert_eq!(count((LOG.0, LOG.1, 1), 4), None);
        assert_eq!(ahead.bytes(), footprint(&records(4..7)));
        ahead.expire(NOW + IDLE_MAX);
        assert_eq!(ahead.bytes(), 0);
    }

    /// Reads two pages, which starts a read-ahead from offset 4.
    fn start_stream(ahead: &mut ReadAhead, log: LogVersion) -> Prefetch {
        ahead.on_page(log, &records(0..2), usize::MAX, NOW);
        ahead.on_page(log, &records(2..4), usize::MAX, NOW).expect("sequential")
    }

    #[test]
    fn new_log_version_frees_the_buffers_and_reservations_of_its_partition() {
        let mut ahead = ReadAhead::default();
        let current = (LOG.0, LOG.1, 2);
        for log in [LOG, current, (PartitionId(2), LOG.1, 0)] {
            let prefetch = start_stream(&mut ahead, log);
            ahead.on_read_done(prefetch.stream, records(4..8));
        }
        let in_flight = start_stream(&mut ahead, (LOG.0, LOG.1, 1));
        ahead.drop_outdated(current);
        ahead.on_read_done(in_flight.stream, records(4..8));
        assert_eq!(ahead.bytes(), 2 * footprint(&records(4..8)));
        assert!(ahead.page(LOG, Offset(4), 2, usize::MAX).is_none());
        assert!(ahead.page(current, Offset(4), 2, usize::MAX).is_some());
    }

    #[test]
    fn buffered_records_do_not_share_memory_with_the_read() {
        let mut ahead = ReadAhead::default();
        let read = records(4..5);
        let prefetch = start_stream(&mut ahead, LOG);
        ahead.on_read_done(prefetch.stream, read.clone());
        let page = ahead.page(LOG, Offset(4), 1, usize::MAX).expect("buffered");
        assert_eq!(page[0].bytes(), read[0].bytes());
        assert_ne!(page[0].bytes().as_ptr(), read[0].bytes().as_ptr());
    }

    #[test]
    fn buffers_stay_within_their_capacity() {
        let mut ahead = ReadAhead::default();
        let capacity = footprint(&records(0..5));
        let mut start = |from| {
            ahead.on_page(LOG, &records(from..from + 2), capacity, NOW);
            ahead.on_page(LOG, &records(from + 2..from + 4), capacity, NOW)
        };
        let first = start(0).expect("there is room");
        let second = start(50);
        assert_eq!((first.bytes_max, second), (capacity, None));
        ahead.on_read_done(first.stream, records(4..12));
        assert_eq!(ahead.bytes(), capacity);
    }
}
