//! Stores the marks of redriven dead letters, and applies them to reads (rule S7).

use std::time::Duration;

use sprawl_core::broker::log::Record;
use sprawl_core::broker::redrive::{Marks, RUNS_MAX};
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::metadata::{CatalogChange, WriteMode};
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::TopicName;

use super::Redrives;
use crate::{MESSAGES_MAX, Page, ServiceError, response};

impl Redrives<'_> {
    /// Checks that `records` of `page` can be marked, before their originals are stored.
    pub(super) async fn check_marks(
        self,
        topic: &TopicName,
        page: &Page,
        records: &[&Record],
    ) -> Result<(), ServiceError> {
        self.service.sync_catalog().await?;
        let view = self.service.view();
        let partition = page.partition;
        if view.settings.write_mode(topic) != WriteMode::Writable {
            return Err(Refused::Append(AppendError::ReadOnly).into());
        }
        if Marks::of(&view, topic, partition).with(records, page.start).runs() > RUNS_MAX {
            return Err(ServiceError::Conflict(format!(
                "{topic}/{partition} would have more than {RUNS_MAX} gaps between its dead \
                 letters; redrive or purge the oldest first"
            )));
        }
        Ok(())
    }

    /// Marks `records` of `page`, and forgets the marks below its start.
    pub(super) async fn store_marks(
        self,
        topic: &TopicName,
        page: &Page,
        records: &[&Record],
    ) -> Result<(), ServiceError> {
        self.service
            .edit_catalog(|view| {
                let mut change = CatalogChange::default();
                let number = page.partition;
                if view.partition_number(topic, number).is_some_and(|it| it.id == page.partition_id)
                {
                    let marks = Marks::of(view, topic, number).with(records, page.start);
                    change.updates.push(marks.joined(&page.records).to_update(topic, number));
                }
                Ok((change, ()))
            })
            .await
    }

    /// Removes the marked messages from a page that was read at `from`. Reads on if none is left,
    /// because a client may take an empty page for the end.
    ///
    /// The leader hides them too, but its view may lack the marks that this node has just stored.
    pub(super) async fn hide_marked(
        self,
        topic: &TopicName,
        mut from: FetchFrom,
        wanted: usize,
        page: &mut Page,
    ) -> Result<(), ServiceError> {
        let partition = page.partition;
        let wait = Duration::ZERO;
        let marks = Marks::of(&self.service.view(), topic, partition);
        if marks.is_empty() {
            return Ok(());
        }
        while !page.records.is_empty() {
            page.records.retain(|record| !marks.covers(record));
            if !page.records.is_empty() || page.next >= page.end {
                break;
            }
            match &mut from {
                FetchFrom::Offset(offset, _) => *offset = page.next,
                FetchFrom::Time(_) => from = FetchFrom::offset(page.next),
                FetchFrom::Id(_) => break,
            }
            let request = Request::Fetch {
                topic: topic.clone(),
                partition,
                from: from.clone(),
                count_max: MESSAGES_MAX,
                wait,
            };
            *page =
                response::fetched(self.service.messages().read_from_leader(request, wait).await)?;
        }
        page.next = page.records.get(wanted).map_or(page.next, |next| next.header().offset);
        page.records.truncate(wanted);
        Ok(())
    }
}
