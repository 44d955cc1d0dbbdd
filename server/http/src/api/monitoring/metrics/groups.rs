//! The lag and membership of consumer groups.

use std::fmt;

use prometheus_client::encoding::EncodeMetric;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use sprawl_server_service::groups::metrics::{CoordinatedGroup, GroupLag, GroupMetrics};

use super::writer::MetricWriter;

impl MetricWriter<'_, '_> {
    pub(super) fn groups(&mut self, GroupMetrics { lags, groups }: &GroupMetrics) -> fmt::Result {
        let help = "Unacknowledged messages of a group, in a partition that this node leads";
        let messages = |lag: &GroupLag| Some(ConstGauge::new(lag.messages));
        self.by_cursor(("sprawl_group_lag_messages", help), lags, messages)?;
        let help = "Age of a group's oldest unacknowledged message, in a partition";
        let seconds = |lag: &GroupLag| Some(ConstGauge::new(lag.time?.as_secs_f64()));
        self.by_cursor(("sprawl_group_lag_seconds", help), lags, seconds)?;
        let help = "Members of a group that this node coordinates";
        self.by_group(("sprawl_group_members", help), groups, |one| one.members as u64)?;
        let help = "Generation of a group that this node coordinates";
        self.by_group(("sprawl_group_generation", help), groups, |one| one.generation.0)
    }

    fn by_cursor<M: EncodeMetric>(
        &mut self,
        (name, help): (&str, &str),
        lags: &[GroupLag],
        gauge: fn(&GroupLag) -> Option<M>,
    ) -> fmt::Result {
        if lags.is_empty() {
            return Ok(());
        }
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for lag in lags {
            let (key, Some(value)) = (&lag.key, gauge(lag)) else { continue };
            let (group, partition) = (key.subscription.id.as_str(), key.partition.to_string());
            let labels =
                [("group", group), ("topic", key.topic.as_str()), ("partition", &partition)];
            value.encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn by_group(
        &mut self,
        (name, help): (&str, &str),
        groups: &[CoordinatedGroup],
        value: fn(&CoordinatedGroup) -> u64,
    ) -> fmt::Result {
        if groups.is_empty() {
            return Ok(());
        }
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        groups.iter().try_for_each(|group| {
            let labels = [("group", group.id.as_str())];
            ConstGauge::new(value(group)).encode(family.encode_family(&labels)?)
        })
    }
}
