//! The subscriptions that this node has received and not yet started.
//!
//! Starting one takes a commit. A client of the same node that publishes a matching message
//! meanwhile waits for it, so that the two packets take effect in the order of their arrival.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Shared, join_all};
use sprawl_core::tasks::mqtt::{FilterTrie, MqttMessage, TopicFilter};
use tokio::sync::oneshot;

use crate::Mqtt;

/// The longest wait of a publisher.
const WAIT_MAX: Duration = Duration::from_millis(250);

/// The end of each SUBSCRIBE in progress, by its filters and its connection's number.
type Index = FilterTrie<u64, Shared<oneshot::Receiver<()>>>;

#[derive(Debug, Default)]
pub(super) struct PendingSubscriptions(Mutex<Index>);

/// One SUBSCRIBE in progress. It ends when this is dropped.
pub(super) struct PendingSubscribe {
    mqtt: Mqtt,
    number: u64,
    filters: Vec<TopicFilter>,
    _end: oneshot::Sender<()>,
}

impl PendingSubscriptions {
    fn lock(&self) -> MutexGuard<'_, Index> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Mqtt {
    pub(super) fn hold_publishes(
        &self,
        number: u64,
        filters: Vec<TopicFilter>,
    ) -> PendingSubscribe {
        let (sender, end) = oneshot::channel();
        let end = end.shared();
        let mut index = self.state.pending.lock();
        filters.iter().for_each(|filter| _ = index.insert(filter, number, end.clone()));
        PendingSubscribe { mqtt: self.clone(), number, filters, _end: sender }
    }

    /// Waits for the subscriptions in progress that match any of the messages.
    pub(super) async fn await_subscriptions(&self, messages: &[&MqttMessage]) {
        let ends: std::collections::BTreeMap<u64, _> = {
            let index = self.state.pending.lock();
            if index.is_empty() {
                return;
            }
            let matching = messages.iter().flat_map(|message| index.matches(&message.topic));
            matching.map(|(number, end)| (*number, end.clone())).collect()
        };
        if !ends.is_empty() {
            // After the timeout, the messages count as published before the subscription.
            let _ = tokio::time::timeout(WAIT_MAX, join_all(ends.into_values())).await;
        }
    }
}

impl Drop for PendingSubscribe {
    fn drop(&mut self) {
        let mut index = self.mqtt.state.pending.lock();
        self.filters.iter().for_each(|filter| _ = index.remove(filter, &self.number));
    }
}
