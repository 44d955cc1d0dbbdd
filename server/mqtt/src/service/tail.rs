//! One reader per partition of the mapped topics, for all of a node's subscribers.
//!
//! A fetch carries a summary of the node's subscriptions, the hub's *interest*, and the partition's
//! leader leaves out other messages. If the summary has changed when the page arrives, the page may
//! lack the first message of a new subscription, so the reader fetches it again (rule H14). The
//! second fetch has no filter, so that frequent changes cannot stall the reader.
//!
//! A delayed message does not hold back later ones. The reader remembers its offset, and reads it
//! again when it is due (rule H12).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::request::FetchFrom;
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::key_order::KeyOrder;
use sprawl_core::tasks::mqtt::LogPosition;
use sprawl_core::time::WallTime;
use sprawl_server_service::{MESSAGES_MAX, Page};

use super::message::StoredMessage;
use crate::Mqtt;

/// The longest wait of one read. It bounds the time until a new partition is noticed.
const READ_WAIT: Duration = Duration::from_secs(2);
/// The pause after a failed read.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The interval at which a reader at a barrier looks at the donor's reader.
const BARRIER_PAUSE: Duration = Duration::from_millis(10);

/// The delayed messages of a partition, by due time. The partition limits their number.
type Delayed = BTreeSet<(WallTime, Offset)>;

impl Mqtt {
    /// Starts to read each partition from its position, unless it is being read already. A new
    /// partition of a topic that has subscribers is read from its first message.
    pub(super) fn ensure_tails(&self, starts: &[LogPosition]) {
        let mut hub = self.state.hub.lock();
        let new = starts.iter().filter(|start| !hub.tailed.contains_key(&start.partition));
        let first = |start: &LogPosition| match hub.is_tailing(&start.topic) {
            true => LogPosition { offset: Offset(0), ..start.clone() },
            false => start.clone(),
        };
        for start in new.map(first).collect::<Vec<_>>() {
            if hub.tailed.insert(start.partition, start.clone()).is_some() {
                continue;
            }
            let mqtt = self.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = mqtt.service.shutting_down() => {}
                    () = mqtt.tail(start) => {}
                }
            });
        }
    }

    /// Reads a partition until its topic has been created again.
    async fn tail(&self, mut next: LogPosition) {
        let mut delayed = Delayed::new();
        let mut is_refetching = false;
        let mut order = KeyOrder::default();
        let mut newest = None;
        loop {
            let current = self.first_positions(&next.topic, &mut newest);
            self.ensure_tails(&current);
            // Partition ids rise.
            if !current.is_empty() && current.iter().all(|one| one.partition > next.partition) {
                self.state.hub.lock().tailed.remove(&next.partition);
                return;
            }
            self.dispatch_due(&next, &mut delayed).await;
            let left = |due: WallTime| {
                Duration::from_millis(due.0.saturating_sub(self.service.cluster_time().0))
            };
            let wait = delayed.first().map_or(READ_WAIT, |(due, _)| left(*due).min(READ_WAIT));
            // A fetch without filters counts however often they change.
            let may_filter = !std::mem::take(&mut is_refetching);
            let (from, version) = match &self.state.hub.lock().interest {
                it if may_filter => {
                    (FetchFrom::matching(next.offset, it.filters().clone()), Some(it.version()))
                }
                _ => (FetchFrom::offset(next.offset), None),
            };
            let from = KeyOrder::guard(&self.service.view(), &next.topic, from);
            match self.fetch(&next.topic, next.number, from, MESSAGES_MAX, wait).await {
                Ok(page) if page.partition_id == next.partition => {
                    let page = self.keep_key_order(page, &next, &mut order).await;
                    is_refetching = self.dispatch(page, version, &mut next, &mut delayed).is_none();
                }
                Ok(_) | Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Cuts a page at the first barrier whose donor has not been passed on (rule V10). If that
    /// leaves nothing, it waits a while for the donor.
    async fn keep_key_order(&self, mut page: Page, at: &LogPosition, order: &mut KeyOrder) -> Page {
        let view = self.service.view();
        let topic = &at.topic;
        let Some(first) = page.records.first().map(|one| one.header().offset) else { return page };
        order.on_fetched(&view, topic, at.number, page.end);
        // After a failure the messages stay behind the limit, and the next read asks again.
        _ = self.service.sync_key_order(topic, order).await;
        let done_below = |number: u32| {
            let id = view.partition_number(topic, number).map(|donor| donor.id);
            let tailed = id.and_then(|id| self.state.hub.lock().tailed.get(&id).cloned());
            tailed.map_or(Offset(0), |position| position.offset)
        };
        let deadline = tokio::time::Instant::now() + RETRY_PAUSE;
        while order.limit(at.number, done_below) <= first && tokio::time::Instant::now() < deadline
        {
            tokio::time::sleep(BARRIER_PAUSE).await;
        }
        let limit = order.limit(at.number, done_below);
        page.records.retain(|record| record.header().offset < limit);
        page.next = page.next.min(limit.max(first));
        page
    }

    /// Passes on a page that was filtered by a version of the hub's interest. Returns `None` once
    /// that has changed, because the rest may lack messages of a new subscription (rule H14).
    fn dispatch(
        &self,
        page: Page,
        version: Option<u64>,
        next: &mut LogPosition,
        delayed: &mut Delayed,
    ) -> Option<()> {
        let end = page.next.min(page.end).max(next.offset);
        // The position moves under the same lock, so a mailbox has all that follows (rule H11).
        let lock = || {
            let hub = self.state.hub.lock();
            version.is_none_or(|asked| asked == hub.interest.version()).then_some(hub)
        };
        for record in page.records {
            let offset = record.header().offset;
            let stored = StoredMessage::read(record, &next.topic, self.settings());
            let mut hub = lock()?;
            next.offset = offset;
            match stored.map(|stored| (stored.due(), stored)) {
                Some((Some(due), _)) => _ = delayed.insert((due, offset)),
                Some((None, one)) => {
                    hub.dispatch(&one.into(), next, self.service.mqtt_statistics())
                }
                None => {}
            }
            next.offset = offset.next();
            hub.on_passed(next.partition, next.offset);
        }
        lock()?.on_passed(next.partition, end);
        next.offset = end;
        Some(())
    }

    /// Reads and passes on some delayed messages that are due (rule H12).
    async fn dispatch_due(&self, of: &LogPosition, delayed: &mut Delayed) {
        for _ in 0..MESSAGES_MAX {
            let Some(&(_, offset)) =
                delayed.first().filter(|it| it.0 <= self.service.cluster_time())
            else {
                return;
            };
            let read = self.read_mapped(&of.topic, of.number, offset, 1).await;
            let Some(page) = read.ok().filter(|it| it.partition_id == of.partition) else { return };
            delayed.pop_first();
            let record = page.records.into_iter().find(|record| record.header().offset == offset);
            let stored = record.and_then(|it| StoredMessage::read(it, &of.topic, self.settings()));
            if let Some(stored) = stored.map(Arc::new) {
                let position = LogPosition { offset, ..of.clone() };
                self.state.hub.lock().dispatch(&stored, &position, self.service.mqtt_statistics());
            }
        }
    }

    /// Returns offset 0 of each partition of a topic, unless its last one is still `newest`.
    fn first_positions(
        &self,
        topic: &TopicName,
        newest: &mut Option<PartitionId>,
    ) -> Vec<LogPosition> {
        let view = self.service.view();
        let last = view.topics.get(topic).and_then(|it| Some(it.partitions.last()?.partition));
        if std::mem::replace(newest, last) == last {
            return Vec::new();
        }
        let position = |number| {
            let partition = view.partition_number(topic, number)?.id;
            Some(LogPosition { topic: topic.clone(), number, partition, offset: Offset(0) })
        };
        (0..).map_while(position).collect()
    }
}
