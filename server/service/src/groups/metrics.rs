//! The group metrics of one node. Each value is reported by exactly one node of the cluster.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, future, stream};
use sprawl_core::broker::command::CursorAction;
use sprawl_core::broker::status::CursorLag;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Generation, SubscriptionId, TopicName};
use tokio::time::Instant;

use super::Groups;
use super::commands::{CONCURRENT_COMMANDS_MAX, coordinator_of};
use super::offsets::{CURSORS_MAX, CursorKey, lag_time};
use super::shares::share_of;
use crate::authorization::Need;
use crate::cluster::node::query_shards;
use crate::{Caller, ServiceError};

/// The time after which a scrape omits the values that it has not received.
const SCRAPE_WAIT: Duration = Duration::from_secs(1);
/// The maximum number of groups whose membership a node reports.
const GROUPS_MAX: usize = 10_000;
/// The start of the ids of MQTT's shared subscriptions.
const MQTT_SHARE_PREFIX: &str = "mqtt-share.";

/// The lag in the partitions that this node leads, and the groups that it coordinates.
#[derive(Debug)]
pub struct GroupMetrics {
    /// The lag of each cursor or, if there are too many, of each group.
    pub lags: Vec<GroupLag>,
    /// The lag of each subscription in messages, whether or not it belongs to a group.
    pub subscriptions: BTreeMap<SubscriptionId, u64>,
    /// The groups that this node coordinates.
    pub groups: Vec<CoordinatedGroup>,
}

/// The lag of a group in one partition, or in all that this node leads.
#[derive(Debug, PartialEq, Eq)]
pub struct GroupLag {
    /// The id of the group.
    pub group: String,
    /// The topic and the partition's number; `None` for a total.
    pub partition: Option<(TopicName, u32)>,
    /// The number of messages that the group could work on now.
    pub messages: u64,
    /// The time for which the oldest of them has waited.
    pub time: Duration,
}

/// The membership of a group that this node coordinates.
#[derive(Debug)]
pub struct CoordinatedGroup {
    /// The id of the group.
    pub id: SubscriptionId,
    /// The number of members.
    pub members: usize,
    /// The group's current generation.
    pub generation: Generation,
}

impl Groups<'_> {
    /// Collects the group metrics of this node.
    pub async fn metrics(self, caller: &Caller) -> Result<GroupMetrics, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        let view = self.service.view();
        let node = Some(self.service.identity().disk);
        let wanted = view.subscriptions.keys().cloned().collect();
        let cursors = query_shards(self.service.node().lags(wanted)).await?;
        let mut subscriptions: BTreeMap<SubscriptionId, u64> = BTreeMap::new();
        for cursor in &cursors {
            *subscriptions.entry(cursor.subscription.clone()).or_default() += cursor.messages;
        }
        let ids = view.settings.groups().filter(|id| coordinator_of(&view, id) == node);
        let ids: Vec<SubscriptionId> = ids.take(GROUPS_MAX).cloned().collect();
        let deadline = Instant::now() + SCRAPE_WAIT;
        let groups = stream::iter(ids).map(|id| self.coordinated_group(id, deadline));
        let groups = groups.buffered(CONCURRENT_COMMANDS_MAX.normal()).collect::<Vec<_>>();
        let (lags, groups) = future::join(self.group_lags(&view, cursors), groups).await;
        Ok(GroupMetrics { lags, subscriptions, groups: groups.into_iter().flatten().collect() })
    }

    async fn group_lags(self, view: &View, mut lags: Vec<CursorLag>) -> Vec<GroupLag> {
        let groups = groups_by_subscription(view);
        lags.retain(|lag| groups.contains_key(&lag.subscription));
        let unknown = estimated_cursors(view, &lags);
        let reports = self.read_cursors(unknown, CursorAction::Report, SCRAPE_WAIT).await;
        let mut all = Vec::new();
        for lag in lags {
            let Some(key) = key_of(view, &lag) else { continue };
            let at = reports.binary_search_by(|report| report.key.order().cmp(&key.order()));
            let position = at.ok().and_then(|at| reports[at].position.as_ref().ok());
            all.push(GroupLag {
                group: groups[&lag.subscription].clone(),
                partition: Some((key.topic, key.partition)),
                messages: lag.messages,
                time: position.map_or(lag.age, lag_time),
            });
        }
        all.sort_by(|one, other| {
            (&one.group, &one.partition).cmp(&(&other.group, &other.partition))
        });
        if all.len() > CURSORS_MAX { totals(&all) } else { all }
    }

    async fn coordinated_group(
        self,
        id: SubscriptionId,
        deadline: Instant,
    ) -> Option<CoordinatedGroup> {
        let found = self.membership(&id, deadline).await.ok()?;
        Some(CoordinatedGroup { id, members: found.members.len(), generation: found.generation })
    }
}

/// Returns the subscriptions that hold the positions of groups, each with its group's id.
fn groups_by_subscription(view: &View) -> BTreeMap<SubscriptionId, String> {
    let mut groups: BTreeMap<_, _> =
        view.settings.groups().map(|id| (id.clone(), id.to_string())).collect();
    for id in view.subscriptions.keys() {
        if id.as_str().starts_with(MQTT_SHARE_PREFIX) {
            groups.insert(id.clone(), id.to_string());
        } else if let Some((group, topic)) = share_of(view, id.as_str()) {
            groups.insert(id.clone(), group.to_owned());
            // The group's own cursors in this topic would have the same labels.
            if let Ok(own) = group.parse::<SubscriptionId>()
                && view.subscriptions.get(&own).is_some_and(|it| it.matched.contains(&topic))
            {
                groups.remove(&own);
            }
        }
    }
    groups
}

/// Returns the cursors whose age needs a read. The oldest come first, because they raise alerts.
fn estimated_cursors(view: &View, lags: &[CursorLag]) -> Vec<CursorKey> {
    let mut estimated: Vec<&CursorLag> = lags.iter().filter(|lag| lag.is_estimate).collect();
    estimated.sort_by_key(|lag| Reverse(lag.age));
    estimated.into_iter().filter_map(|lag| key_of(view, lag)).take(CURSORS_MAX).collect()
}

fn key_of(view: &View, lag: &CursorLag) -> Option<CursorKey> {
    let subscription = view.subscriptions.get(&lag.subscription)?.clone();
    let partition = view.partitions.get(&lag.partition)?;
    Some(CursorKey {
        subscription,
        topic: partition.topic.clone(),
        partition: partition.number,
        partition_id: partition.id,
    })
}

/// Combines sorted lags into one for each group.
fn totals(lags: &[GroupLag]) -> Vec<GroupLag> {
    let total = |own: &[GroupLag]| GroupLag {
        group: own[0].group.clone(),
        partition: None,
        messages: own.iter().map(|lag| lag.messages).sum(),
        time: own.iter().map(|lag| lag.time).max().unwrap_or_default(),
    };
    lags.chunk_by(|one, next| one.group == next.group).map(total).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_of_a_group_has_all_messages_and_the_highest_age() {
        let lag = |group: &str, messages, seconds| GroupLag {
            group: group.to_owned(),
            partition: None,
            messages,
            time: Duration::from_secs(seconds),
        };
        let all = [lag("a", 1, 9), lag("a", 2, 4), lag("b", 0, 0)];
        assert_eq!(totals(&all), [lag("a", 3, 9), lag("b", 0, 0)]);
    }
}
