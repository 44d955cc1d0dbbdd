//! The limit on stored bytes. It is soft: publishes are checked against the last measurement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::cluster::access::{AccessName, GrantPattern};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{PartitionId, SubscriptionId, TopicName};
use sprawl_core::small_limits;

use super::budget::{Budget, BudgetKey, Limit, TopicScope};
use super::{CAPACITY_RETRY_AFTER, Quotas, Usage};
use crate::topics::partitions_of;
use crate::topics::topic_settings::is_dead_letter_topic;
use crate::{Caller, ServiceError};

/// The pause between measurements.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of totals that are cached between measurements.
const TOTALS_MAX: small_limits::Limit<usize> =
    small_limits::Limit::new(100_000, "quota-totals", &[1, 2]);

/// The bytes on the disk of each partition's leader.
pub(super) type PartitionSizes = BTreeMap<PartitionId, u64>;

/// The last measurement of the topics that have a limit on stored bytes.
#[derive(Debug, Default)]
pub(super) struct StoredBytes {
    is_measuring: bool,
    pub(super) sizes: PartitionSizes,
    totals: BTreeMap<BudgetKey, u64>,
    dead_letter_totals: BTreeMap<BudgetKey, u64>,
    /// The patterns that the measurement covered, by quota.
    pub(super) measured: MeasuredQuotas,
    /// The bytes that this node's actors have written since the measurement.
    pub(super) added: BTreeMap<BudgetKey, u64>,
}

type MeasuredQuotas = BTreeMap<AccessName, Vec<GrantPattern>>;

impl StoredBytes {
    /// Returns the measured size of a budget's topics.
    pub(super) fn total(&mut self, view: &View, budget: &Budget) -> u64 {
        if TOTALS_MAX.is_reached(self.totals.len()) {
            self.totals.clear();
        }
        let total = self.totals.entry(budget.key());
        *total.or_insert_with(|| total_bytes(view, &budget.scope(), &self.sizes))
    }

    /// Returns the measured size of the default dead-letter topics of a budget's topics.
    fn dead_letter_total(&mut self, view: &View, budget: &Budget) -> u64 {
        if TOTALS_MAX.is_reached(self.dead_letter_totals.len()) {
            self.dead_letter_totals.clear();
        }
        let total = self.dead_letter_totals.entry(budget.key());
        *total.or_insert_with(|| total_bytes(view, &budget.scope().dead_letters(), &self.sizes))
    }
}

impl Quotas<'_> {
    /// Checks that the caller has room for the dead letters that a pull may cause. A consumer can
    /// reject the same messages again after each seek, so limiting publishes does not bound them.
    ///
    /// They count apart from their topics, so that neither blocks draining the other.
    pub(super) fn check_dead_letter_room(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<(), ServiceError> {
        for budget in self.budgets(caller, &[Limit::StoredBytes]) {
            let (mut usage, view, _) = self.lock_usage();
            self.start_measuring(&mut usage.storage);
            let stored = usage.storage.dead_letter_total(&view, &budget);
            if budget.limit(Limit::StoredBytes).is_some_and(|limit| stored > limit)
                && let Some(found) = view.subscriptions.get(&id.without_member())
                && found.matched.iter().any(|one| budget.covers(one) && !is_dead_letter_topic(one))
            {
                let advice = format!(
                    "the dead letters of its topics hold {stored} bytes: redrive or purge them, \
                     or raise the limit"
                );
                let wait = CAPACITY_RETRY_AFTER;
                return Err(usage.ledger.reject(&budget, Limit::StoredBytes, &advice, wait));
            }
        }
        Ok(())
    }

    /// Starts the task that measures, unless it runs. It ends with the last limit on stored bytes.
    pub(super) fn start_measuring(self, storage: &mut StoredBytes) {
        if std::mem::replace(&mut storage.is_measuring, true) {
            return;
        }
        let service = self.service.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = service.shutting_down() => {}
                _ = service.node().ended() => {}
                () = service.quotas().keep_measuring() => {}
            }
        });
    }

    async fn keep_measuring(self) {
        while let Some((partitions, quotas)) = self.limited_partitions() {
            if let Ok(mut sizes) = self.partition_sizes(&partitions).await {
                let (mut usage, ..) = self.lock_usage();
                // A partition whose leader does not report keeps its last size.
                let known = usage.storage.sizes.iter().filter(|(id, _)| partitions.contains(id));
                for (id, bytes) in known {
                    sizes.entry(*id).or_insert(*bytes);
                }
                usage.storage.sizes = sizes;
                usage.storage.totals.clear();
                usage.storage.dead_letter_totals.clear();
                usage.storage.added.clear();
                usage.storage.measured = quotas;
            }
            tokio::time::sleep(MEASURE_INTERVAL).await;
        }
    }

    /// Returns the partitions to measure. If no quota limits stored bytes, ends the measuring.
    fn limited_partitions(self) -> Option<(BTreeSet<PartitionId>, MeasuredQuotas)> {
        let (mut usage, view, _) = self.lock_usage();
        let quotas = view.settings.access().quotas.values();
        let limited = quotas.filter(|quota| quota.limits.stored_bytes.is_some());
        let (scopes, quotas): (Vec<TopicScope>, MeasuredQuotas) = limited
            .map(|quota| (TopicScope::of(quota), (quota.name.clone(), quota.topics.clone())))
            .unzip();
        if scopes.is_empty() {
            usage.storage = StoredBytes::default();
            return None;
        }
        drop(usage);
        let dead: Vec<_> = scopes.iter().map(TopicScope::dead_letters).collect();
        let all = scopes.iter().chain(&dead);
        Some((all.flat_map(|scope| partitions_in(&view, scope)).collect(), quotas))
    }

    /// Measures partitions. One is missing if neither its leader nor this node reports it.
    pub(super) async fn partition_sizes(
        self,
        partitions: &BTreeSet<PartitionId>,
    ) -> Result<PartitionSizes, ServiceError> {
        let stats = self.service.partition_stats(partitions.iter().copied().collect()).await?;
        let wanted = stats.into_iter().filter(|(id, _)| partitions.contains(id));
        // A purged partition still reports the size of its last block, which only further entries
        // close. A rejected publisher could never free those bytes.
        Ok(wanted.map(|(id, one)| (id, if one.on_disk == 0 { 0 } else { one.bytes })).collect())
    }
}

impl Usage {
    /// Checks that the topics of a budget are below its limit on stored bytes, if it has one.
    pub(super) fn check_storage(
        &mut self,
        view: &View,
        budget: &Budget,
    ) -> Result<(), ServiceError> {
        let Some(limit) = budget.limit(Limit::StoredBytes) else { return Ok(()) };
        let stored = self.storage.total(view, budget);
        if stored < limit {
            return Ok(());
        }
        let advice = format!(
            "its topics hold {stored} bytes, and waiting does not help unless retention removes \
             some: purge a topic or raise the limit"
        );
        Err(self.ledger.reject(budget, Limit::StoredBytes, &advice, CAPACITY_RETRY_AFTER))
    }
}

/// Sums the sizes of the partitions in a scope.
pub(super) fn total_bytes(view: &View, scope: &TopicScope, sizes: &PartitionSizes) -> u64 {
    let known = partitions_in(view, scope).filter_map(|id| sizes.get(&id));
    known.fold(0, |total, bytes| total.saturating_add(*bytes))
}

pub(super) fn partitions_in<'a>(
    view: &'a View,
    scope: &'a TopicScope,
) -> impl Iterator<Item = PartitionId> {
    let topics = scope.topics(view).filter_map(move |name: &TopicName| view.topics.get(name));
    topics.flat_map(move |topic| partitions_of(view, topic)).map(|partition| partition.id)
}
