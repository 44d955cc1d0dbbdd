//! One reader per partition of the mapped topics, for all of a node's subscribers.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::tasks::mqtt::LogPosition;
use sprawl_server_service::{MESSAGES_MAX, Page};

use super::message::StoredMessage;
use crate::Mqtt;

/// The longest wait of one read. It bounds the time until a new partition is noticed.
const READ_WAIT: Duration = Duration::from_secs(2);
/// The pause after a failed read.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Mqtt {
    /// Starts to read each partition from its position, unless it is being read already.
    pub(super) fn ensure_tails(&self, starts: &[LogPosition]) {
        let mut hub = self.state.hub.lock();
        for start in starts.iter().filter(|start| hub.tailed.insert(start.partition)) {
            let (mqtt, start) = (self.clone(), start.clone());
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
        loop {
            let current = self.first_positions(&next.topic);
            self.ensure_tails(&current);
            // Partition ids rise.
            if !current.is_empty() && current.iter().all(|one| one.partition > next.partition) {
                self.state.hub.lock().tailed.remove(&next.partition);
                return;
            }
            let place = (&next.topic, next.number);
            match self.read_mapped(place, next.offset, MESSAGES_MAX, READ_WAIT).await {
                Ok(page) if page.partition_id == next.partition => self.dispatch(page, &mut next),
                Ok(_) | Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    fn dispatch(&self, page: Page, next: &mut LogPosition) {
        let (state, settings) = (&self.state, self.settings());
        let end = page.next.min(page.end).max(next.offset);
        if state.hub.lock().has_subscriptions() {
            for record in page.records {
                next.offset = record.header().offset;
                if let Some(stored) = StoredMessage::read(record, &next.topic, settings) {
                    state.hub.lock().dispatch(
                        &Arc::new(stored),
                        next,
                        self.service.mqtt_statistics(),
                    );
                }
            }
        }
        next.offset = end;
    }

    /// Returns offset 0 of each partition of a topic.
    fn first_positions(&self, topic: &TopicName) -> Vec<LogPosition> {
        let view = self.service.view();
        let position = |number| {
            let partition = view.partition_number(topic, number)?.id;
            Some(LogPosition { topic: topic.clone(), number, partition, offset: Offset(0) })
        };
        (0..).map_while(position).collect()
    }
}
