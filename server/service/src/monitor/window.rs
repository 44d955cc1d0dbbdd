//! The traffic of partitions and subscriptions over the last few samples.

use std::collections::{BTreeMap, VecDeque};

use sprawl_core::broker::activity::{Activity, Traffic};
use sprawl_core::ids::{PartitionId, SubscriptionId};

use super::sample::{PartitionSample, SubscriptionSample};

/// The number of samples over which rates are averaged.
const SAMPLES_MAX: usize = 5;
/// Maximum numbers of partitions and subscriptions in a node's sample, which must fit in one
/// response. The busiest are kept.
const PARTITIONS_MAX: usize = 50_000;
const SUBSCRIPTIONS_MAX: usize = 20_000;

/// The latest samples with their lengths in seconds, and their running totals.
#[derive(Debug, Default)]
pub(super) struct TrafficWindow {
    samples: VecDeque<(Activity, f64)>,
    partitions: BTreeMap<PartitionId, Traffic>,
    subscriptions: BTreeMap<SubscriptionId, Traffic>,
}

impl TrafficWindow {
    pub(super) fn push(&mut self, activity: Activity, seconds: f64) {
        add(&mut self.partitions, &activity.partitions);
        add(&mut self.subscriptions, &activity.subscriptions);
        self.samples.push_back((activity, seconds));
        if self.samples.len() > SAMPLES_MAX
            && let Some((oldest, _)) = self.samples.pop_front()
        {
            subtract(&mut self.partitions, &oldest.partitions);
            subtract(&mut self.subscriptions, &oldest.subscriptions);
        }
    }

    fn seconds(&self) -> f64 {
        self.samples.iter().map(|(_, seconds)| seconds).sum()
    }

    pub(super) fn partitions(&self) -> Vec<PartitionSample> {
        let seconds = self.seconds();
        let samples = self.partitions.iter().map(|(&partition, traffic)| PartitionSample {
            partition,
            message_rate: traffic.messages as f64 / seconds,
            byte_rate: traffic.bytes as f64 / seconds,
            delivery_rate: traffic.deliveries as f64 / seconds,
        });
        let mut samples: Vec<PartitionSample> = samples.collect();
        if samples.len() > PARTITIONS_MAX {
            samples.sort_by(|a, b| b.byte_rate.total_cmp(&a.byte_rate));
            samples.truncate(PARTITIONS_MAX);
        }
        samples
    }

    pub(super) fn subscriptions(&self) -> Vec<SubscriptionSample> {
        let Some((Activity { backlogs, .. }, _)) = self.samples.back() else { return Vec::new() };
        let seconds = self.seconds();
        let active = self.subscriptions.iter().map(|(id, traffic)| SubscriptionSample {
            subscription: id.clone(),
            delivery_rate: traffic.deliveries as f64 / seconds,
            ack_rate: traffic.acks as f64 / seconds,
            backlog: backlogs.get(id).copied().unwrap_or(0),
        });
        let stalled = backlogs.iter().filter(|(id, _)| !self.subscriptions.contains_key(*id));
        let stalled = stalled.map(|(id, &backlog)| SubscriptionSample {
            backlog,
            ..SubscriptionSample::idle(id.clone())
        });
        let mut samples: Vec<SubscriptionSample> = active.chain(stalled).collect();
        if samples.len() > SUBSCRIPTIONS_MAX {
            samples.sort_by(SubscriptionSample::busiest_first);
            samples.truncate(SUBSCRIPTIONS_MAX);
        }
        samples
    }
}

fn add<K: Clone + Ord>(totals: &mut BTreeMap<K, Traffic>, sample: &BTreeMap<K, Traffic>) {
    for (key, &traffic) in sample {
        *totals.entry(key.clone()).or_default() += traffic;
    }
}

fn subtract<K: Ord>(totals: &mut BTreeMap<K, Traffic>, sample: &BTreeMap<K, Traffic>) {
    for (key, &traffic) in sample {
        if let Some(total) = totals.get_mut(key) {
            *total -= traffic;
        }
    }
    totals.retain(|_, total| *total != Traffic::default());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_is_averaged_and_leaves_the_window() {
        let mut window = TrafficWindow::default();
        let partitions = [(PartitionId(1), Traffic { messages: 10, ..Traffic::default() })].into();
        window.push(Activity { partitions, ..Activity::default() }, 1.0);
        (1..SAMPLES_MAX).for_each(|_| window.push(Activity::default(), 1.0));
        assert_eq!(window.partitions()[0].message_rate, 2.0);
        window.push(Activity::default(), 1.0);
        assert_eq!(window.partitions(), []);
    }
}
