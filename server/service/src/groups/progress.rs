//! Completes the descriptions of groups with their lag, and those of cursors with their owners.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use sprawl_core::broker::command::CursorAction;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::SubscriptionId;
use tokio::time::Instant;

use super::commands::CONCURRENT_COMMANDS_MAX;
use super::offsets::{CURSORS_MAX, CursorKey, CursorReport};
use super::{GroupInfo, Groups};

/// The wait for leaders and coordinators. After it, a description goes without their part.
const DETAILS_WAIT: Duration = Duration::from_secs(1);

impl Groups<'_> {
    /// Replaces each group's count of unacknowledged messages by those that it could work on now.
    /// A group whose leaders do not all report in time keeps its count.
    pub(super) async fn add_lags(self, groups: &mut [GroupInfo]) {
        let view = self.service.view();
        let mut keys = Vec::new();
        let mut places = BTreeMap::new();
        for (at, group) in groups.iter().enumerate() {
            let own = lagging_cursors(&view, group);
            if keys.len() + own.len() <= CURSORS_MAX {
                places.extend(own.iter().map(|key| (key.subscription.id.clone(), at)));
                keys.extend(own);
            }
        }
        let mut sums: BTreeMap<usize, Option<u64>> = BTreeMap::new();
        for report in self.read_cursors(keys, CursorAction::Report, DETAILS_WAIT).await {
            let sum = sums.entry(places[&report.key.subscription.id]).or_insert(Some(0));
            // One missing report voids the sum, because a partial sum would understate the lag.
            *sum = sum.zip(report.position.ok()).map(|(sum, position)| sum + position.lag);
        }
        for (at, sum) in sums {
            groups[at].lag = sum.or(groups[at].lag);
        }
    }

    /// Adds the owners of Kafka groups, which only their coordinators know, to sorted reports.
    pub(super) async fn add_kafka_owners(self, reports: &mut [CursorReport]) {
        let view = self.service.view();
        let mut ids: BTreeSet<SubscriptionId> =
            reports.iter().map(|report| report.key.subscription.id.clone()).collect();
        ids.retain(|id| view.settings.is_kafka_group(id));
        let deadline = Instant::now() + DETAILS_WAIT;
        let mut calls = Vec::new();
        for id in ids {
            calls.push(async move {
                let found = self.membership(&id, deadline).await;
                (id, found.unwrap_or_default())
            });
        }
        let groups: Vec<_> =
            stream::iter(calls).buffer_unordered(CONCURRENT_COMMANDS_MAX.normal()).collect().await;
        for (id, group) in &groups {
            for member in &group.members {
                for (topic, number) in &member.partitions {
                    let wanted = (id, topic, *number);
                    let found = reports.binary_search_by(|one| one.key.order().cmp(&wanted));
                    if let Ok(at) = found
                        && let Ok(position) = &mut reports[at].position
                    {
                        position.owner.get_or_insert(member.id);
                    }
                }
            }
        }
    }
}

/// Returns the cursors in which a group may have a lag, including those of a share group.
fn lagging_cursors(view: &View, group: &GroupInfo) -> Vec<CursorKey> {
    let own = &group.backlog.subscription.id;
    let has_backlog = group.backlog.pending.is_some_and(|pending| pending > 0);
    let ids = group.shares.iter().map(|(_, id)| id).chain(has_backlog.then_some(own));
    let subscriptions = ids.filter_map(|id| view.subscriptions.get(id));
    subscriptions.flat_map(|one| CursorKey::all_of(view, one)).collect()
}
