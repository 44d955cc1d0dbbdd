//! Executes the requests of members and of the service layer (rules N1, N2, N5, Q19).

use std::time::Duration;

use super::group::{Group, MEMBERS_MAX};
use super::offsets::{GroupId, OffsetsAction, OffsetsError, OffsetsReply, OffsetsRequest};
use super::protocol::{GroupAction, GroupDescription, GroupReply, GroupRequest, MemberDescription};
use super::rows::MemberRow;
use super::state::Groups;
use crate::broker::command::Handoff;
use crate::cluster::group::{SESSION_TIMEOUT_MAX, SESSION_TIMEOUT_MIN};
use crate::cluster::metadata::View;
use crate::error::{GroupError, Refused};
use crate::ids::{ChangeIndex, Generation, MemberId, SubscriptionId};
use crate::tasks::runtime::{CallId, TaskContext};
use crate::zoo::is_planted;

impl Groups {
    /// Executes a request. Returns `None` if the call is answered separately.
    ///
    /// # Errors
    ///
    /// A temporary condition. The errors of the group protocol are replies.
    pub(super) fn execute(
        &mut self,
        call: CallId,
        request: &GroupRequest,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Option<GroupReply>, Refused> {
        let id = &request.group;
        if request.created > ctx.view.version {
            return Err(Refused::NotReady);
        }
        if let Err(error) = check_group(request, ctx.view) {
            return Ok(Some(GroupReply::Refused(error)));
        }
        self.refresh(id, ctx);
        let reply = match &request.action {
            GroupAction::Join { member, instance, session_timeout } => {
                if !self.has_member(id, *member) {
                    let instance = instance.clone();
                    if let Some(error) =
                        self.join(id, request.created, *member, instance, *session_timeout, ctx)?
                    {
                        return Ok(Some(GroupReply::Refused(error)));
                    }
                }
                self.heartbeat(id, *member, ctx)
            }
            GroupAction::Heartbeat(member) => self.heartbeat(id, *member, ctx),
            GroupAction::Leave(member) => self.leave(id, *member, ctx)?,
            GroupAction::Validate { generation, member } => {
                self.validate(id, *generation, *member, ctx)
            }
            GroupAction::Describe => GroupReply::Group(self.describe(id, ctx)),
            GroupAction::Marker(marker) => {
                let group = (id.clone(), request.created);
                let (reply, written) =
                    self.offsets.on_marker(&group, self.vacancy(id), marker, ctx)?;
                self.offsets.reply(call, reply, group, written, ctx);
                return Ok(None);
            }
            GroupAction::Offsets(offsets) => {
                return self.on_offsets(call, (id.clone(), request.created), offsets, ctx);
            }
            GroupAction::Classic(action) => {
                self.on_classic(id, request.created, call, action.clone(), ctx)?;
                return Ok(None);
            }
            GroupAction::Consumer(action) => {
                self.on_consumer(id, request.created, call, action, ctx)?;
                return Ok(None);
            }
        };
        Ok(Some(reply))
    }

    fn on_offsets(
        &mut self,
        call: CallId,
        group: GroupId,
        request: &OffsetsRequest,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Option<GroupReply>, Refused> {
        if request.view > ctx.view.version {
            return Err(Refused::NotReady);
        }
        let allowed = match &request.action {
            OffsetsAction::Commit { committer, producer, .. } => {
                let now = ctx.now.since_start;
                let checked = self.check_committer(&group.0, committer, producer.is_some(), now);
                checked.map_err(OffsetsError::Member)
            }
            OffsetsAction::Delete(partitions) => {
                let first = partitions.first().and_then(|first| ctx.view.partitions.get(first));
                let is_consumed = first.is_some_and(|it| self.is_consuming(&group.0, &it.topic));
                if is_consumed { Err(OffsetsError::TopicConsumed) } else { Ok(()) }
            }
            OffsetsAction::Read(_) | OffsetsAction::Forget { .. } => Ok(()),
        };
        let (reply, written) = match allowed {
            Ok(()) => self.offsets.execute(&group, self.vacancy(&group.0), request.clone(), ctx)?,
            Err(error) => (OffsetsReply::Rejected(error), Vec::new()),
        };
        self.offsets.reply(call, GroupReply::Offsets(reply), group, written, ctx);
        Ok(None)
    }

    /// Whether a description of the group reports its Kafka members.
    pub(super) fn is_classic(&self, id: &SubscriptionId) -> bool {
        self.classic.has_members(id) || !self.by_id.contains_key(id)
    }

    fn has_member(&self, id: &SubscriptionId, member: MemberId) -> bool {
        self.by_id.get(id).is_some_and(|group| group.members.contains_key(&member))
    }

    /// Adds a new member, or returns the reason why the group does not take it.
    fn join(
        &mut self,
        id: &SubscriptionId,
        created: ChangeIndex,
        member: MemberId,
        instance: Option<SubscriptionId>,
        timeout: Option<Duration>,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Option<GroupError>, Refused> {
        // A delayed copy of a join must not bring a member back, or replace its successor.
        if self.sessions.ended(&(id.clone(), member)).is_some() {
            return Ok(Some(GroupError::NoMember(id.member(member))));
        }
        if self.has_kafka_members(id) {
            return Ok(Some(GroupError::HasKafkaMembers(id.clone())));
        }
        let group = self.by_id.get(id);
        let replaces = group.zip(instance.as_ref()).and_then(|(all, one)| all.find_instance(one));
        let is_full = group.is_some_and(|group| group.members.len() >= MEMBERS_MAX as usize);
        if is_full && replaces.is_none() {
            return Ok(Some(GroupError::TooManyMembers(MEMBERS_MAX)));
        }
        ctx.check_writable()?;
        if !ctx.has_room_for(id.as_str(), 1) {
            return Err(Refused::Overloaded("the group coordinator has too many members"));
        }
        let timeout = timeout
            .unwrap_or_else(|| ctx.view.settings.group(id).unwrap_or_default().session_timeout);
        let timeout = timeout.clamp(SESSION_TIMEOUT_MIN, SESSION_TIMEOUT_MAX);
        let new_group = || Group::new(id.clone(), created, Generation(0));
        let group = self.by_id.entry(id.clone()).or_insert_with(new_group);
        group.add(member, instance, timeout, replaces);
        if let Some(replaced) = replaces {
            self.sessions.end((id.clone(), replaced), Handoff::Replace);
        }
        self.sessions.begin((id.clone(), member), timeout, ctx.now.since_start);
        self.rebalance(id, ctx);
        Ok(None)
    }

    fn heartbeat(
        &mut self,
        id: &SubscriptionId,
        member: MemberId,
        ctx: &TaskContext<'_>,
    ) -> GroupReply {
        let found = self.by_id.get(id).and_then(|group| Some((group, group.members.get(&member)?)));
        let Some((group, row)) = found else { return no_member(id, member) };
        let now = ctx.now.since_start;
        if self.sessions.renew(&(id.clone(), member), now) {
            // A partition loses its owner if its topic leaves the group and returns between two
            // views that the coordinator sees.
            for &partition in &row.partitions {
                self.transfers.verify((id.clone(), partition), true, now);
            }
        }
        GroupReply::Member(group.generation, describe_member(member, row, Duration::ZERO, ctx.view))
    }

    fn leave(
        &mut self,
        id: &SubscriptionId,
        member: MemberId,
        ctx: &mut TaskContext<'_>,
    ) -> Result<GroupReply, Refused> {
        let group = self.by_id.get_mut(id).filter(|group| group.members.contains_key(&member));
        let Some(group) = group else { return Ok(no_member(id, member)) };
        ctx.check_writable()?;
        group.remove(member);
        self.sessions.end((id.clone(), member), Handoff::Release);
        self.rebalance(id, ctx);
        Ok(GroupReply::Done)
    }

    fn validate(
        &mut self,
        id: &SubscriptionId,
        generation: Option<Generation>,
        member: Option<MemberId>,
        ctx: &TaskContext<'_>,
    ) -> GroupReply {
        if self.has_kafka_members(id) && !is_planted("move-ignores-kafka-members") {
            return GroupReply::Refused(GroupError::HasKafkaMembers(id.clone()));
        }
        let current = self.by_id.get(id).map_or(Generation(0), |group| group.generation);
        let is_accepted = |given: Generation| {
            given == current || given < current && is_planted("stale-generation-commits")
        };
        if let Some(given) = generation.filter(|&given| !is_accepted(given)) {
            return GroupReply::Refused(GroupError::StaleGeneration { given, current });
        }
        match member.map(|member| self.heartbeat(id, member, ctx)) {
            Some(refusal @ GroupReply::Refused(_)) => refusal,
            Some(_) | None => GroupReply::Done,
        }
    }

    fn describe(&self, id: &SubscriptionId, ctx: &TaskContext<'_>) -> GroupDescription {
        if let Some(described) = self.consumer.membership(id, ctx.view, ctx.now.since_start) {
            return described;
        }
        let group = match self.by_id.get(id) {
            Some(group) if !self.is_classic(id) => group,
            _ => return self.classic.membership(id, ctx.now.since_start).unwrap_or_default(),
        };
        let members = group.by_seniority().into_iter().map(|(member, row)| {
            let idle = self.sessions.idle(&(id.clone(), member), ctx.now.since_start);
            describe_member(member, row, idle, ctx.view)
        });
        GroupDescription {
            generation: group.generation,
            members: members.collect(),
            is_rebalancing: self.transfers.is_rebalancing(id),
        }
    }
}

/// Checks that the view has the group that a request names.
fn check_group(request: &GroupRequest, view: &View) -> Result<(), GroupError> {
    let id = &request.group;
    if view.subscriptions.get(id).is_some_and(|found| found.created == request.created) {
        return if view.settings.is_group(id) {
            Ok(())
        } else {
            Err(GroupError::NotAGroup(id.clone()))
        };
    }
    Err(match request.action {
        GroupAction::Heartbeat(member) | GroupAction::Leave(member) => {
            GroupError::NoMember(id.member(member))
        }
        GroupAction::Join { .. }
        | GroupAction::Validate { .. }
        | GroupAction::Describe
        | GroupAction::Marker(_)
        | GroupAction::Offsets(_)
        | GroupAction::Consumer(_)
        | GroupAction::Classic(_) => GroupError::NoGroup(id.clone()),
    })
}

fn no_member(id: &SubscriptionId, member: MemberId) -> GroupReply {
    GroupReply::Refused(GroupError::NoMember(id.member(member)))
}

fn describe_member(
    id: MemberId,
    row: &MemberRow,
    idle: Duration,
    view: &View,
) -> MemberDescription {
    let assigned = row.partitions.iter().filter_map(|partition| view.partitions.get(partition));
    let mut partitions: Vec<_> = assigned.map(|one| (one.topic.clone(), one.number)).collect();
    partitions.sort_unstable();
    MemberDescription {
        id,
        instance: row.instance.clone(),
        session_timeout: row.session_timeout,
        idle,
        partitions,
    }
}
