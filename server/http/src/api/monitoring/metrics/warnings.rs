//! The warnings of the cluster. Every node reports all of them.

use sprawl_server_warnings::{Kind, Report};

use super::writer::{Gauge, MetricWriter};

impl MetricWriter {
    pub(super) fn warnings(&mut self, report: &Report) {
        let of = |kind: Kind| report.warnings.iter().filter(move |one| one.kind == kind);
        let counts = Kind::ALL.map(|kind| (kind.name(), Gauge(of(kind).count() as u64)));
        self.family(
            ("sprawl_warnings", "Active warnings of the cluster"),
            "kind",
            counts.into_iter(),
        );
        let soonest = Kind::ALL.into_iter().filter_map(|kind| {
            let left = of(kind).filter_map(|one| one.time_left).min()?;
            Some(([("kind", kind.name())], Gauge(left.as_secs())))
        });
        let help = "Shortest estimated time until a disk is full or unread messages are deleted";
        self.declared(("sprawl_warning_time_left_seconds", help), soonest);
    }
}
