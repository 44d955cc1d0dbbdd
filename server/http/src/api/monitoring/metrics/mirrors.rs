//! The mirrors of this cluster. One node reports their lag, and each its own traffic.

use sprawl_server_mirrors::{MirrorMetrics, MirrorStatus, TopicInfo};

use super::writer::{Counter, Gauge, MetricWriter};

impl MetricWriter {
    pub(super) fn mirrors(&mut self, mirrors: &[MirrorMetrics], stuck: usize) {
        let help = "Promotions and failbacks that are overdue or have stopped";
        self.gauge("sprawl_mirror_switchovers_stuck", help, stuck as u64);
        self.gauge("sprawl_mirrors", "Mirrors that have not been promoted", mirrors.len() as u64);
        let each = |figure: fn(&MirrorMetrics) -> u64| {
            mirrors.iter().map(move |one| ([("mirror", &*one.name)], Counter(figure(one))))
        };
        let described = ("sprawl_mirror_copied_messages", "Messages that this node has copied");
        self.labelled(described, each(|one| one.copied_messages));
        let described = ("sprawl_mirror_received_bytes", "Bytes of fetches, before decompression");
        self.labelled(described, each(|one| one.received_bytes));
        let infos = || mirrors.iter().filter_map(|one| Some((&*one.name, one.info.as_ref()?)));
        let failed = infos().map(|(name, info)| {
            ([("mirror", name)], Gauge(u64::from(info.status == MirrorStatus::Failed)))
        });
        self.labelled(
            ("sprawl_mirror_failed", "1 if the mirror or one of its topics has failed"),
            failed,
        );
        let conflicts =
            infos().map(|(name, info)| ([("mirror", name)], Gauge(info.conflicts.len() as u64)));
        self.labelled(("sprawl_mirror_conflicts", "Topics whose names are taken here"), conflicts);
        let by_topic = |figure: fn(&TopicInfo) -> f64| {
            let topics =
                infos().flat_map(|(name, info)| info.topics.iter().map(move |one| (name, one)));
            topics.map(move |(name, one)| {
                ([("mirror", name), ("topic", one.topic.as_str())], Gauge(figure(one)))
            })
        };
        let described =
            ("sprawl_mirror_lag_messages", "Offsets that the source is known to be ahead");
        self.labelled(described, by_topic(|topic| topic.lag_messages() as f64));
        let described =
            ("sprawl_mirror_lag_seconds", "Age of the oldest message that may be uncopied");
        self.labelled(described, by_topic(|topic| topic.lag.as_secs_f64()));
    }
}
