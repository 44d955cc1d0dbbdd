//! Finds the groups that a metadata change affects, without visiting the others.

use std::collections::BTreeSet;

use imbl::ordmap::DiffItem;

use crate::cluster::metadata::View;
use crate::ids::{SubscriptionId, TopicName};

/// The subscriptions that differ between two views in a way that concerns their coordinator.
#[derive(Debug, Default)]
pub(super) struct AffectedGroups {
    /// Those that were deleted or re-created, or may have other partitions.
    pub(super) changed: BTreeSet<SubscriptionId>,
    /// Those with a partition that may have lost its record of the owner.
    pub(super) unconfirmed: BTreeSet<SubscriptionId>,
}

impl AffectedGroups {
    pub(super) fn between(old: &View, new: &View) -> Self {
        let mut affected = Self::default();
        let subscribers = |topic: &TopicName| {
            new.subscriptions.by_topic().get(topic).into_iter().flat_map(|ids| ids.iter().cloned())
        };
        for item in old.subscriptions.diff(&new.subscriptions) {
            match item {
                DiffItem::Update { old: (_, old), new: (_, new) }
                    if old.created == new.created && old.matched == new.matched => {}
                DiffItem::Update { new: (id, _), .. } | DiffItem::Remove(id, _) => {
                    affected.changed.insert(id.clone());
                }
                DiffItem::Add(..) => {}
            }
        }
        let mut grown = BTreeSet::new();
        let mut recovered = BTreeSet::new();
        for item in old.partitions.diff(&new.partitions) {
            match item {
                DiffItem::Add(_, partition) => {
                    grown.insert(&partition.topic);
                }
                // An unsafe recovery may have discarded committed entries.
                DiffItem::Update { old: (_, old), new: (_, new) }
                    if old.epoch.line() != new.epoch.line() =>
                {
                    recovered.insert(&new.topic);
                }
                // A partition disappears only with its topic, or when another one replaces it.
                DiffItem::Update { .. } | DiffItem::Remove(..) => {}
            }
        }
        affected.changed.extend(grown.into_iter().flat_map(subscribers));
        affected.unconfirmed.extend(recovered.into_iter().flat_map(subscribers));
        affected
    }
}
