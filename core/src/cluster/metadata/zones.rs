//! The zones of nodes.

use super::View;
use crate::ids::DiskId;

impl View {
    /// Returns the zone of a registered or retired node, if it has one.
    #[must_use]
    pub fn zone_name(&self, disk: DiskId) -> Option<&str> {
        let zone = self.nodes.get(&disk).map(|node| node.zone.as_str());
        let zone = zone.or_else(|| self.retired.get(&disk).map(|node| node.zone.as_str()));
        zone.filter(|zone| !zone.is_empty())
    }

    /// Returns whether two nodes are known to be in different zones.
    #[must_use]
    pub fn is_cross_zone(&self, one: DiskId, other: DiskId) -> bool {
        self.zone_name(one).zip(self.zone_name(other)).is_some_and(|(one, other)| one != other)
    }

    /// Returns whether the registered nodes are in more than one zone.
    #[must_use]
    pub fn spans_zones(&self) -> bool {
        let mut zones = self.nodes.keys().filter_map(|disk| self.zone_name(*disk));
        let first = zones.next();
        zones.any(|zone| Some(zone) != first)
    }
}
