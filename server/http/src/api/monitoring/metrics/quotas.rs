//! The usage of quotas and shared pools.

use std::collections::BTreeMap;

use sprawl_server_service::quotas::definitions::QuotaInfo;

use super::writer::{Counter, Gauge, MetricWriter};

impl MetricWriter {
    pub(super) fn pools(&mut self, rejections: &BTreeMap<&'static str, u64>) {
        if rejections.is_empty() {
            return;
        }
        let name = "sprawl_pool_rejections";
        let help = "Requests beyond a principal's fair share";
        let samples = rejections.iter().map(|(pool, count)| ([("pool", *pool)], Counter(*count)));
        self.declared((name, help), samples);
    }

    pub(super) fn quotas(&mut self, quotas: &[QuotaInfo]) {
        if quotas.is_empty() {
            return;
        }
        let mut write = |name, help, value: fn(&QuotaInfo) -> Option<u64>| {
            let samples = quotas.iter().filter_map(|info| {
                Some(([("quota", info.quota.name.as_str())], Gauge(value(info)?)))
            });
            self.declared((name, help), samples);
        };
        write("sprawl_quota_topics", "Topics that match a quota", |info| Some(info.topics));
        let help = "Bytes in the topics of a quota that limits them";
        write("sprawl_quota_stored_bytes", help, |info| info.stored_bytes);
        let help = "Connections to this node under a quota that limits them";
        write("sprawl_quota_connections", help, |info| {
            info.quota.limits.connections.map(|_| info.connections)
        });
        let name = "sprawl_quota_throttled";
        let help = "Rejections and stream pauses, by limit";
        let samples = quotas.iter().flat_map(|info| {
            info.throttled.iter().map(|(limit, count)| {
                ([("quota", info.quota.name.as_str()), ("limit", limit.name())], Counter(*count))
            })
        });
        self.declared((name, help), samples);
    }
}
