//! The lag and membership of consumer groups.

use sprawl_server_service::groups::metrics::{CoordinatedGroup, GroupLag, GroupMetrics};

use super::writer::{Described, Gauge, MetricWriter, Sample};

impl MetricWriter {
    pub(super) fn groups(&mut self, GroupMetrics { lags, groups }: &GroupMetrics) {
        let help = "Unacknowledged messages of a group, in a partition that this node leads";
        let messages = |lag: &GroupLag| Some(Gauge(lag.messages));
        self.by_cursor(("sprawl_group_lag_messages", help), lags, messages);
        let help = "Age of a group's oldest unacknowledged message, in a partition";
        let seconds = |lag: &GroupLag| Some(Gauge(lag.time?.as_secs_f64()));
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
        gauge: fn(&GroupLag) -> Option<M>,
    ) {
        if lags.is_empty() {
            return;
        }
        let samples = lags.iter().filter_map(|lag| {
            let labels = [
                ("group", lag.key.subscription.id.as_str().to_owned()),
                ("topic", lag.key.topic.as_str().to_owned()),
                ("partition", lag.key.partition.to_string()),
            ];
            Some((labels, gauge(lag)?))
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
