//! The mirrors of this cluster. One node reports their lag, and each its own traffic.

use std::fmt;

use prometheus_client::encoding::EncodeMetric;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use sprawl_server_mirrors::{MirrorMetrics, MirrorStatus, TopicInfo};

use super::writer::MetricWriter;

impl MetricWriter<'_, '_> {
    pub(super) fn mirrors(&mut self, mirrors: &[MirrorMetrics]) -> fmt::Result {
        self.gauge("sprawl_mirrors", "Mirrors that have not been promoted", mirrors.len() as u64)?;
        let each = |figure: fn(&MirrorMetrics) -> u64| {
            mirrors
                .iter()
                .map(move |one| (vec![("mirror", &*one.name)], ConstCounter::new(figure(one))))
        };
        let described = ("sprawl_mirror_copied_messages", "Messages that this node has copied");
        self.samples(described, each(|one| one.copied_messages))?;
        let described = ("sprawl_mirror_received_bytes", "Bytes of fetches, before decompression");
        self.samples(described, each(|one| one.received_bytes))?;
        let infos = || mirrors.iter().filter_map(|one| Some((&*one.name, one.info.as_ref()?)));
        let failed = infos().map(|(name, info)| {
            (
                vec![("mirror", name)],
                ConstGauge::new(u64::from(info.status == MirrorStatus::Failed)),
            )
        });
        self.samples(
            ("sprawl_mirror_failed", "1 if the mirror or one of its topics has failed"),
            failed,
        )?;
        let by_topic = |figure: fn(&TopicInfo) -> f64| {
            let topics =
                infos().flat_map(|(name, info)| info.topics.iter().map(move |one| (name, one)));
            topics.map(move |(name, one)| {
                (
                    vec![("mirror", name), ("topic", one.topic.as_str())],
                    ConstGauge::new(figure(one)),
                )
            })
        };
        let described =
            ("sprawl_mirror_lag_messages", "Offsets that the source is known to be ahead");
        self.samples(described, by_topic(|topic| topic.lag_messages() as f64))?;
        let described =
            ("sprawl_mirror_lag_seconds", "Age of the oldest message that may be uncopied");
        self.samples(described, by_topic(|topic| topic.lag.as_secs_f64()))
    }

    fn samples<'l, M: EncodeMetric>(
        &mut self,
        (name, help): (&str, &str),
        samples: impl Iterator<Item = (Vec<(&'static str, &'l str)>, M)>,
    ) -> fmt::Result {
        let mut samples = samples.peekable();
        let Some((_, first)) = samples.peek() else { return Ok(()) };
        let mut family = self.0.encode_descriptor(name, help, None, first.metric_type())?;
        samples.try_for_each(|(labels, metric)| metric.encode(family.encode_family(&labels)?))
    }
}
