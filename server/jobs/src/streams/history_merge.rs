//! The fetched messages of a compacted topic that a query has not had yet. Queries read such a
//! topic in the order of storing, as jobs do (rule F4c).

use std::collections::{BTreeSet, VecDeque};

use sprawl_core::broker::log::Record;
use sprawl_core::ids::Offset;
use sprawl_core::small_limits::Limit;
use sprawl_server_service::messages::fetch::MESSAGES_MAX;

/// The bytes that the pages of all partitions aim at together.
const PAGES_BYTES: Limit<usize> = Limit::new(16 << 20, "live-query-page-bytes", &[200, 2_000]);

/// One page for each partition, by the partition's number.
pub(super) struct MergedPages(Vec<BufferedPage>);

#[derive(Clone)]
struct BufferedPage {
    records: VecDeque<Record>,
    /// The number of messages to fetch next, judging by the sizes of the previous ones.
    count_max: usize,
}

impl MergedPages {
    pub(super) fn new(partitions: usize) -> Self {
        Self(vec![BufferedPage { records: VecDeque::new(), count_max: 1 }; partitions])
    }

    /// The offset of a partition's first buffered message.
    pub(super) fn first_offset(&self, partition: usize) -> Option<Offset> {
        self.0[partition].records.front().map(|record| record.header().offset)
    }

    pub(super) fn count_max(&self, partition: usize) -> usize {
        self.0[partition].count_max
    }

    /// Stores the next page of a partition that has no buffered message.
    pub(super) fn fill(&mut self, partition: usize, records: Vec<Record>) {
        let bytes: usize = records.iter().map(Record::len).sum();
        let share = PAGES_BYTES.resized(PAGES_BYTES.normal() / self.0.len()).applied_to(bytes);
        let page = &mut self.0[partition];
        if let Some(count) = (share * records.len()).checked_div(bytes) {
            page.count_max = count.clamp(1, MESSAGES_MAX);
        }
        page.records = records.into();
    }

    /// Takes the oldest messages with their partitions. `limits` has the offset from which the
    /// messages of each partition wait at a barrier.
    ///
    /// Stops when a page runs out, because the next one may begin with an older message than the
    /// others. Also stops at a barrier, which the taken messages may have opened.
    pub(super) fn take_oldest(&mut self, limits: &[Offset]) -> Vec<(u32, Record)> {
        let mut fronts = BTreeSet::new();
        for (partition, page) in self.0.iter().enumerate() {
            fronts.extend(page.records.front().map(|record| (record.header().time, partition)));
        }
        let mut taken = Vec::new();
        while let Some((_, partition)) = fronts.pop_first() {
            if self.first_offset(partition) >= Some(limits[partition]) {
                if !taken.is_empty() {
                    break;
                }
                // The donor's messages look newer, because the leaders' clocks differ.
                fronts.retain(|&(_, other)| self.first_offset(other) < Some(limits[other]));
                let Some((_, other)) = fronts.pop_first() else { break };
                taken.extend(self.0[other].records.pop_front().map(|one| (other as u32, one)));
                break;
            }
            let records = &mut self.0[partition].records;
            taken.extend(records.pop_front().map(|record| (partition as u32, record)));
            let Some(next) = records.front() else { break };
            fronts.insert((next.header().time, partition));
        }
        taken
    }
}
