//! The copysets of the nodes that accept partitions now (rule C12).
//!
//! While a node is down and may return, the stored sets stay as they are, so that a restart moves
//! nothing. An urgent repair cannot wait, and uses the sets that will be stored if the node stays
//! away. Its copies are then already in the right place.

use std::sync::Arc;

use super::{FailoverAction, RETRY_INTERVAL, is_stable};
use crate::cluster::metadata::{Change, Node, View, copysets_updates};
use crate::cluster::placement::{COPYSET_NODES_MIN, Candidates, Copysets};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::time::{Time, WallTime};

/// The stored sets, adapted to the current nodes.
#[derive(Debug, Default)]
pub(super) struct CurrentCopysets {
    pub(super) sets: Arc<Copysets>,
    /// The stored sets and the hash of the nodes from which `sets` follow.
    source: Arc<Copysets>,
    basis: Option<u64>,
    /// The earliest time at which to propose the sets again.
    retry_at: Time,
}

impl CurrentCopysets {
    /// Follows a view, and proposes to store the sets once no node is expected back. Returns
    /// whether they have changed.
    pub(super) fn update(
        &mut self,
        view: &View,
        now: Time,
        time: WallTime,
        out: &mut Vec<FailoverAction>,
    ) -> bool {
        let stored = view.settings.copysets();
        let is_small = view.nodes.len() < COPYSET_NODES_MIN;
        if view.level < SAFE_DEFAULTS_LEVEL || is_small && stored.is_empty() && self.sets.is_empty()
        {
            return false;
        }

        let basis = view.copysets_basis_for(Node::takes_partitions);
        let before = self.sets.clone();
        if view.settings.copysets_basis() == Some(basis) {
            // Adapting sets to their own nodes could change them once more.
            self.sets = stored.clone();
        } else if self.basis != Some(basis) || self.source != *stored {
            let nodes = Candidates::which(view, Node::takes_partitions);
            self.sets = Arc::new(stored.adapted_to(&nodes, view.settings.copysets_per_node()));
            self.retry_at = now;
        }
        self.basis = Some(basis);
        self.source = stored.clone();

        if self.sets != *stored && self.retry_at <= now && is_stable(view, time) {
            self.retry_at = now + RETRY_INTERVAL;
            out.push(FailoverAction::Decide(Change::Set {
                updates: copysets_updates(&self.sets, basis),
            }));
        }
        self.sets != before
    }
}
