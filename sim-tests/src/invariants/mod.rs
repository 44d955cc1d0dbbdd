//! The invariant checkers. Each file holds one invariant, or several that share a history, with its
//! tests. Checkers only observe and never affect the run.
//!
//! The first violation of each invariant is recorded and the run continues, so that one run shows
//! every invariant that a bug breaks.

mod at_least_once;
mod attributes_preserved;
pub(crate) mod backups;
mod batch_keeps_order;
mod bounds_hold;
pub(crate) mod catalog;
mod changes_are_logged;
pub(crate) mod claims;
mod clock_skew;
mod cluster_deliveries;
mod cluster_messages;
mod commit_never_regresses;
mod committed_prefix_agrees;
pub(crate) mod connectors;
mod content;
pub(crate) mod costs;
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
pub(crate) mod memory;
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
pub(crate) mod schemas;
pub(crate) mod security;
pub(crate) mod source_table;
pub(crate) mod streams;
mod tiers;
mod views_are_prefixes;
mod violations;
pub(crate) mod waits;
mod watched_logs;
pub(crate) mod wording;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::broker::Shard;
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::state_machine::InvariantViolation;

pub(crate) use at_least_once::check_subscriptions;
pub(crate) use attributes_preserved::{check_attributes, check_letter_attributes};
pub(crate) use batch_keeps_order::check_batch;
pub(crate) use bounds_hold::BoundsHold;
pub(crate) use catalog::is_liveness;
pub(crate) use changes_are_logged::ChangesAreLogged;
use claims::Claims;
pub(crate) use clock_skew::ClockError;
pub(crate) use cluster_deliveries::{Confirmation, PullContext, SubscriptionHistory};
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
use violations::Violations;
use watched_logs::WatchedLogs;

use crate::event_log::ViolationPrinter;
use crate::explain::Timeline;
use crate::time::elapsed;

/// The violations of a run and the state of its checkers. Clones share the state.
#[derive(Clone, Debug)]
pub(crate) struct Findings {
    inner: Arc<Mutex<FindingsState>>,
    violations: Violations,
}

/// The state behind `Findings`.
#[derive(Debug, Default)]
pub(crate) struct FindingsState {
    pub(crate) log: LogChecker,
    pub(crate) claims: Claims,
    pub(crate) watched: WatchedLogs,
    /// The tiered storage checker, if the run has an object store.
    pub(crate) tiers: Option<TierChecker>,
    pub(crate) skew: clock_skew::ClockSkew,
    levels: FeatureLevels,
}

/// Findings for a check that is only tried. Their violations have no time, and are not printed.
impl Default for Findings {
    fn default() -> Self {
        Self::new(Violations::default())
    }
}

impl Findings {
    /// Returns the findings of a run. Each violation gets its time, and goes to the timeline and
    /// the log.
    pub(crate) fn of_run(timeline: Timeline, printer: ViolationPrinter) -> Self {
        Self::new(Violations::of_run(timeline, printer))
    }

    /// Returns new checkers for another cluster of the run. Their violations are also the run's.
    pub(crate) fn for_cluster(&self, name: &'static str) -> Self {
        let other = Self::new(self.violations.in_cluster(name));
        other.lock().skew.planned = self.lock().skew.planned;
        other
    }

    fn new(violations: Violations) -> Self {
        let state = FindingsState {
            log: LogChecker::new(violations.clone()),
            claims: Claims::new(violations.clone()),
            ..Default::default()
        };
        Self { inner: Arc::new(Mutex::new(state)), violations }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, FindingsState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a violation, if it is the first of its invariant.
    pub(crate) fn violated(&self, invariant: &'static str, detail: String) {
        self.violations.record(invariant, detail);
    }

    /// Passes an observation to the tiered storage checker, if the run has an object store.
    pub(crate) fn tiers(&self, observe: impl FnOnce(&mut TierChecker)) {
        let FindingsState { tiers: Some(tiers), .. } = &mut *self.lock() else { return };
        observe(tiers);
        for InvariantViolation { invariant, detail } in tiers.take_violations() {
            self.violated(invariant, detail);
        }
    }

    /// Checks an input before a shard handles it. Used by the single-node and cluster worlds.
    pub(crate) fn on_shard_input(&self, machine: usize, shard: &Shard, input: &ShardInput) {
        let FindingsState { claims, tiers, watched, .. } = &mut *self.lock();
        watched.on_input(input);
        claims.on_shard_input(machine, shard, input, tiers.as_ref());
    }

    /// Checks a shard after it has handled an input, and before its effects are performed.
    pub(crate) fn on_shard_step(&self, machine: usize, shard: &Shard, effects: &[ShardEffect]) {
        self.lock().claims.on_shard_effects(machine, shard, effects);
        let now = elapsed();
        let tolerance = self.clock_tolerance();
        self.lock().watched.on_step(shard, effects, now, tolerance, &self.violations);
        BoundsHold::on_step(shard, self);
        for replica in shard.touched() {
            self.tiers(|tiers| tiers.on_step(replica.manifest(), replica.segments()));
        }
    }

    /// The most by which the cluster times of two nodes have differed.
    fn clock_tolerance(&self) -> Duration {
        Duration::from_millis(self.lock().skew.tolerance_ms())
    }

    /// Whether an invariant has been violated.
    pub(crate) fn has(&self, invariant: &str) -> bool {
        self.violations.lock().contains_key(invariant)
    }

    /// Returns the first violation of each invariant.
    pub(crate) fn violations(&self) -> BTreeMap<&'static str, String> {
        self.violations.lock().clone()
    }
}
