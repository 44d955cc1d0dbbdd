//! The group metrics of one node. Each value is reported by exactly one node of the cluster.

use std::time::Duration;

use futures_util::{StreamExt as _, future, stream};
use sprawl_core::broker::command::CursorAction;
use sprawl_core::broker::status::ShardStatus;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Generation, SubscriptionId};
use tokio::time::Instant;

use super::commands::{CONCURRENT_COMMANDS_MAX, coordinator_of};
use super::offsets::{CURSORS_MAX, CursorKey, CursorReport, lag_time};
use crate::authorization::Need;
use crate::{Caller, Service, ServiceError};

/// The time after which a scrape omits the values that it has not received.
const SCRAPE_WAIT: Duration = Duration::from_secs(1);
/// The maximum number of groups whose membership a node reports.
const GROUPS_MAX: usize = 10_000;

/// The lag in the partitions that this node leads, and the groups that it coordinates.
#[derive(Debug)]
pub struct GroupMetrics {
    /// The lag of each cursor.
    pub lags: Vec<GroupLag>,
    /// The groups that this node coordinates.
    pub groups: Vec<CoordinatedGroup>,
}

/// The lag of a group in one partition.
#[derive(Debug)]
pub struct GroupLag {
    /// The cursor that this is about.
    pub key: CursorKey,
    /// The lag in messages.
    pub messages: u64,
    /// The age of the oldest unacknowledged message; `None` if it was not read in time.
    pub time: Option<Duration>,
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

impl Service {
    /// Collects the group metrics of this node, given its shards' status. Sends no request if there
    /// is no group.
    pub async fn group_metrics(
        &self,
        caller: &Caller,
        shards: &[ShardStatus],
    ) -> Result<GroupMetrics, ServiceError> {
        self.authorize(caller, Need::MONITOR)?;
        let (view, node) = (self.view(), Some(self.identity().disk));
        let ids = view.groups().filter(|id| coordinator_of(&view, id) == node);
        let ids: Vec<SubscriptionId> = ids.take(GROUPS_MAX).cloned().collect();
        let deadline = Instant::now() + SCRAPE_WAIT;
        let groups = stream::iter(ids).map(|id| self.coordinated_group(id, deadline));
        let groups = groups.buffered(CONCURRENT_COMMANDS_MAX).collect::<Vec<_>>();
        let (lags, groups) = future::join(self.with_times(backlogs(&view, shards)), groups).await;
        Ok(GroupMetrics { lags, groups: groups.into_iter().flatten().collect() })
    }

    /// Adds the time to each lag. Only the cursors that are behind are read.
    async fn with_times(&self, mut lags: Vec<GroupLag>) -> Vec<GroupLag> {
        let behind = lags.iter().filter(|lag| lag.messages > 0).map(|lag| lag.key.clone());
        let behind: Vec<CursorKey> = behind.collect();
        let reports = self.read_cursors(behind, CursorAction::Report, SCRAPE_WAIT).await;
        // Both lists are sorted by cursor.
        for (lag, CursorReport { position, .. }) in
            lags.iter_mut().filter(|lag| lag.messages > 0).zip(reports)
        {
            lag.time = position.as_ref().ok().map(lag_time);
        }
        lags
    }

    async fn coordinated_group(
        &self,
        id: SubscriptionId,
        deadline: Instant,
    ) -> Option<CoordinatedGroup> {
        let found = self.group_membership(&id, deadline).await.ok()?;
        Some(CoordinatedGroup { id, members: found.members.len(), generation: found.generation })
    }
}

/// Returns the backlogs of groups in the partitions that the shards serve, sorted by cursor.
fn backlogs(view: &View, shards: &[ShardStatus]) -> Vec<GroupLag> {
    let mut lags = Vec::new();
    for status in shards.iter().flat_map(|shard| &shard.partitions).filter(|one| one.serving) {
        for backlog in status.backlogs.iter().filter(|one| view.is_group(&one.subscription)) {
            let subscription = view.subscriptions[&backlog.subscription].clone();
            let key =
                CursorKey { subscription, topic: status.topic.clone(), partition: status.number };
            lags.push(GroupLag { key, messages: backlog.pending, time: Some(Duration::ZERO) });
        }
    }
    lags.sort_by(|one, other| one.key.order().cmp(&other.key.order()));
    lags.truncate(CURSORS_MAX);
    lags
}
