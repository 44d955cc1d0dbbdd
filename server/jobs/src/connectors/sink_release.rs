//! Reads the delayed messages of a sink that have become due (rule F7f).

use std::ops::Range;
use std::time::Duration;

use sprawl_core::broker::request::{FetchFrom, FetchOptions, Request};
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::tasks::connectors::DelayedLoss;
use sprawl_server_service::{MESSAGES_MAX, Page, ServiceError, response};

use super::positions::InputLoss;
use super::sink_input::{DEFERRED_MAX, InputBatch, ReadFailure, ReadScope};
use crate::Connectors;

impl Connectors {
    /// Reads the due messages that the sink has passed in a partition: those below `end` if it is
    /// given, or else as many as `batching` allows.
    pub(super) async fn read_release(
        &self,
        topic: &TopicName,
        number: u32,
        ReadScope { end, batching, is_exact, positions, .. }: ReadScope<'_>,
    ) -> Result<InputBatch, ReadFailure> {
        let position = positions.partitions[number as usize];
        let mut release = positions.delays.release(number);
        let mut input = InputBatch::new(topic, number, is_exact);
        // The destination may have seen the messages below this offset (rules F7 and F7e).
        let end_min = end.or(release.end_min()).unwrap_or_default();
        let ends_at = |input: &InputBatch, deferred: usize, offset: Offset| {
            let is_full = input.is_full(batching) || deferred >= DEFERRED_MAX;
            offset >= end_min && (end.is_some() || is_full)
        };
        let first = release.next_range().map_or(Offset(0), |range| range.start);
        let mut reached = first;
        while let Some(range) = release.next_range()
            && !ends_at(&input, release.deferred(), range.start)
        {
            let page = self.delayed_page(topic, number, &range).await?;
            if page.partition_id != position.id {
                return Err(ReadFailure::Lost(InputLoss::Replaced));
            }
            if page.next < range.start {
                let loss = InputLoss::Truncated { end: page.end, position: position.next };
                return Err(ReadFailure::Lost(loss));
            }
            if page.next == range.start {
                let detail = format!("{topic}/{number} cannot be read beyond offset {}", page.next);
                return Err(ServiceError::Unavailable(detail).into());
            }
            release.on_page(page.start);
            input.has_schemas = false;
            reached = page.next.min(range.end);
            for record in page.records.iter().take_while(|it| it.header().offset < range.end) {
                let header = record.header();
                if ends_at(&input, release.deferred(), header.offset) {
                    reached = header.offset;
                    break;
                }
                if release.on_message(header.offset, header.timing.due) {
                    self.add_to_batch(&mut input, record).await?;
                }
            }
            if let Err(DelayedLoss { count }) = release.on_read(reached) {
                return Err(ReadFailure::Lost(InputLoss::Delayed { count }));
            }
        }
        input.end = end.unwrap_or(reached.max(end_min));
        input.batch.first_offset = first.0;
        input.batch.last_offset = input.end.0.saturating_sub(1);
        input.batch.due_ms = positions.delays.due_by(number).map(|time| time.0);
        input.release = Some(release);
        Ok(input)
    }

    /// Reads from the start of `range`, also if retention has moved its messages out of the log.
    async fn delayed_page(
        &self,
        topic: &TopicName,
        partition: u32,
        range: &Range<Offset>,
    ) -> Result<Page, ServiceError> {
        let count_max = (range.end.0 - range.start.0).min(MESSAGES_MAX as u64) as usize;
        let wait = Duration::ZERO;
        let mut log_start = range.start;
        loop {
            let options = FetchOptions { includes_carried: true, ..FetchOptions::default() };
            let from = FetchFrom::Offset(range.start, options);
            let request = Request::Fetch { topic: topic.clone(), partition, from, count_max, wait };
            let page = response::fetched(self.service.request(request, wait).await)?;
            // A trim during the read may have carried messages that the page then lacks.
            if page.start <= log_start {
                return Ok(page);
            }
            log_start = page.start;
        }
    }
}
