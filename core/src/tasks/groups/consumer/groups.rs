//! The groups of one coordinator that use the consumer protocol: their rows and timers (rule Q12).
//!
//! # Q12. A member's row is committed before the member hears of it
//!
//! A group has one row with its targets, and one per member. Changes are written in order, so a
//! release precedes the next assignment. Sessions are in memory, as in N2.
//!
//! *Without it:* the next coordinator does not know a member, and gives its partitions to another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::classic_members::protocol_names;
use super::group::ConsumerGroup;
use super::rows::{self, PREFIX, TargetRow, Value};
use crate::broker::event::Freshness;
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{ChangeIndex, SubscriptionId, TopicName};
use crate::tasks::groups::classic_protocol::{
    ClassicAction, ClassicError, ClassicJoin, ClassicReply, Committer,
};
use crate::tasks::groups::consumer_protocol::{
    ConsumerAction, ConsumerError, ConsumerHeartbeat, ConsumerReply,
};
use crate::tasks::groups::conversion::ConvertedGroup;
use crate::tasks::groups::protocol::{GroupDescription, GroupReply};
use crate::tasks::runtime::{CallId, TaskContext};
use crate::time::Time;
use crate::wire;
use crate::zoo::is_planted;

/// The maximum size of the rows that an upgrade writes, in bytes. They must fit one step.
const UPGRADE_BYTES_MAX: usize = 3 << 20;
/// The interval at which a write that exceeded a limit is retried.
const WRITE_RETRY: Duration = Duration::from_millis(200);
/// The error while the table has no space for a group's rows.
const TABLE_FULL: Refused = Refused::Overloaded("the group coordinator has too many members");

/// The groups, each with at most one timer.
#[derive(Debug, Default)]
pub(in crate::tasks::groups) struct ConsumerGroups {
    by_id: BTreeMap<SubscriptionId, (ConsumerGroup, Option<Time>)>,
    timers: BTreeSet<(Time, SubscriptionId)>,
}

impl ConsumerGroups {
    /// Reads the groups from the table. They have no sessions until [`Self::start`].
    pub(in crate::tasks::groups) fn load(ctx: &TaskContext<'_>) -> Self {
        let mut loaded = Self::default();
        for (key, value) in ctx.scan(&[PREFIX]) {
            let Some((group, member)) = rows::parse_key(key) else { continue };
            let (Ok(id), Ok(value)) = (group.parse(), wire::decode_any(value)) else { continue };
            let (group, _) = loaded.by_id.entry(id).or_default();
            match value {
                Value::Group(row) => group.row = row,
                Value::Member(row) => drop(group.members.insert(member.to_owned(), *row)),
                Value::ClassicMember(row, protocols) => {
                    group.members.insert(member.to_owned(), *row);
                    group.classic.insert(member.to_owned(), protocols);
                }
            }
        }
        loaded
    }

    /// The newest version of the view on which a target assignment is based.
    pub(in crate::tasks::groups) fn view_needed(&self) -> ChangeIndex {
        self.by_id.values().map(|(group, _)| group.row.view).max().unwrap_or_default()
    }

    /// Gives every member a fresh session, and schedules every group for a check.
    pub(in crate::tasks::groups) fn start(&mut self, now: Time) {
        for (id, (group, timer)) in &mut self.by_id {
            group.start(now);
            self.timers.insert((*timer.insert(now), id.clone()));
        }
    }

    pub(in crate::tasks::groups) fn has_members(&self, id: &SubscriptionId) -> bool {
        self.get(id).is_some_and(|group| !group.members.is_empty())
    }

    /// Schedules a check of the groups whose topics have changed, or that were deleted.
    pub(in crate::tasks::groups) fn on_view(&mut self, changed: &BTreeSet<SubscriptionId>) {
        changed.iter().for_each(|id| self.set_timer(id, Some(Time(0))));
    }

    /// Removes a group if it was deleted or re-created, or has members of another protocol.
    pub(in crate::tasks::groups) fn refresh(
        &mut self,
        id: &SubscriptionId,
        has_others: bool,
        ctx: &mut TaskContext<'_>,
    ) {
        let Some(group) = self.get(id) else { return };
        let created = ctx.view.subscriptions.get(id).map(|found| found.created);
        if created == Some(group.row.created) && !has_others {
            return;
        }
        // A row that stays because the step is full is removed after a load.
        for member in group.members.keys().chain(&group.dirty).chain([&String::new()]) {
            ctx.delete(&rows::key(id, member)).ok();
        }
        self.set_timer(id, None);
        self.by_id.remove(id);
    }

    /// Executes a request for a group that the view has, and replies once its rows are committed.
    pub(in crate::tasks::groups) fn on_call(
        &mut self,
        id: &SubscriptionId,
        created: ChangeIndex,
        call: CallId,
        action: ConsumerAction,
        has_others: bool,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), Refused> {
        let (member, is_join, grows) = match &action {
            ConsumerAction::Heartbeat(beat) => {
                let grows = beat.topics.is_some() || beat.regex.is_some();
                (beat.member.as_str(), beat.epoch == ConsumerHeartbeat::JOIN, grows)
            }
            ConsumerAction::Match(member, _) => (member.as_str(), false, true),
            ConsumerAction::Describe { .. } | ConsumerAction::ListClassicMembers => {
                ("", false, false)
            }
        };
        let key = rows::key(id, member);
        let growth =
            || wire::length(&action).saturating_sub(ctx.get(&key).map_or(0, |it| it.len()));
        if grows && !ctx.has_room_for(id.as_str(), growth()) {
            return Err(TABLE_FULL);
        }
        if is_join && !has_others {
            ctx.check_writable()?;
            let new = || (ConsumerGroup::new(TargetRow { created, ..TargetRow::default() }), None);
            self.by_id.entry(id.clone()).or_insert_with(new);
        }
        // A partition's release must be in the table before its next assignment.
        self.flush(id, ctx)?;
        let result = match (self.by_id.get_mut(id), action) {
            (None, ConsumerAction::Heartbeat(_)) if !is_join => Err(ConsumerError::UnknownMember),
            (None, _) => Err(ConsumerError::OtherProtocol),
            (Some((group, _)), ConsumerAction::Heartbeat(beat)) => {
                group.heartbeat(*beat, ctx.view, ctx.now.since_start)
            }
            (Some((group, _)), ConsumerAction::Match(member, regex)) => {
                group.set_matches(&member, regex, ctx.view)
            }
            (Some((group, _)), ConsumerAction::Describe { with_members }) => {
                Ok(ConsumerReply::Group(group.describe(with_members)))
            }
            (Some((group, _)), ConsumerAction::ListClassicMembers) => {
                Ok(ConsumerReply::ClassicMembers(group.classic.keys().cloned().collect()))
            }
        };
        self.flush(id, ctx)?;
        // A replaced coordinator must not declare a member gone.
        let freshness = if result.is_ok() { Freshness::Recent } else { Freshness::Current };
        let reply = GroupReply::Consumer(result.unwrap_or_else(ConsumerReply::Refused));
        ctx.reply_from(&key, call, &reply, freshness);
        Ok(())
    }

    /// Whether a request of the classic protocol is for one of these groups.
    pub(in crate::tasks::groups) fn serves_classic(
        &self,
        id: &SubscriptionId,
        action: &ClassicAction,
    ) -> bool {
        self.get(id).is_some_and(|group| match action {
            ClassicAction::Join(_) | ClassicAction::Sync(..) | ClassicAction::Heartbeat(_) => {
                !group.members.is_empty() && !group.row.is_shared
            }
            // From any other group, the caller's node removes members by heartbeats.
            ClassicAction::Leave(_) => !group.classic.is_empty(),
            ClassicAction::Describe { .. } => false,
        })
    }

    pub(in crate::tasks::groups) fn check_classic_join(
        &self,
        id: &SubscriptionId,
        join: &ClassicJoin,
    ) -> Result<(), ClassicError> {
        self.get(id).ok_or(ClassicError::UnknownMember)?.check_classic_join(join)
    }

    /// Executes a request that has passed [`Self::serves_classic`], and replies to it.
    pub(in crate::tasks::groups) fn on_classic_call(
        &mut self,
        id: &SubscriptionId,
        call: CallId,
        action: ClassicAction,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), Refused> {
        if let ClassicAction::Join(join) = &action {
            let stored = ctx.get(&rows::key(id, &join.member)).map_or(0, |row| row.len());
            let profile = &join.profile;
            let bytes =
                wire::length(&(&profile.topics, &profile.client_id, protocol_names(profile)));
            if !ctx.has_room_for(id.as_str(), bytes.saturating_sub(stored)) {
                return Err(TABLE_FULL);
            }
            ctx.check_writable()?;
        }
        self.flush(id, ctx)?;
        let (group, timer) = self.by_id.get_mut(id).ok_or(Refused::NotReady)?;
        let answer = group.on_classic(action, ctx.view, ctx.now.since_start);
        let must_join = answer == ClassicReply::Refused(ClassicError::RebalanceInProgress);
        if must_join {
            // The time for that join may end before the session does.
            let next = group.wakeup().into_iter().chain(*timer).min();
            self.set_timer(id, next);
        }
        self.flush(id, ctx)?;
        let is_report = must_join || answer == ClassicReply::Done;
        let reply = GroupReply::Classic(answer);
        if is_report {
            ctx.reply_from(&rows::key(id, ""), call, &reply, Freshness::Recent);
        } else {
            // A replaced coordinator must not hand out partitions or declare a member gone.
            ctx.reply(call, &reply);
        }
        Ok(())
    }

    /// Stores an upgraded group with the member that joins it, and returns the reply to that join.
    /// If the reply is a refusal, nothing has changed.
    pub(in crate::tasks::groups) fn adopt(
        &mut self,
        id: &SubscriptionId,
        converted: ConvertedGroup,
        join: ConsumerHeartbeat,
        ctx: &mut TaskContext<'_>,
    ) -> Result<ConsumerReply, Refused> {
        let now = ctx.now.since_start;
        let mut group = ConsumerGroup::from_converted(converted, ctx.view, now);
        let reply = match group.heartbeat(join, ctx.view, now) {
            Ok(reply) => reply,
            Err(error) => return Ok(ConsumerReply::Refused(error)),
        };
        let row_bytes = |member: &String| {
            let row = wire::encode_at(ctx.view.level, &group.stored(member));
            rows::key(id, member).len() + row.len()
        };
        let bytes: usize = group.dirty.iter().map(row_bytes).sum();
        if bytes > UPGRADE_BYTES_MAX {
            return Ok(ConsumerReply::Refused(ConsumerError::GroupFull));
        }
        if !ctx.has_room_for(id.as_str(), bytes) {
            return Err(TABLE_FULL);
        }
        self.by_id.entry(id.clone()).or_default().0 = group;
        self.flush(id, ctx)?;
        Ok(reply)
    }

    /// Returns the members of a group that is ready for a downgrade.
    pub(in crate::tasks::groups) fn convert(
        &self,
        id: &SubscriptionId,
        view: &View,
    ) -> Option<ConvertedGroup> {
        self.get(id)?.convert(view)
    }

    /// Handles the timer of at most one group. Returns that group, if one was due.
    pub(in crate::tasks::groups) fn on_timer(
        &mut self,
        ctx: &mut TaskContext<'_>,
    ) -> Option<SubscriptionId> {
        let now = ctx.now.since_start;
        let (_, id) = self.timers.first().filter(|(at, _)| *at <= now).cloned()?;
        self.refresh(&id, false, ctx);
        if let Some((group, _)) = self.by_id.get_mut(&id) {
            group.on_timer(ctx.view, now);
            let next = group.wakeup();
            self.set_timer(&id, next);
            self.flush(&id, ctx).ok();
        }
        Some(id)
    }

    /// Checks a member's commit, if the group uses this protocol.
    pub(in crate::tasks::groups) fn check_commit(
        &self,
        id: &SubscriptionId,
        from: &Committer,
    ) -> Option<Result<(), ClassicError>> {
        self.get(id).map(|group| group.check_commit(from))
    }

    pub(in crate::tasks::groups) fn is_consuming(
        &self,
        id: &SubscriptionId,
        topic: &TopicName,
    ) -> bool {
        let mut members = self.get(id).into_iter().flat_map(|group| group.members.values());
        members.any(|member| member.subscription().any(|one| one == topic))
    }

    /// Describes a group in the form of the HTTP API.
    pub(in crate::tasks::groups) fn membership(
        &self,
        id: &SubscriptionId,
        view: &View,
        now: Time,
    ) -> Option<GroupDescription> {
        self.get(id).map(|group| group.membership(view, now))
    }

    /// Returns the group's name in the key of one of these rows.
    pub(in crate::tasks::groups) fn group_of(key: &[u8]) -> Option<&[u8]> {
        rows::parse_key(key).map(|(group, _)| group.as_bytes())
    }

    pub(in crate::tasks::groups) fn wakeup(&self) -> Option<Time> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub(in crate::tasks::groups) fn check(&self) -> Result<(), String> {
        self.by_id.values().try_for_each(|(group, _)| group.check())
    }

    fn get(&self, id: &SubscriptionId) -> Option<&ConsumerGroup> {
        self.by_id.get(id).map(|(group, _)| group)
    }

    /// Writes a group's changed rows, and then sets its timer. A mere heartbeat does not move it.
    fn flush(&mut self, id: &SubscriptionId, ctx: &mut TaskContext<'_>) -> Result<(), Refused> {
        let found = self.by_id.get_mut(id).filter(|(group, _)| !group.dirty.is_empty());
        let Some((group, _)) = found else { return Ok(()) };
        while let Some(member) = group.dirty.first() {
            let key = rows::key(id, member);
            let written = match group.stored(member) {
                Some(Value::Member(_)) if is_planted("assignment-not-stored") => Ok(()),
                Some(row) => ctx.put(&key, wire::encode_at(ctx.view.level, &row)),
                None => ctx.delete(&key),
            };
            if written.is_err() {
                self.set_timer(id, Some(ctx.now.since_start + WRITE_RETRY));
                return Err(TABLE_FULL);
            }
            group.dirty.pop_first();
        }
        let next = group.wakeup();
        self.set_timer(id, next);
        Ok(())
    }

    fn set_timer(&mut self, id: &SubscriptionId, at: Option<Time>) {
        let Some((_, timer)) = self.by_id.get_mut(id) else { return };
        if let Some(old) = std::mem::replace(timer, at) {
            self.timers.remove(&(old, id.clone()));
        }
        self.timers.extend(at.map(|at| (at, id.clone())));
    }
}
