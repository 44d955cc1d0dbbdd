//! Commands to group coordinators and cursors, retried while views lag or a leader is starting.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::backoff::Backoff;
use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::group::groups_topic;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::subscription::Subscription;
use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::{DiskId, SubscriptionId};
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::groups::{GroupAction, GroupDescription, GroupReply, GroupRequest};
use tokio::time::{Instant, sleep, timeout};

use super::Groups;
use crate::{ServiceError, response};

/// The time for which a request that changes something is retried. It covers a failover.
pub const CHANGE_WAIT: Duration = Duration::from_secs(10);
/// The time after which a report omits the coordinators and partitions that have not responded.
pub const REPORT_WAIT: Duration = Duration::from_secs(3);
/// The maximum number of commands that one request has in flight.
pub const CONCURRENT_COMMANDS_MAX: Limit<usize> = Limit::new(64, "concurrent-commands", &[2, 4]);
/// The delays between attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));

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
            let request = GroupRequest { group: group.clone(), created, action: action.clone() };
            Ok(request.to_request(view.level))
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
    match reply.decode::<GroupReply>().map_err(|_| bad_reply())? {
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
