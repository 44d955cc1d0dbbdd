//! An incremental hash for comparing metadata views. Hashing a view costs time in proportion to its
//! difference from the previously hashed view.

use std::hash::{Hash, Hasher as _};

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::View;
use crate::digest::Digest;

/// A view and its hash, which covers everything except derived indexes.
///
/// Each map entry is hashed separately and a map's hash is the sum, so entries can be added and
/// subtracted. It detects accidents, not attacks. The value depends on the build, so it must never
/// be stored or sent.
#[derive(Clone, Debug, Default)]
pub struct Fingerprint {
    view: View,
    /// The sums of the entry hashes of each map: nodes, retired disk ids, topics, partitions,
    /// subscriptions and settings.
    sums: [u64; 6],
}

impl Fingerprint {
    /// Returns the hash of `view`, which becomes the baseline for the next call. Any view works,
    /// but the less it shares with the baseline, the longer this takes.
    pub fn of(&mut self, view: &View) -> u64 {
        let [nodes, retired, topics, partitions, subscriptions, settings] = &mut self.sums;
        update_sum(nodes, &self.view.nodes, &view.nodes);
        update_sum(retired, self.view.nodes.retired(), view.nodes.retired());
        update_sum(topics, &self.view.topics, &view.topics);
        update_sum(partitions, &self.view.partitions, &view.partitions);
        update_sum(subscriptions, &self.view.subscriptions, &view.subscriptions);
        update_sum(settings, &self.view.settings, &view.settings);
        self.view = view.clone();
        let head = (view.version, view.cluster, view.level, view.store, view.partitions.last_id);
        hash_of(&(head, &view.partitions.skipped_ids, &view.partitions.replacements, self.sums))
    }
}

fn update_sum<K: Hash + Ord, V: Hash + PartialEq>(
    sum: &mut u64,
    before: &OrdMap<K, V>,
    after: &OrdMap<K, V>,
) {
    for item in before.diff(after) {
        let (old, new) = match item {
            DiffItem::Add(key, value) => (None, Some((key, value))),
            DiffItem::Update { old, new } => (Some(old), Some(new)),
            DiffItem::Remove(key, value) => (Some((key, value)), None),
        };
        *sum = sum.wrapping_sub(old.map_or(0, |old| hash_of(&old)));
        *sum = sum.wrapping_add(new.map_or(0, |new| hash_of(&new)));
    }
}

fn hash_of(value: &impl Hash) -> u64 {
    let mut hash = Digest::default();
    value.hash(&mut hash);
    hash.finish()
}

impl View {
    /// Computes the view's hash from scratch.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        Fingerprint::default().of(self)
    }
}
