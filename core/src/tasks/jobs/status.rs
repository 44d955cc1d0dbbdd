//! The answers of a job's task about its progress and the rows of its table.

use super::job::Job;
use super::protocol::{JobProgress, JobReply, Staleness};
use super::rows;
use super::upstream::Upstream;
use crate::small_limits::Limit;
use crate::streams::{Section, table_row};
use crate::tasks::runtime::TaskContext;

/// The size at which a page of a table ends.
const PAGE_BYTES_MAX: Limit<usize> = Limit::new(1 << 20, "job-table-page-bytes", &[1, 100]);
/// The number of rows after which a page ends, counting the groups that HAVING leaves out.
const PAGE_ROWS_MAX: usize = 20_000;

impl Job {
    pub(super) fn status(&self, ctx: &TaskContext<'_>) -> JobReply {
        let progress = JobProgress {
            failure: self.failure(ctx).or_else(|| ctx.outbox_error()),
            watermark: self.pipeline.watermark(),
            state_bytes: rows::state_bytes(ctx),
            outbox_bytes: ctx.outbox_bytes() as u64,
            counters: self.pipeline.counters(),
            inputs: self.inputs.progress(ctx),
        };
        let wait = self.wait(ctx);
        let is_stalled = wait.as_ref().is_some_and(|wait| wait.is_stalled);
        JobReply::Status { progress, waiting_for: wait.map(|wait| wait.cause), is_stalled }
    }

    pub(super) fn scan(
        &self,
        from: &[u8],
        before: &[u8],
        count_max: usize,
        ctx: &TaskContext<'_>,
    ) -> JobReply {
        let all = ctx.scan_paged(&Section::Table.key(&[]), &Section::Table.key(&[from]));
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        for (seen, (key, value)) in all.take_while(|(key, _)| &key[1..] < before).enumerate() {
            if rows.len() >= count_max || seen >= PAGE_ROWS_MAX || PAGE_BYTES_MAX.is_reached(bytes)
            {
                next = Some(key[1..].to_vec());
                break;
            }
            let Some(json) = table_row(&value) else { continue };
            bytes += key.len() + json.len();
            rows.push((key[1..].to_vec(), json));
        }
        JobReply::Page { rows, next, inputs: self.inputs.progress(ctx), stale: self.staleness(ctx) }
    }

    /// The reason why the table does not follow its input.
    fn staleness(&self, ctx: &TaskContext<'_>) -> Option<Staleness> {
        let awaits_table = |one: &Upstream| {
            self.definition.plan.joined_table() == Some(&one.topic)
                && one.stall(ctx.now.since_start).is_some()
        };
        let causes = [
            (self.failure(ctx).or_else(|| ctx.outbox_error()).is_some(), Staleness::Failed),
            (self.is_replacing(), Staleness::Rebuilding),
            (ctx.is_cache_full(), Staleness::DiskFull),
            (self.upstreams.iter().any(awaits_table), Staleness::AwaitsTable),
            (self.is_incomplete(ctx), Staleness::Incomplete),
        ];
        causes.into_iter().find_map(|(applies, cause)| applies.then_some(cause))
    }
}
