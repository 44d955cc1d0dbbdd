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
mod cluster_deliveries;
mod cluster_messages;
mod commit_never_regresses;
mod committed_prefix_agrees;
mod content;
mod damage_stops_the_start;
mod dead_letters;
pub(crate) mod failback;
mod feature_levels;
#[cfg(test)]
mod fixtures;
pub(crate) mod groups;
mod in_sync_holds_committed;
pub(crate) mod kafka;
mod key_order;
mod light_load;
mod log;
mod max_deliveries;
mod messages;
mod metadata_linearizable;
pub(crate) mod mirrors;
pub(crate) mod mqtt;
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
pub(crate) mod security;
pub(crate) mod streams;
mod tiers;
mod views_are_prefixes;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_core::broker::Shard;
use sprawl_core::state_machine::InvariantViolation;

pub(crate) use at_least_once::check_subscriptions;
pub(crate) use attributes_preserved::{check_attributes, check_letter_attributes};
pub(crate) use batch_keeps_order::check_batch;
pub(crate) use bounds_hold::BoundsHold;
pub(crate) use cluster_deliveries::{PullContext, SubscriptionHistory};
pub(crate) use cluster_messages::{MessagePosition, OffsetsById, PublishHistory, add_record};
pub(crate) use commit_never_regresses::CommitNeverRegresses;
pub(crate) use committed_prefix_agrees::CommittedPrefixAgrees;
pub(crate) use content::check_seen;
pub(crate) use damage_stops_the_start::DiskDefect;
pub(crate) use dead_letters::check_letter;
pub(crate) use feature_levels::{FeatureLevels, check_directory_format};
pub(crate) use in_sync_holds_committed::ReplicaOnDisk;
pub(crate) use key_order::{InFlightPulls, check_order};
pub(crate) use light_load::{LightRequest, check_served};
pub(crate) use log::LogChecker;
pub(crate) use max_deliveries::check_count;
pub(crate) use messages::{ReadBack, check_messages, check_published};
pub(crate) use metadata_linearizable::MetadataLinearizable;
pub(crate) use no_expired_delivery::check_not_expired;
pub(crate) use nodes_go_on::{ExitCause, ProcessExit};
pub(crate) use not_before_delay::check_due;
pub(crate) use nothing_unexpired_deleted::check_removals;
pub(crate) use number_stands_once::check_numbers;
pub(crate) use one_cluster_per_seeds::OneClusterPerSeeds;
pub(crate) use one_leader_per_epoch::OneLeaderPerEpoch;
pub(crate) use only_wanted::check_wanted;
pub(crate) use pipeline_keeps_order::check_pipeline;
pub(crate) use polls::{FetchPage, check_page, check_seeks, check_skipped};
pub(crate) use restore_is_a_prefix::OriginalPartition;
pub(crate) use tiers::{ObjectState, TierChecker};
pub(crate) use views_are_prefixes::ViewsArePrefixes;

use crate::explain::{EventCategory, Lane, Timeline};

/// Whether the invariant is about progress rather than safety.
pub(crate) fn is_liveness(name: &str) -> bool {
    [
        "WritableWithin",
        "GroupsDrain",
        "GroupsSettle",
        "MovesFinish",
        "EveryRequestResolves",
        "ChangeKnownWithin",
        "FailureDetectedWithin",
        "LeaderWithin",
        "Converges",
        "ProposalsAgreed",
        "NoOscillation",
        "LoadSettles",
        "GoodputReturns",
        "ServesOnWithin",
        "ServesAgainWithin",
        "CopiesAreMade",
        "CopiesAreSpread",
        "RoomReturns",
        "RotationFinishes",
        "TransactionsEnd",
        "WillIsPublished",
        "ReplacedConnectionCloses",
        "RetainedConverges",
        "JobsDrain",
        "MirrorCatchesUp",
        "PromotionFinishes",
        "FailbackFinishes",
    ]
    .contains(&name)
}

/// The violations of a run and the state of its checkers. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    inner: Arc<Mutex<FindingsState>>,
}

/// The state behind `Findings`.
#[derive(Debug, Default)]
pub(crate) struct FindingsState {
    pub(crate) violations: BTreeMap<&'static str, String>,
    pub(crate) log: LogChecker,
    /// The tiered storage checker, if the run has an object store.
    pub(crate) tiers: Option<TierChecker>,
    pub(crate) skew: clock_skew::ClockSkew,
    levels: FeatureLevels,
    timeline: Timeline,
}

impl Findings {
    /// Returns findings that also report each violation to a timeline.
    pub(crate) fn with_timeline(timeline: Timeline) -> Self {
        let findings = Self::default();
        let mut state = findings.lock();
        (state.log, state.timeline) = (LogChecker::with_timeline(timeline.clone()), timeline);
        drop(state);
        findings
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, FindingsState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a violation, if it is the first of its invariant.
    pub(crate) fn violated(&self, invariant: &'static str, detail: String) {
        let FindingsState { violations, timeline, .. } = &mut *self.lock();
        record_violation(violations, timeline, invariant, detail);
    }

    /// Passes an observation to the tiered storage checker, if the run has an object store.
    pub(crate) fn tiers(&self, observe: impl FnOnce(&mut TierChecker)) {
        let FindingsState { violations, timeline, tiers: Some(tiers), .. } = &mut *self.lock()
        else {
            return;
        };
        observe(tiers);
        for InvariantViolation { invariant, detail } in tiers.take_violations() {
            record_violation(violations, timeline, invariant, detail);
        }
    }

    /// Checks a shard after it has handled an input. Used by the single-node and cluster worlds.
    pub(crate) fn on_shard_step(&self, shard: &Shard) {
        BoundsHold::on_step(shard, self);
        for replica in shard.touched() {
            self.tiers(|tiers| tiers.on_step(replica.manifest(), replica.segments()));
        }
    }

    /// Whether an invariant has been violated.
    pub(crate) fn has(&self, invariant: &str) -> bool {
        let state = self.lock();
        state.violations.contains_key(invariant) || state.log.violations().contains_key(invariant)
    }

    /// Returns all violations, including those found by the log checker.
    pub(crate) fn violations(&self) -> BTreeMap<&'static str, String> {
        let state = self.lock();
        let mut all = state.violations.clone();
        for (invariant, detail) in state.log.violations() {
            all.entry(invariant).or_insert_with(|| detail.clone());
        }
        all
    }
}

/// Records a violation and adds it to the timeline, if it is the first of its invariant.
fn record_violation(
    violations: &mut BTreeMap<&'static str, String>,
    timeline: &Timeline,
    invariant: &'static str,
    detail: String,
) {
    if let Entry::Vacant(slot) = violations.entry(invariant) {
        timeline.record(Lane::World, EventCategory::Violation, None, || {
            format!("{invariant}: {detail}")
        });
        slot.insert(detail);
    }
}
