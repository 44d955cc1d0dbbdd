//! The actors of the cluster that need attention. Every node reports all of them.

use std::collections::BTreeMap;

use sprawl_server_service::Service;

use super::writer::{Gauge, MetricWriter};

impl MetricWriter {
    pub(super) fn owners(&mut self, service: &Service) {
        let mut suspended = BTreeMap::new();
        let mut ownerless = BTreeMap::new();
        // A series that starts at zero lets a dashboard tell "none" from "no data".
        for kind in ["job", "connector", "mirror"] {
            ownerless.insert(kind, 0);
            suspended.extend(
                ["owner_gone", "permission", "quota"]
                    .map(|cause| ([("kind", kind), ("cause", cause)], 0)),
            );
        }
        for status in service.actors().all() {
            let kind = status.actor.kind;
            if let Some(cause) = status.obstacle() {
                *suspended.entry([("kind", kind), ("cause", cause.code())]).or_insert(0_u64) += 1;
            }
            if service.access().checks_permissions() {
                *ownerless.entry(kind).or_insert(0_u64) += u64::from(status.actor.owner.is_none());
            }
        }
        let help = "Actors that wait because their owners lack a grant or a quota";
        let samples = suspended.into_iter().map(|(labels, count)| (labels, Gauge(count)));
        self.labelled(("sprawl_actors_suspended", help), samples);
        let help = "Actors that run unchecked because they have no owner";
        let samples = ownerless.into_iter().map(|(kind, count)| (kind, Gauge(count)));
        self.family(("sprawl_actors_without_owner", help), "kind", samples);
    }
}
