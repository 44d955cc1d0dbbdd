//! The lag and membership of consumer groups.

use sprawl_server_service::groups::metrics::{CoordinatedGroup, GroupLag, GroupMetrics};

use super::writer::{Described, Gauge, MetricWriter, Sample};

/// The topic and the partition of a group's total. It is not a valid topic name.
const ALL_LABEL: &str = "(all)";

impl MetricWriter {
    pub(super) fn groups(&mut self, GroupMetrics { lags, subscriptions, groups }: &GroupMetrics) {
        let help = "Messages that consumers could work on now, in the partitions this node leads";
        let samples = subscriptions.iter().map(|(id, count)| (id.as_str(), Gauge(*count)));
        self.family(("sprawl_subscription_lag_messages", help), "subscription", samples);
        let help = "Messages that a group could work on now, in a partition that this node leads";
        let messages = |lag: &GroupLag| Gauge(lag.messages);
        self.by_cursor(("sprawl_group_lag_messages", help), lags, messages);
        let help = "Time for which the first message of a group's lag has waited, in a partition";
        let seconds = |lag: &GroupLag| Gauge(lag.time.as_secs_f64());
        self.by_cursor(("sprawl_group_lag_seconds", help), lags, seconds);
        let help = "Members of a group that this node coordinates";
        self.by_group(("sprawl_group_members", help), groups, |one| one.members as u64);
        let help = "Generation of a group that this node coordinates";
        self.by_group(("sprawl_group_generation", help), groups, |one| one.generation.0);
    }

    fn by_cursor<M: Sample>(
        &mut self,
        described: Described,
        lags: &[GroupLag],
        gauge: fn(&GroupLag) -> M,
    ) {
        if lags.is_empty() {
            return;
        }
        let samples = lags.iter().map(|lag| {
            let (topic, partition) = match &lag.partition {
                Some((topic, number)) => (topic.to_string(), number.to_string()),
                None => (ALL_LABEL.to_owned(), ALL_LABEL.to_owned()),
            };
            ([("group", lag.group.clone()), ("topic", topic), ("partition", partition)], gauge(lag))
        });
        self.declared(described, samples);
    }

    fn by_group(
        &mut self,
        described: Described,
        groups: &[CoordinatedGroup],
        value: fn(&CoordinatedGroup) -> u64,
    ) {
        let samples = groups.iter().map(|group| (group.id.as_str(), Gauge(value(group))));
        self.family(described, "group", samples);
    }
}
