//! The invariant checkers. Each file holds one invariant, or several that share a history, with its
//! tests. Checkers only observe and never affect the run.
//!
//! The first violation of each invariant is recorded and the run continues, so that one run shows
//! every invariant that a bug breaks.

mod at_least_once;
mod attributes_preserved;
mod batch_keeps_order;
mod bounds_hold;
mod clock_skew;
mod commit_never_regresses;
mod committed_prefix_agrees;
mod content;
mod damage_stops_the_start;
mod dead_letters;
mod delivered;
mod feature_levels;
mod in_sync_holds_committed;
mod key_order;
mod light_load;
mod log;
mod max_deliveries;
mod messages;
mod metadata_linearizable;
mod no_expired_delivery;
mod nodes_go_on;
mod not_before_delay;
mod nothing_unexpired_deleted;
mod number_stands_once;
mod one_cluster_per_seeds;
mod one_leader_per_epoch;
mod only_wanted;
mod pipeline_keeps_order;
mod polls;
mod restore_is_a_prefix;
#[cfg(test)]
mod samples;
mod sent;
mod tiers;
mod views_are_prefixes;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_core::broker::Shard;
use sprawl_core::state_machine::Broken;

pub(crate) use at_least_once::check_subscriptions;
pub(crate) use attributes_preserved::{check_attributes, check_letter_attributes};
pub(crate) use batch_keeps_order::check_batch;
pub(crate) use bounds_hold::BoundsHold;
pub(crate) use commit_never_regresses::CommitNeverRegresses;
pub(crate) use committed_prefix_agrees::CommittedPrefixAgrees;
pub(crate) use content::check_seen;
pub(crate) use damage_stops_the_start::Verdict;
pub(crate) use dead_letters::check_letter;
pub(crate) use delivered::{Delivered, Pulled};
pub(crate) use feature_levels::{FeatureLevels, check_directory_format};
pub(crate) use in_sync_holds_committed::Held;
pub(crate) use key_order::{PullsUnderWay, check_order};
pub(crate) use light_load::{Tried, check_served};
pub(crate) use log::Log;
pub(crate) use max_deliveries::check_count;
pub(crate) use messages::{ReadBack, check_messages, check_published};
pub(crate) use metadata_linearizable::MetadataLinearizable;
pub(crate) use no_expired_delivery::check_alive;
pub(crate) use nodes_go_on::Exit;
pub(crate) use not_before_delay::check_due;
pub(crate) use nothing_unexpired_deleted::check_removals;
pub(crate) use number_stands_once::check_numbers;
pub(crate) use one_cluster_per_seeds::OneClusterPerSeeds;
pub(crate) use one_leader_per_epoch::OneLeaderPerEpoch;
pub(crate) use only_wanted::check_wanted;
pub(crate) use pipeline_keeps_order::check_pipeline;
pub(crate) use polls::{Page, check_page, check_skipped, check_sought};
pub(crate) use restore_is_a_prefix::Original;
pub(crate) use sent::{Found, Place, Sent, note_record};
pub(crate) use tiers::{Object, Tiers};
pub(crate) use views_are_prefixes::ViewsArePrefixes;

use crate::explain::{Kind, Lane, Story};

/// Whether the invariant is about progress rather than safety.
pub(crate) fn is_liveness(name: &str) -> bool {
    [
        "WritableWithin",
        "GroupsDrain",
        "EveryRequestResolves",
        "ChangeKnownWithin",
        "FailureDetectedWithin",
        "LeaderWithin",
        "Converges",
        "ProposalsAgreed",
        "NoOscillation",
        "GoodputReturns",
        "ServesOnWithin",
        "ServesAgainWithin",
        "CopiesAreMade",
        "CopiesAreSpread",
        "RoomReturns",
    ]
    .contains(&name)
}

/// The violations of a run and the state of its checkers. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    inner: Arc<Mutex<Noted>>,
}

/// The state behind `Findings`.
#[derive(Debug, Default)]
pub(crate) struct Noted {
    pub(crate) violations: BTreeMap<&'static str, String>,
    pub(crate) log: Log,
    /// The tiered storage checker, if the run has an object store.
    pub(crate) tiers: Option<Tiers>,
    pub(crate) skew: clock_skew::ClockSkew,
    levels: FeatureLevels,
    story: Story,
}

impl Findings {
    /// Returns findings that also report each violation to a timeline.
    pub(crate) fn telling(story: Story) -> Self {
        let findings = Self::default();
        let mut noted = findings.lock();
        (noted.log, noted.story) = (Log::telling(story.clone()), story);
        drop(noted);
        findings
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Noted> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a violation, if it is the first of its invariant.
    pub(crate) fn violated(&self, invariant: &'static str, detail: String) {
        let Noted { violations, story, .. } = &mut *self.lock();
        note(violations, story, invariant, detail);
    }

    /// Passes an observation to the tiered storage checker, if the run has an object store.
    pub(crate) fn tiers(&self, tell: impl FnOnce(&mut Tiers)) {
        let Noted { violations, story, tiers: Some(tiers), .. } = &mut *self.lock() else { return };
        tell(tiers);
        for Broken { invariant, detail } in tiers.take_broken() {
            note(violations, story, invariant, detail);
        }
    }

    /// Checks a shard after it has handled an input. Used by the single-node and cluster worlds.
    pub(crate) fn stepped(&self, shard: &Shard) {
        BoundsHold::stepped(shard, self);
        for replica in shard.touched() {
            self.tiers(|tiers| tiers.stepped(replica.manifest(), replica.segments()));
        }
    }

    /// Whether an invariant has been violated.
    pub(crate) fn has(&self, invariant: &str) -> bool {
        let noted = self.lock();
        noted.violations.contains_key(invariant) || noted.log.violations().contains_key(invariant)
    }

    /// Returns all violations, including those found by the log checker.
    pub(crate) fn violations(&self) -> BTreeMap<&'static str, String> {
        let noted = self.lock();
        let mut all = noted.violations.clone();
        for (invariant, detail) in noted.log.violations() {
            all.entry(invariant).or_insert_with(|| detail.clone());
        }
        all
    }
}

/// Records a violation and adds it to the timeline, if it is the first of its invariant.
fn note(
    violations: &mut BTreeMap<&'static str, String>,
    story: &Story,
    invariant: &'static str,
    detail: String,
) {
    if let Entry::Vacant(place) = violations.entry(invariant) {
        story.happens(Lane::World, Kind::Violation, None, || format!("{invariant}: {detail}"));
        place.insert(detail);
    }
}
