//! The redrive of dead letters that are chosen by offset.

use std::collections::BTreeSet;

use sprawl_core::broker::log::Record;
use sprawl_core::broker::redrive::Marks;
use sprawl_core::broker::request::FetchFrom;
use sprawl_core::cluster::access::Action;
use sprawl_core::ids::{Offset, PartitionId, TopicName};

use super::Redrives;
use super::origin::peek;
use super::redrive::{PageStart, REDRIVE_MAX, Recipients, RedriveOutcome};
use crate::authorization::Need;
use crate::{Caller, Page, ServiceError};

/// The chosen dead letters of one partition.
pub(super) struct ChosenLetters {
    partition_id: PartitionId,
    offsets: BTreeSet<Offset>,
}

impl ChosenLetters {
    pub(super) fn has(&self, page: &Page, record: &Record) -> bool {
        // In a topic that was created again, the offsets belong to other dead letters.
        page.partition_id == self.partition_id && self.offsets.contains(&record.header().offset)
    }
}

impl Redrives<'_> {
    /// Moves the dead letters at `offsets` back to their original topics. If one of them is
    /// rejected, nothing changes. The other dead letters stay where they are.
    pub async fn redrive_chosen(
        self,
        caller: &Caller,
        topic: &TopicName,
        partition: u32,
        offsets: Vec<Offset>,
        to: Recipients,
    ) -> Result<RedriveOutcome, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Manage, topic.as_str()))?;
        crate::topics::check_not_internal(topic)?;
        if !(1..=REDRIVE_MAX).contains(&offsets.len()) {
            let reason = format!("there must be from 1 to {REDRIVE_MAX}");
            return Err(ServiceError::invalid("offsets", reason));
        }
        self.service.catch_up_view().await;
        self.service.sync_catalog().await?;
        let offsets = BTreeSet::from_iter(offsets);
        let choice = self.choose(caller, topic, partition, &offsets, to).await?;
        let not_found = offsets.difference(&choice.offsets).copied().collect();
        let mut total = RedriveOutcome { not_found, ..RedriveOutcome::default() };
        let mut next = Offset(0);
        while let Some(&from) = choice.offsets.range(next..).next() {
            let stopped = |why: &str| {
                ServiceError::Unavailable(format!("the redrive stopped after offset {from}: {why}"))
            };
            let start = PageStart { topic, partition, from };
            match self.redrive_page(caller, start, REDRIVE_MAX, Some(&choice), to).await {
                Ok((done, Some(page))) => {
                    total.include(done);
                    next = page.next;
                }
                Ok((_, None)) => return Err(stopped("send the request again")),
                Err(error) if total.redriven == 0 => return Err(error),
                // A rejection would claim that nothing was moved.
                Err(error) => return Err(stopped(&error.to_string())),
            }
        }
        total.remaining = 0;
        for number in 0..self.service.partition_count(topic) {
            let marks = Marks::of(&self.service.view(), topic, number);
            let page = peek(self.service, topic, number, FetchFrom::offset(Offset(0))).await?;
            total.remaining += marks.remaining(page.start, page.end);
        }
        self.hide_origins(caller, topic, &mut total);
        Ok(total)
    }

    /// Finds and checks the dead letters at `wanted`, before any is moved.
    async fn choose(
        self,
        caller: &Caller,
        topic: &TopicName,
        partition: u32,
        wanted: &BTreeSet<Offset>,
        to: Recipients,
    ) -> Result<ChosenLetters, ServiceError> {
        let marks = Marks::of(&self.service.view(), topic, partition);
        let log = peek(self.service, topic, partition, FetchFrom::offset(Offset(0))).await?;
        let mut offsets = BTreeSet::new();
        for &offset in wanted.range(..log.end) {
            let page = peek(self.service, topic, partition, FetchFrom::offset(offset)).await?;
            if page
                .records
                .first()
                .is_some_and(|it| it.header().offset == offset && !marks.covers(it))
            {
                self.plan_redrive(caller, topic, partition, &page.records[..1], 1, to).await?;
                offsets.insert(offset);
            }
        }
        Ok(ChosenLetters { partition_id: log.partition_id, offsets })
    }
}
