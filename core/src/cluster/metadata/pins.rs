//! The state of load balancing that outlives a controller: two text entries of the settings map.
//!
//! `balance.pinned` keeps balancing by count from undoing the moves for load. `balance.moves` tells
//! any later controller which replica to drop once the new one is in sync. Without it, the
//! controller would drop the replica on the node with the most partitions, which may be the new
//! one.

use std::collections::{BTreeMap, BTreeSet};

use super::{Change, SettingKey, SettingScope, SettingValue, View};
use crate::ids::{DiskId, PartitionId};

/// The maximum number of pinned partitions. Their ids fit in one setting.
pub const PINS_MAX: usize = 2_048;

/// The prefix of the names of both settings.
const PREFIX: &str = "balance.";
/// The setting that lists the pinned partitions: decimal ids, separated by spaces.
const PINNED: &str = "balance.pinned";
/// The setting that lists the replica moves as `partition:from:to`, separated by spaces.
const MOVES: &str = "balance.moves";

/// The partitions that are placed by load instead of by count (rule B5).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pins {
    /// The partitions that balancing by count neither counts nor moves.
    pub partitions: BTreeSet<PartitionId>,
    /// The source and the target of each replica move that load has caused (rule B6).
    pub moves: BTreeMap<PartitionId, (DiskId, DiskId)>,
}

impl Pins {
    /// Reads the pins from the metadata. Malformed items are ignored.
    #[must_use]
    pub fn of(view: &View) -> Self {
        let items = |name| {
            let text = match view.settings.get(&key(name)).map(|value| &**value) {
                Some(SettingValue::Text(text)) => text.as_str(),
                Some(
                    SettingValue::Flag(_)
                    | SettingValue::Number(_)
                    | SettingValue::Bytes(_)
                    | SettingValue::Layout(_)
                    | SettingValue::Access(_)
                    | SettingValue::Tagged(_),
                )
                | None => "",
            };
            text.split_whitespace().take(PINS_MAX)
        };
        let partition = |text: &str| text.parse().ok().map(PartitionId);
        let disk = |text: &str| text.parse().ok().map(DiskId);
        let replica_move = |item: &str| {
            let (id, nodes) = item.split_once(':')?;
            let (from, to) = nodes.split_once(':')?;
            Some((partition(id)?, (disk(from)?, disk(to)?)))
        };
        Self {
            partitions: items(PINNED).filter_map(partition).collect(),
            moves: items(MOVES).filter_map(replica_move).collect(),
        }
    }

    /// Returns the change that replaces `stored` with these pins. It writes only the settings that
    /// differ.
    #[must_use]
    pub fn change_from(&self, stored: &Self) -> Change {
        let update = |name, items: Vec<String>| {
            (key(name), (!items.is_empty()).then(|| SettingValue::Text(items.join(" "))))
        };
        let partitions = self.partitions.iter().map(|id| id.0.to_string());
        let moves =
            self.moves.iter().map(|(id, (from, to))| format!("{}:{}:{}", id.0, from.0, to.0));
        let mut updates = Vec::new();
        if self.partitions != stored.partitions {
            updates.push(update(PINNED, partitions.collect()));
        }
        if self.moves != stored.moves {
            updates.push(update(MOVES, moves.collect()));
        }
        Change::Set { updates }
    }

    /// Returns whether two views have the same settings, apart from those of load balancing.
    #[must_use]
    pub fn are_other_settings_equal(one: &View, other: &View) -> bool {
        let ours = one.settings.iter().filter(|(key, _)| !is_balance_key(key));
        let theirs = other.settings.iter().filter(|(key, _)| !is_balance_key(key));
        one.settings.ptr_eq(&other.settings) || ours.eq(theirs)
    }

    /// Returns whether a partition is pinned.
    #[must_use]
    pub fn contains(&self, partition: PartitionId) -> bool {
        self.partitions.contains(&partition)
    }

    /// Returns the node whose replica is to be dropped, if `replicas` has both ends of a move.
    pub(crate) fn move_source(
        &self,
        partition: PartitionId,
        replicas: &[DiskId],
    ) -> Option<DiskId> {
        let (from, to) = self.moves.get(&partition)?;
        (replicas.contains(from) && replicas.contains(to)).then_some(*from)
    }
}

fn is_balance_key(key: &SettingKey) -> bool {
    key.scope == SettingScope::Cluster && key.name.as_str().starts_with(PREFIX)
}

fn key(name: &str) -> SettingKey {
    SettingKey { scope: SettingScope::Cluster, name: name.parse().expect("a valid setting name") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::single_node_view;
    use crate::level::SETTINGS_LEVEL;

    fn view_after(change: &Change) -> View {
        let mut view = single_node_view();
        view.apply(view.version.next(), &Change::Raise { level: SETTINGS_LEVEL });
        view.apply(view.version.next(), change);
        view
    }

    #[test]
    fn largest_pins_round_trip_through_the_settings() {
        let pins = Pins {
            partitions: (0..PINS_MAX as u64).map(|at| PartitionId(u64::MAX - at)).collect(),
            moves: [(PartitionId(7), (DiskId(u128::MAX), DiskId(1)))].into(),
        };
        let mut view = view_after(&pins.change_from(&Pins::default()));
        assert_eq!(Pins::of(&view), pins);
        view.apply(view.version.next(), &Pins::default().change_from(&pins));
        assert!(view.settings.is_empty());
    }

    #[test]
    fn only_the_changed_setting_is_written() {
        let stored = Pins { partitions: [PartitionId(7)].into(), ..Pins::default() };
        let moves = [(PartitionId(7), (DiskId(1), DiskId(2)))].into();
        let pins = Pins { moves, ..stored.clone() };
        let updates = vec![(key(MOVES), Some(SettingValue::Text("7:1:2".to_owned())))];
        assert_eq!(pins.change_from(&stored), Change::Set { updates });
    }

    #[test]
    fn comparison_of_settings_ignores_only_pins() {
        let view_with = |name| {
            view_after(&Change::Set { updates: vec![(key(name), Some(SettingValue::Number(1)))] })
        };
        assert!(Pins::are_other_settings_equal(&view_with(PINNED), &view_with(MOVES)));
        assert!(!Pins::are_other_settings_equal(&view_with(PINNED), &view_with("other")));
    }

    #[test]
    fn malformed_items_are_ignored() {
        let text = |name, text: &str| (key(name), Some(SettingValue::Text(text.to_owned())));
        let updates = vec![text(PINNED, "3 x -1"), text(MOVES, "3:1 3:1:2:4 :")];
        let expected = Pins { partitions: [PartitionId(3)].into(), ..Pins::default() };
        assert_eq!(Pins::of(&view_after(&Change::Set { updates })), expected);
    }
}
