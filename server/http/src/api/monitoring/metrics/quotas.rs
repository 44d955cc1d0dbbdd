//! The usage of quotas.

use std::fmt;

use prometheus_client::encoding::EncodeMetric as _;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use sprawl_server_service::quotas::definitions::QuotaInfo;

use super::writer::MetricWriter;

impl MetricWriter<'_, '_> {
    pub(super) fn quotas(&mut self, quotas: &[QuotaInfo]) -> fmt::Result {
        if quotas.is_empty() {
            return Ok(());
        }
        let mut write = |name: &str, help: &str, value: fn(&QuotaInfo) -> Option<u64>| {
            let mut family = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
            quotas.iter().try_for_each(|info| {
                let Some(value) = value(info) else { return Ok(()) };
                let labels = [("quota", info.quota.name.as_str())];
                ConstGauge::new(value).encode(family.encode_family(&labels)?)
            })
        };
        write("sprawl_quota_topics", "Topics that match a quota", |info| Some(info.topics))?;
        let help = "Bytes in the topics of a quota that limits them";
        write("sprawl_quota_stored_bytes", help, |info| info.stored_bytes)?;
        let help = "Connections to this node under a quota that limits them";
        write("sprawl_quota_connections", help, |info| {
            info.quota.limits.connections.map(|_| info.connections)
        })?;
        let (name, help) = ("sprawl_quota_throttled", "Rejections and stream pauses, by limit");
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        for info in quotas {
            for (limit, count) in &info.throttled {
                let labels = [("quota", info.quota.name.as_str()), ("limit", limit.name())];
                ConstCounter::new(*count).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
