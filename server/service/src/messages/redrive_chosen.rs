//! The redrive of dead letters that are chosen by offset.
//!
//! A log loses only its oldest messages. So all other dead letters of the partition move to its
//! end, including those after the last chosen one, which keeps them in order.

use std::collections::BTreeSet;

use sprawl_core::broker::request::FetchFrom;
use sprawl_core::cluster::access::Action;
use sprawl_core::ids::{Offset, PartitionId, TopicName};

use super::origin::peek;
use super::redrive::{REDRIVE_MAX, RedriveOutcome};
use crate::authorization::Need;
use crate::{Caller, Page, Service, ServiceError};

/// The maximum number of other dead letters that one request moves.
const MOVED_MAX: u64 = 10_000;

/// The chosen dead letters of one partition.
pub(super) struct Choice {
    partition_id: PartitionId,
    pub(super) offsets: BTreeSet<Offset>,
    /// The offset from which dead letters stay where they are.
    end: Offset,
}

impl Choice {
    /// Cuts a page down to the dead letters that are redriven or moved.
    pub(super) fn limit(&self, page: &mut Page) {
        // In a topic that was created again, the offsets belong to other dead letters.
        let end = if page.partition_id == self.partition_id { self.end } else { page.start };
        page.records.retain(|record| record.header().offset < end);
        page.next = page.next.min(end);
    }
}

impl Service {
    /// Moves the dead letters at `offsets` back to their original topics. If one of them is
    /// rejected, nothing changes. The other dead letters of the partition may get new offsets.
    pub async fn redrive_chosen(
        &self,
        caller: &Caller,
        topic: &TopicName,
        partition: u32,
        offsets: Vec<Offset>,
    ) -> Result<RedriveOutcome, ServiceError> {
        self.authorize(caller, Need::Topics(Action::Manage, topic.as_str()))?;
        crate::topics::check_not_internal(topic)?;
        if !(1..=REDRIVE_MAX).contains(&offsets.len()) {
            let reason = format!("there must be from 1 to {REDRIVE_MAX}");
            return Err(ServiceError::invalid("offsets", reason));
        }
        let _exclusive = self.0.redrives.of(topic).await.write_owned().await;
        self.catch_up_view().await;
        let offsets = BTreeSet::from_iter(offsets);
        let choice = self.choose(caller, topic, partition, &offsets).await?;
        let not_found = offsets.difference(&choice.offsets).copied().collect();
        let mut total = RedriveOutcome { not_found, ..RedriveOutcome::default() };
        let oldest = |number| peek(self, topic, number, FetchFrom::Offset(Offset(0)));
        let mut previous = None;
        loop {
            let start = oldest(partition).await?.start;
            if start >= choice.end || previous == Some(start) {
                break;
            }
            match self.redrive_partition(caller, topic, partition, REDRIVE_MAX, Some(&choice)).await
            {
                Ok(done) => total.include(done),
                Err(error) if previous.is_none() => return Err(error),
                // A rejection would claim that nothing was moved.
                Err(error) => {
                    let detail = format!("the redrive stopped at offset {start}: {error}");
                    return Err(ServiceError::Unavailable(detail));
                }
            }
            previous = Some(start);
        }
        if total.redriven + total.skipped < choice.offsets.len() {
            let detail = "the redrive did not reach all chosen messages; list them again";
            return Err(ServiceError::Unavailable(detail.to_owned()));
        }
        total.remaining = 0;
        for number in 0..self.partition_count(topic) {
            let page = oldest(number).await?;
            total.remaining += page.end.0.saturating_sub(page.start.0);
        }
        Ok(total)
    }

    /// Finds and checks the dead letters at `wanted`, before any is moved.
    async fn choose(
        &self,
        caller: &Caller,
        topic: &TopicName,
        partition: u32,
        wanted: &BTreeSet<Offset>,
    ) -> Result<Choice, ServiceError> {
        let log = peek(self, topic, partition, FetchFrom::Offset(Offset(0))).await?;
        let mut offsets = BTreeSet::new();
        for &offset in wanted.range(..log.end) {
            let page = peek(self, topic, partition, FetchFrom::Offset(offset)).await?;
            if page.records.first().is_some_and(|record| record.header().offset == offset) {
                self.plan_redrive(caller, (topic, partition), &page.records[..1], 1, None).await?;
                offsets.insert(offset);
            }
        }
        let prefix_end = Offset(log.start.0 + offsets.len() as u64);
        let is_prefix = offsets.last().is_none_or(|last| *last < prefix_end);
        let end = if is_prefix { prefix_end } else { log.end };
        if end.0.saturating_sub(prefix_end.0) > MOVED_MAX {
            return Err(ServiceError::Conflict(format!(
                "{topic}/{partition} has more than {MOVED_MAX} other dead letters, which would \
                 have to move; redrive or purge the oldest first"
            )));
        }
        Ok(Choice { partition_id: log.partition_id, offsets, end })
    }
}
