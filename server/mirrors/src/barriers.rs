//! Copies a partition's barriers before the messages behind them (rule F13a).
//!
//! # F13a. A barrier is copied after its donors, and before its messages
//!
//! The source ends a page at each barrier (V7), and names the ends of its donors. The copier waits
//! until their copies have reached those.
//!
//! *Without it:* a reader of the copy takes a lagging donor for a restored one (V8), and skips its
//! wait.

use std::time::Duration;

use futures_util::future::join_all;
use sprawl_core::broker::command::{Command, RangeCommand};
use sprawl_core::broker::log::Record;
use sprawl_core::cluster::topic::Routing;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::key_order::{KeyOrder, Prerequisite};
use tokio::time::{sleep, timeout};

use crate::Mirrors;
use crate::protocol::SourcePage;
use crate::source::{READ_TIMEOUT, ReadPosition};
use crate::supervisor::Worker;

/// The pause after barriers could not be read, because the mirror asks again at once.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

type OrderedPage = (SourcePage, Vec<Prerequisite>);

impl Mirrors {
    /// As the source, ends each page at its next barrier. Leaves out a page whose barriers cannot
    /// be read. Without `knows_growths`, the mirror cannot take the barriers of modulo topics.
    pub(crate) async fn order_pages(
        &self,
        positions: Vec<ReadPosition>,
        pages: Vec<Option<SourcePage>>,
        knows_growths: bool,
    ) -> Vec<Option<OrderedPage>> {
        let mut all = Vec::new();
        for (position, page) in positions.into_iter().zip(pages) {
            let is_modulo = self.service.view().settings.routing(&position.0) == Routing::Modulo;
            all.push(async move {
                if is_modulo && !knows_growths {
                    return Some((page?, Vec::new()));
                }
                let ordered = timeout(READ_TIMEOUT, self.order_page(position, page?)).await.ok()?;
                if ordered.is_none() {
                    sleep(FAILURE_PAUSE).await;
                }
                ordered
            });
        }
        join_all(all).await
    }

    async fn order_page(
        &self,
        position: ReadPosition,
        mut page: SourcePage,
    ) -> Option<OrderedPage> {
        let (topic, number, from) = position;
        let mut order = KeyOrder::default();
        order.on_fetched(&self.service.view(), &topic, number, page.next);
        let question = if page.next > from { order.questions().next() } else { None };
        let Some(question) = question else { return Some((page, Vec::new())) };
        let response = self.service.request(question.to_request(&topic), Duration::ZERO).await;
        if !order.on_response(question, &response) {
            return None;
        }
        // A barrier below the log's start takes effect at that start.
        let first = order.next_barrier(number, Offset(0));
        let at_start = first.is_some_and(|first| first <= page.start).then_some(page.start);
        let next = at_start.filter(|start| *start > from);
        let next = next.or_else(|| order.next_barrier(number, from.next()));
        if let Some(end) = next.filter(|end| *end < page.next) {
            let count = page.entries.partition_point(|entry| {
                let record = Record::open(page.partition, entry.clone());
                // The target rejects a page with a corrupt entry, so that must not be cut off.
                !record.is_ok_and(|record| record.header().offset >= end)
            });
            page.entries.truncate(count);
            page.next = end;
        }
        if at_start != Some(from) && order.next_barrier(number, from) != Some(from) {
            return Some((page, Vec::new()));
        }
        self.service.sync_key_order(&topic, &mut order).await.ok()?;
        Some((page, order.prerequisites(number, from)))
    }
}

impl Worker {
    /// As the target, commits barriers once their donors are copied. Returns whether it has.
    pub(crate) async fn copy_barriers(&self, topic: &TopicName, needs: &[Prerequisite]) -> bool {
        let view = self.mirrors.service.view();
        let id = |number: u32| view.partition_number(topic, number).map(|found| found.id);
        let ids: Vec<_> = needs.iter().filter_map(|(number, ..)| id(*number)).collect();
        let ends = self.mirrors.local_ends(ids).await;
        let is_copied = needs.iter().all(|(number, end, _)| {
            id(*number).and_then(|id| ends.get(&id).copied()).unwrap_or_default() >= *end
        });
        // Readers look for barriers only in a topic whose settings show a move.
        if !is_copied || !view.settings.has_moved_ranges(topic) {
            return false;
        }
        for (number, _, list) in needs {
            let Some(list) = list else { continue };
            let copy = Command::Range(RangeCommand::CopyBarriers(self.mirror.token, list.clone()));
            if let Err(error) = self.mirrors.command_partition(topic, *number, copy).await {
                self.note_copy_error(Some(format!("cannot store in {topic}: {error}")));
                return false;
            }
        }
        true
    }
}
