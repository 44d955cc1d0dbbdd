//! The search for the copies that an unfinished redrive has stored (rule S7a).

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::broker::log::Period;
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::subscription::Filter;
use sprawl_core::ids::{IdHash, Offset, TopicName};
use sprawl_core::time::WallTime;

use crate::{MESSAGES_MAX, Page, Service, ServiceError, response};

/// A search in one partition.
pub(super) struct CopySearch<'a> {
    pub(super) service: &'a Service,
    pub(super) topic: &'a TopicName,
    pub(super) partition: u32,
}

impl CopySearch<'_> {
    /// Removes the ids of the messages that were stored in `period` from `missing`.
    pub(super) async fn run(
        &self,
        period: Period,
        missing: &mut BTreeSet<IdHash>,
    ) -> Result<(), ServiceError> {
        let log = self.read(Offset(0), 1).await?;
        let mut next = self.seek(&log, period.from).await?;
        while next < log.end && !missing.is_empty() {
            let page = self.read(next, MESSAGES_MAX).await?;
            if page.next <= next {
                // An open transaction may hide a copy.
                let Self { topic, partition, .. } = self;
                let detail = format!("{topic}/{partition} cannot be read beyond offset {next} yet");
                return Err(ServiceError::Unavailable(detail));
            }
            for record in &page.records {
                if let Some(id) = record.message()?.and_then(|message| message.id) {
                    missing.remove(&id.hash());
                }
            }
            if page.records.last().is_some_and(|last| last.header().time > period.until) {
                break;
            }
            next = page.next;
        }
        Ok(())
    }

    /// Returns an offset shortly before the first message since `time`. A fetch by time would pass
    /// over expired messages.
    async fn seek(&self, log: &Page, time: WallTime) -> Result<Offset, ServiceError> {
        let mut low = log.start.0;
        let mut high = log.end.0;
        while low + (MESSAGES_MAX as u64) < high {
            let middle = low.midpoint(high);
            let page = self.read(Offset(middle), 1).await?;
            if page.records.first().is_some_and(|first| first.header().time < time) {
                low = middle;
            } else {
                high = middle;
            }
        }
        Ok(Offset(low))
    }

    /// Reads with an open filter, which also returns the copies that have expired since they ran.
    async fn read(&self, from: Offset, count_max: usize) -> Result<Page, ServiceError> {
        let request = Request::Fetch {
            topic: self.topic.clone(),
            partition: self.partition,
            from: FetchFrom::matching(from, vec![Filter::default()].into()),
            count_max,
            wait: Duration::ZERO,
        };
        response::fetched(self.service.messages().read_from_leader(request, Duration::ZERO).await)
    }
}
