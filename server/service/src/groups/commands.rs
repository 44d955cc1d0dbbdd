//! Commands to group coordinators and cursors, retried while views lag or a leader is starting.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use sprawl_core::backoff::Backoff;
use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::group::groups_topic;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::subscription::Subscription;
use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::{ChangeIndex, DiskId, SubscriptionId};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::tasks::groups::{GroupAction, GroupDescription, GroupReply, GroupRequest};
use tokio::time::{Instant, sleep, timeout};

use super::Groups;
use crate::{Service, ServiceError, response};

/// The time for which a request that changes something is retried. It covers a failover.
pub const CHANGE_WAIT: Duration = Duration::from_secs(10);
/// The time after which a report omits the coordinators and partitions that have not responded.
pub const REPORT_WAIT: Duration = Duration::from_secs(3);
/// The maximum number of commands that one request has in flight.
pub const CONCURRENT_COMMANDS_MAX: usize = 64;
/// The time that this node's view has to show a change that another node has confirmed.
const VIEW_LAG_WAIT: Duration = Duration::from_secs(2);
/// The time that a join or creation waits for the view versions of the other nodes.
const VERSION_QUERY_WAIT: Duration = Duration::from_millis(500);
/// The delays between attempts. The first is also the interval at which a lagging view is checked.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));

impl Service {
    /// Returns the view once it meets a condition, or has every change that any node confirmed
    /// before the call. If some node does not report its version, or this one has not registered,
    /// waits up to [`VIEW_LAG_WAIT`].
    pub async fn await_view(&self, condition: impl Fn(&View) -> bool) -> Arc<View> {
        let deadline = Instant::now() + VIEW_LAG_WAIT;
        let mut query = pin!(self.monitoring().newest_view_version().fuse());
        let mut newest = None;
        let me = self.identity();
        loop {
            let view = self.view();
            let is_registered = view.nodes.has_registered(me.disk, me.boot);
            if is_current(&view, is_registered, newest)
                || condition(&view)
                || Instant::now() >= deadline
            {
                return view;
            }
            tokio::select! {
                biased;
                () = sleep(BACKOFF.min) => {}
                // The query asks the nodes in the view, and an earlier view may lack some.
                version = &mut query, if is_registered => newest = version,
            }
        }
    }

    /// Waits for the changes that other nodes have confirmed, so that a group that one of them has
    /// just deleted is not taken to exist. Does not wait if a node is down or slow.
    /// Returns whether the view is known to have them.
    pub async fn catch_up_view(&self) -> bool {
        let view = self.view();
        let me = self.identity();
        if view.nodes.len() <= 1 {
            // Until a node has registered, its view may lack the other nodes.
            return view.nodes.has_registered(me.disk, me.boot);
        }
        let newest = timeout(VERSION_QUERY_WAIT, self.monitoring().newest_view_version()).await;
        let Ok(Some(newest)) = newest else { return false };
        self.await_view(|view| view.version >= newest).await.version >= newest
    }

    /// Waits for a new cluster to set its first feature level, which it does just after it starts.
    pub async fn await_first_level(&self) {
        self.await_view(|view| view.level >= OLDEST_LEVEL).await;
    }
}

impl Groups<'_> {
    /// Finds a group or plain subscription, which another node may just have created.
    pub(super) async fn find_subscription(self, id: &SubscriptionId) -> Option<Arc<Subscription>> {
        let view = self.service.await_view(|view| view.subscriptions.contains_key(id)).await;
        view.subscriptions.get(id).cloned()
    }

    /// Finds a group, which another node may just have created.
    pub async fn find(self, id: &SubscriptionId) -> Result<Arc<Subscription>, ServiceError> {
        let view = self.service.await_view(|view| view.settings.is_group(id)).await;
        let me = self.service.identity();
        if !view.settings.is_group(id) && !view.nodes.has_registered(me.disk, me.boot) {
            // Members give up their partitions when they hear that their group is gone.
            return Err(Refused::NotReady.into());
        }
        group_in(&view, id).cloned()
    }

    /// Asks a group's coordinator for its members.
    pub async fn membership(
        self,
        group: &SubscriptionId,
        deadline: Instant,
    ) -> Result<GroupDescription, ServiceError> {
        match self.call(group, GroupAction::Describe, deadline).await? {
            GroupReply::Group(description) => Ok(description),
            GroupReply::Member(..)
            | GroupReply::Done
            | GroupReply::Refused(_)
            | GroupReply::Offsets(_)
            | GroupReply::Consumer(_)
            | GroupReply::Classic(_) => Err(bad_reply()),
        }
    }

    /// Sends a request to a group's coordinator, and repeats it while its outcome is unknown.
    /// A rejection is returned as an error.
    pub async fn call(
        self,
        group: &SubscriptionId,
        action: GroupAction,
        deadline: Instant,
    ) -> Result<GroupReply, ServiceError> {
        let build = |view: &View| {
            let created = group_in(view, group)?.created;
            Ok(GroupRequest { group: group.clone(), created, action: action.clone() }.to_request())
        };
        loop {
            match self.run_command(deadline, &build, coordinator_reply).await {
                Err(ServiceError::OutcomeUnknown(_)) if Instant::now() + BACKOFF.max < deadline => {
                    sleep(BACKOFF.max).await;
                }
                result => return result,
            }
        }
    }

    /// Runs the command that `build` makes from the current view. `build` fails once the view
    /// lacks the command's target; until then, a node that does not know the target is behind.
    pub async fn run_command<T>(
        self,
        deadline: Instant,
        build: &impl Fn(&View) -> Result<Request, ServiceError>,
        decode: fn(CommandResponse) -> Result<T, ServiceError>,
    ) -> Result<T, ServiceError> {
        let time_left = || deadline.saturating_duration_since(Instant::now());
        let mut backoff = BACKOFF.min;
        while !time_left().is_zero() {
            let request = build(&self.service.view())?;
            let response =
                timeout(time_left(), self.service.request(request, Duration::ZERO)).await;
            match response::command(response.unwrap_or(Response::Unknown)).and_then(decode) {
                Err(ServiceError::Refused(refused)) if is_transient(&refused) => {}
                result => return result,
            }
            sleep(backoff.min(time_left())).await;
            backoff = BACKOFF.after(backoff);
        }
        Err(Refused::NotReady.into())
    }
}

/// Returns the node that coordinates a group.
pub(super) fn coordinator_of(view: &View, group: &SubscriptionId) -> Option<DiskId> {
    let partition = view.partition_number(&groups_topic(), GroupRequest::partition_of(group))?;
    Some(partition.leader)
}

/// Builds the error for a response that does not fit its command.
pub fn bad_reply() -> ServiceError {
    ServiceError::Unavailable("a partition's leader sent a malformed response".to_owned())
}

/// Returns whether a node's view has every confirmed change. `newest` is the highest version that
/// the nodes have reported.
fn is_current(view: &View, is_registered: bool, newest: Option<ChangeIndex>) -> bool {
    // A joining node replays the log, whose start describes a cluster of one node.
    if !is_registered {
        return false;
    }
    // A single node has every change, but raises its feature level just after it starts.
    let may_lag = view.nodes.len() > 1 || view.level < OLDEST_LEVEL;
    !may_lag || newest.is_some_and(|newest| view.version >= newest)
}

fn group_in<'a>(
    view: &'a View,
    id: &SubscriptionId,
) -> Result<&'a Arc<Subscription>, ServiceError> {
    match view.subscriptions.get(id) {
        Some(group) if view.settings.is_group(id) => Ok(group),
        Some(_) | None => Err(GroupError::NoGroup(id.clone()).into()),
    }
}

fn coordinator_reply(response: CommandResponse) -> Result<GroupReply, ServiceError> {
    let CommandResponse::Task(reply) = response else { return Err(bad_reply()) };
    match GroupReply::decode(&reply).map_err(|_| bad_reply())? {
        GroupReply::Refused(error) => Err(error.into()),
        reply @ (GroupReply::Member(..)
        | GroupReply::Done
        | GroupReply::Group(_)
        | GroupReply::Offsets(_)
        | GroupReply::Consumer(_)
        | GroupReply::Classic(_)) => Ok(reply),
    }
}

/// Returns whether a rejection ends once the views agree and the partition's leader serves.
fn is_transient(refused: &Refused) -> bool {
    matches!(
        refused,
        Refused::NotReady
            | Refused::NoTopic(_)
            | Refused::NoPartition(..)
            | Refused::NoSubscription(_)
            | Refused::FeatureLevel { .. }
            | Refused::Group(GroupError::NoGroup(_))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn view_is_not_current_until_the_node_has_registered() {
        let mut view = View::default();
        view.level = OLDEST_LEVEL;
        assert!(!is_current(&view, false, None));
        assert!(!is_current(&view, false, Some(view.version)));
        assert!(is_current(&view, true, None));
    }
}
