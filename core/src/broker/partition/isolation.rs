//! Reads with an isolation level, and the bounds of the log that they see (rule Y5).

use super::Partition;
use super::partition_log::PartitionLog;
use crate::broker::context::{Context, Fetch, ReadPurpose};
use crate::broker::delivery::DELIVERY_BYTES_MAX;
use crate::broker::expansions::KeptPacks;
use crate::broker::log::{Isolation, LogBounds, Record};
use crate::broker::request::{LogRead, ReplyTo};
use crate::ids::Offset;
use crate::small_limits::Limit;

/// The maximum messages that one [`LogRead`] returns.
const READ_MESSAGES_MAX: Limit<usize> = Limit::new(10_000, "log-read-messages", &[7, 30]);
/// The same for a read of whole packs, whose cost depends only on its bytes.
const PACKED_MESSAGES_MAX: Limit<usize> = Limit::new(1_000_000, "log-read-messages", &[7, 30]);

impl Partition {
    /// Reads messages without waiting.
    pub(in crate::broker) fn read_log(
        &mut self,
        reply: ReplyTo,
        read: LogRead,
        ctx: &mut Context<'_>,
    ) {
        let LogRead { from, created_since, isolation, bytes_max, keeps_packs, accepts_follower } =
            read;
        if !self.log.serves_reads(accepts_follower) {
            return ctx.refuse(reply, self.log.not_serving());
        }
        let count_max =
            if keeps_packs { PACKED_MESSAGES_MAX.get() } else { READ_MESSAGES_MAX.get() };
        let bytes_max = bytes_max.clamp(1, DELIVERY_BYTES_MAX.get());
        let until = ctx.now.since_start;
        let fetch = |from| Fetch {
            reply,
            from,
            count_max,
            bytes_max,
            isolation,
            only: None,
            until,
            accepts_follower,
            packs: if keeps_packs { KeptPacks::Kafka } else { KeptPacks::None },
            filters: None,
            donors: None,
            is_kafka: true,
        };
        let Some(at) = created_since else { return self.fetch_now(fetch(from), ctx) };
        let state = &self.log.replica.state;
        let index = self.log.replica.state.create_times.as_ref();
        match index.filter(|index| !index.is_before_origin(from.max(state.start), at)) {
            Some(index) => {
                let from = index.first_candidate(from, at).unwrap_or(state.end);
                self.fetch_now(fetch(from), ctx);
            }
            // Messages that precede the index are found by their append time.
            None if from == Offset(0) => {
                self.restart_seek(at, ReadPurpose::FetchSeek(fetch(state.end), at), ctx);
            }
            None => self.fetch_now(fetch(from), ctx),
        }
    }
}

impl PartitionLog {
    /// The bounds of the log, if this replica serves reads.
    pub(in crate::broker) fn bounds(&self, accepts_follower: bool) -> Option<LogBounds> {
        self.serves_reads(accepts_follower).then(|| self.log_bounds())
    }

    pub(super) fn log_bounds(&self) -> LogBounds {
        let state = &self.replica.state;
        LogBounds { start: state.start, stable: state.stable_end(), end: state.end }
    }

    /// The first offset from `from` on that is not hidden because its transaction was aborted.
    pub(super) fn skip_aborted(&self, from: Offset, isolation: Isolation) -> Offset {
        let aborted = self.replica.state.transactions.aborted().at(from);
        match aborted {
            Some((_, end)) if isolation == Isolation::ReadCommitted => end,
            Some(_) | None => from,
        }
    }

    /// Removes the records that a fetch may not see. If that leaves none, moves the fetch past the
    /// offsets that were trimmed or compacted, and returns `true`.
    pub(super) fn drop_undecided(&self, fetch: &mut Fetch, records: &mut Vec<Record>) -> bool {
        let state = &self.replica.state;
        if fetch.from < state.start && fetch.only.is_none() && !state.transactions.is_empty() {
            // A trim during the read has dropped the outcomes of these messages' transactions.
            fetch.from = state.start;
            return true;
        }
        let end = self.log_bounds().readable_end(fetch.isolation);
        let visible = records.partition_point(|record| record.header().offset < end);
        let is_emptied = visible == 0 && !records.is_empty();
        records.truncate(visible);
        if is_emptied {
            fetch.from = fetch.from.max(end);
        }
        is_emptied
    }
}
