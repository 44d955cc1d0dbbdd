//! The Kafka groups of one coordinator: their rows, timers and waiting calls (rules Q2, Q3).
//!
//! # Q2. A generation and its assignments are committed before any member hears them
//!
//! Each reply waits for the group's row. After a failover, the stored phase starts again.
//!
//! *Without it:* after a failover, one generation names two assignments, and both pass rule Q5.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::group::ClassicGroup;
use super::rows::{ClassicRow, PREFIX};
use crate::broker::event::Freshness;
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{ChangeIndex, SubscriptionId, TopicName};
use crate::tasks::groups::classic_protocol::{
    ClassicAction, ClassicError, ClassicJoin, ClassicReply, Committer, JoinKind, PROFILES_BYTES_MAX,
};
use crate::tasks::groups::conversion::ConvertedGroup;
use crate::tasks::groups::protocol::{GroupDescription, GroupReply};
use crate::tasks::runtime::{CallId, TaskContext};
use crate::time::Time;
use crate::zoo::is_planted;

/// The longest time that a join or sync is held. It is well below the limit of a forwarded call.
const HOLD: Duration = Duration::from_secs(3);
/// The maximum number of reserved member ids. A further one displaces the oldest.
const RESERVED_MAX: usize = 4_096;
/// The size of all groups' profiles from which no group grows beyond what its row holds.
const ALL_PROFILES_BYTES_MAX: usize = 64 << 20;
/// The interval at which a write that exceeded a limit is retried.
const WRITE_RETRY: Duration = Duration::from_millis(200);
/// The error while the table has no space for a group's row.
const TABLE_FULL: Refused = Refused::Overloaded("the group coordinator has too many members");

/// The groups that have had a Kafka member.
#[derive(Debug, Default)]
pub(in crate::tasks::groups) struct ClassicGroups {
    by_id: BTreeMap<SubscriptionId, Entry>,
    /// At most one timer per group. A heartbeat does not move it: it is set again when it fires.
    timers: BTreeSet<(Time, SubscriptionId)>,
    /// The reserved member ids, oldest first.
    reserved: VecDeque<ReservedId>,
}

#[derive(Debug)]
struct ReservedId {
    group: SubscriptionId,
    /// The group's creation index. A re-created group does not know the id.
    created: ChangeIndex,
    member: String,
    expires: Time,
}

#[derive(Debug, Default)]
struct Entry {
    group: ClassicGroup,
    /// The joins and syncs that wait for other members. The shard limits their number.
    held: Vec<WaitingCall>,
    timer: Option<Time>,
}

#[derive(Debug)]
struct WaitingCall {
    call: CallId,
    from: Committer,
    is_join: bool,
    until: Time,
}

impl ClassicGroups {
    /// Reads the groups from the table. They have no sessions until [`Self::start`].
    pub(in crate::tasks::groups) fn load(ctx: &TaskContext<'_>) -> Self {
        let rows = ctx.scan(&[PREFIX]).filter_map(|(key, value)| ClassicRow::decode(key, value));
        let entry = |row| Entry { group: ClassicGroup::new(row), ..Entry::default() };
        Self { by_id: rows.map(|(id, row)| (id, entry(row))).collect(), ..Self::default() }
    }

    /// The oldest version of the view that has all the groups.
    pub(in crate::tasks::groups) fn view_needed(&self) -> ChangeIndex {
        self.by_id.values().map(|entry| entry.group.row.created).max().unwrap_or_default()
    }

    /// Gives every member a fresh session, and schedules every group for a check.
    pub(in crate::tasks::groups) fn start(&mut self, now: Time) {
        for (id, entry) in &mut self.by_id {
            entry.group.start(now);
            entry.set_timer(id, Some(now), &mut self.timers);
        }
    }

    pub(in crate::tasks::groups) fn has_members(&self, id: &SubscriptionId) -> bool {
        self.by_id.get(id).is_some_and(|entry| !entry.group.row.members.is_empty())
    }

    /// Schedules the removal of those of the changed groups that were deleted or re-created.
    pub(in crate::tasks::groups) fn on_view(
        &mut self,
        changed: &BTreeSet<SubscriptionId>,
        view: &View,
    ) {
        for id in changed {
            if let Some(entry) = self.by_id.get_mut(id).filter(|entry| entry.is_stale(id, view)) {
                entry.set_timer(id, Some(Time(0)), &mut self.timers);
            }
        }
    }

    /// Removes a group if it was deleted or re-created.
    pub(in crate::tasks::groups) fn refresh(
        &mut self,
        id: &SubscriptionId,
        ctx: &mut TaskContext<'_>,
    ) {
        if self.by_id.get(id).is_some_and(|entry| entry.is_stale(id, ctx.view))
            && let Some(mut entry) = self.by_id.remove(id)
        {
            entry.set_timer(id, None, &mut self.timers);
            // A row that stays because the step is full is overwritten, or removed after a load.
            ctx.delete(&ClassicRow::key(id)).ok();
            for held in entry.held {
                reply(id, held.call, ClassicReply::Refused(ClassicError::UnknownMember), ctx);
            }
        }
    }

    /// Executes a request for a group that the view has, and answers the call now or later.
    pub(in crate::tasks::groups) fn on_call(
        &mut self,
        id: &SubscriptionId,
        created: ChangeIndex,
        call: CallId,
        action: ClassicAction,
        has_others: bool,
        ctx: &mut TaskContext<'_>,
    ) {
        if let Err(error) = self.check_capacity(id, &action, ctx) {
            return ctx.refuse(call, error);
        }
        let now = ctx.now.since_start;
        let changes_group =
            !matches!(action, ClassicAction::Heartbeat(_) | ClassicAction::Describe { .. });
        let mut absent = Entry::default();
        let entry = self.by_id.get_mut(id).unwrap_or(&mut absent);
        let result = match action {
            ClassicAction::Join(_) if has_others => Err(ClassicError::InconsistentProtocol),
            ClassicAction::Join(join) => self.join(id, created, call, *join, now).map(|()| None),
            ClassicAction::Sync(from, assignments) => {
                let result = entry.group.sync(&from, assignments, now);
                result.map(|()| entry.hold(call, from, false, now)).map(|()| None)
            }
            ClassicAction::Heartbeat(from) => {
                entry.group.heartbeat(&from, now).map(|()| Some(ClassicReply::Done))
            }
            ClassicAction::Leave(members) => {
                Ok(Some(ClassicReply::Left(entry.group.leave(&members, now))))
            }
            ClassicAction::Describe { with_members } => {
                Ok(Some(ClassicReply::Group(entry.group.describe(with_members))))
            }
        };
        if changes_group {
            self.settle(id, ctx);
        }
        match result.unwrap_or_else(|error| Some(ClassicReply::Refused(error))) {
            Some(_) if self.is_dirty(id) => ctx.refuse(call, TABLE_FULL),
            Some(answer) => reply(id, call, answer, ctx),
            None => {}
        }
    }

    /// Reserves the id of a join that asks for that, and marks a join with a reserved id as new.
    pub(in crate::tasks::groups) fn apply_reservation(
        &mut self,
        id: &SubscriptionId,
        created: ChangeIndex,
        join: &mut ClassicJoin,
        now: Time,
    ) -> Result<(), ClassicError> {
        while self.reserved.pop_front_if(|oldest| oldest.expires <= now).is_some() {}
        if join.kind == JoinKind::Reserve {
            if self.reserved.len() >= RESERVED_MAX {
                self.reserved.pop_front();
            }
            self.reserved.push_back(ReservedId {
                group: id.clone(),
                created,
                member: join.member.clone(),
                expires: now + join.profile.session_timeout,
            });
            return Err(ClassicError::MemberIdRequired);
        }
        let is_reservation = |reserved: &ReservedId| {
            reserved.group == *id
                && reserved.created == created
                && reserved.member == join.member
                && now < reserved.expires
        };
        if let Some(index) = self.reserved.iter().position(is_reservation) {
            self.reserved.remove(index);
            join.kind = JoinKind::New;
        }
        Ok(())
    }

    /// Returns the members of a group that can be upgraded.
    pub(in crate::tasks::groups) fn convert(&self, id: &SubscriptionId) -> Option<ConvertedGroup> {
        self.by_id.get(id)?.group.convert()
    }

    /// Removes a group whose members are now stored as those of a consumer group.
    pub(in crate::tasks::groups) fn remove_upgraded(
        &mut self,
        id: &SubscriptionId,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), Refused> {
        if !is_planted("upgrade-keeps-classic-row") {
            ctx.delete(&ClassicRow::key(id)).map_err(|_| TABLE_FULL)?;
        }
        if let Some(mut entry) = self.by_id.remove(id) {
            entry.set_timer(id, None, &mut self.timers);
            // The callers repeat these, and so reach the consumer group.
            for held in entry.held {
                reply(id, held.call, ClassicReply::Waiting, ctx);
            }
        }
        Ok(())
    }

    /// Stores a downgraded group. Returns whether it fits.
    pub(in crate::tasks::groups) fn adopt(
        &mut self,
        id: &SubscriptionId,
        converted: ConvertedGroup,
        ctx: &mut TaskContext<'_>,
    ) -> bool {
        let Some(group) = ClassicGroup::from_converted(converted, ctx.now.since_start) else {
            return false;
        };
        let is_stored = is_planted("downgrade-not-stored")
            || ctx.put(&ClassicRow::key(id), group.row.encode(ctx.view.level)).is_ok();
        if is_stored {
            self.by_id.entry(id.clone()).or_default().group = group;
            self.settle(id, ctx);
        }
        is_stored
    }

    /// Handles the timer of at most one group. Returns whether one was due.
    pub(in crate::tasks::groups) fn on_timer(&mut self, ctx: &mut TaskContext<'_>) -> bool {
        let now = ctx.now.since_start;
        let Some((_, id)) = self.timers.first().filter(|(at, _)| *at <= now).cloned() else {
            return false;
        };
        self.refresh(&id, ctx);
        if let Some(entry) = self.by_id.get_mut(&id) {
            // A heartbeat or a commit since the last timer may have shortened these sessions.
            for held in &entry.held {
                entry.group.keep_until(&held.from.member, held.until);
            }
            entry.group.on_timer(now);
        }
        self.settle(&id, ctx);
        true
    }

    /// Checks that a client that claims to be a member may commit offsets (rule Q5).
    pub(in crate::tasks::groups) fn check_commit(
        &mut self,
        id: &SubscriptionId,
        view: &View,
        from: &Committer,
        is_transactional: bool,
        now: Time,
    ) -> Result<(), ClassicError> {
        let entry = self.by_id.get_mut(id).filter(|entry| !entry.is_stale(id, view));
        entry.ok_or(ClassicError::UnknownMember)?.group.check_commit(from, is_transactional, now)
    }

    pub(in crate::tasks::groups) fn is_consuming(
        &self,
        id: &SubscriptionId,
        topic: &TopicName,
    ) -> bool {
        self.by_id.get(id).is_some_and(|entry| entry.group.is_consuming(topic))
    }

    /// Describes a group in the form of the HTTP API.
    pub(in crate::tasks::groups) fn membership(
        &self,
        id: &SubscriptionId,
        now: Time,
    ) -> Option<GroupDescription> {
        self.by_id.get(id).map(|entry| entry.group.membership(now))
    }

    /// Returns the key of the row that [`Self::membership`] reports.
    pub(in crate::tasks::groups) fn key(id: &SubscriptionId) -> Vec<u8> {
        ClassicRow::key(id)
    }

    /// Reverses [`Self::key`].
    pub(in crate::tasks::groups) fn group_of(key: &[u8]) -> Option<&[u8]> {
        key.strip_prefix(&[PREFIX])
    }

    pub(in crate::tasks::groups) fn wakeup(&self) -> Option<Time> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub(in crate::tasks::groups) fn check(&self) -> Result<(), String> {
        let groups = self.by_id.len();
        let timers = self.timers.len();
        let reserved = self.reserved.len();
        if timers > groups || reserved > RESERVED_MAX {
            return Err(format!(
                "{groups} groups have {timers} timers and {reserved} reserved ids"
            ));
        }
        self.by_id.values().try_for_each(|entry| entry.group.check())
    }

    fn is_dirty(&self, id: &SubscriptionId) -> bool {
        self.by_id.get(id).is_some_and(|entry| entry.group.is_dirty)
    }

    /// Checks that the write that a request may cause fits, and would commit soon.
    fn check_capacity(
        &self,
        id: &SubscriptionId,
        action: &ClassicAction,
        ctx: &TaskContext<'_>,
    ) -> Result<(), Refused> {
        let stored = |member: &str| self.by_id.get(id)?.group.row.members.get(member);
        // Members grow a row too, with a larger profile or assignment.
        let (old, new) = match action {
            ClassicAction::Join(join) => (
                stored(&join.member).map_or(0, |one| one.profile.bytes(&join.member)),
                join.profile.bytes(&join.member),
            ),
            ClassicAction::Sync(_, assignments) => {
                let members = self.by_id.get(id).into_iter().flat_map(|it| &it.group.row.members);
                let old = members.map(|(_, one)| one.assignment.bytes()).sum();
                (old, assignments.iter().map(|(_, one)| one.bytes()).sum())
            }
            ClassicAction::Leave(_) => (0, 0),
            ClassicAction::Heartbeat(_) | ClassicAction::Describe { .. } => return Ok(()),
        };
        let added = new.saturating_sub(old);
        let grows_profiles = added > 0 && matches!(action, ClassicAction::Join(_));
        if !ctx.has_room_for(id.as_str(), added)
            || grows_profiles && !self.has_memory_for(id, added)
        {
            return Err(TABLE_FULL);
        }
        ctx.check_writable()
    }

    /// Whether a group's profiles may grow. The table's limit misses those that are not stored.
    fn has_memory_for(&self, id: &SubscriptionId, added: usize) -> bool {
        let bytes = |entry: &Entry| entry.group.row.profile_bytes();
        self.by_id.get(id).map_or(0, bytes) + added <= PROFILES_BYTES_MAX
            || self.by_id.values().map(bytes).sum::<usize>() + added <= ALL_PROFILES_BYTES_MAX
    }

    fn join(
        &mut self,
        id: &SubscriptionId,
        created: ChangeIndex,
        call: CallId,
        mut join: ClassicJoin,
        now: Time,
    ) -> Result<(), ClassicError> {
        let group = ClassicGroup::new(ClassicRow { created, ..ClassicRow::default() });
        let entry = self.by_id.entry(id.clone()).or_insert(Entry { group, ..Entry::default() });
        entry.group.check_join(&join)?;
        self.apply_reservation(id, created, &mut join, now)?;
        let entry = self.by_id.get_mut(id).expect("the group was inserted above");
        let member = join.member.clone();
        let instance = join.profile.instance.clone();
        entry.group.join(join, now)?;
        entry.hold(call, Committer { generation: -1, member, instance }, true, now);
        Ok(())
    }

    /// Writes a group's row if it has changed, answers the calls that need wait no longer, and sets
    /// the group's timer.
    fn settle(&mut self, id: &SubscriptionId, ctx: &mut TaskContext<'_>) {
        let Some(entry) = self.by_id.get_mut(id) else { return };
        let group = &mut entry.group;
        let now = ctx.now.since_start;
        if group.is_dirty {
            group.is_dirty =
                ctx.put(&ClassicRow::key(id), group.row.encode(ctx.view.level)).is_err();
        }
        entry.held.retain(|held| {
            let answer = match (group.is_dirty, held.is_join) {
                (true, _) => ClassicReply::Waiting,
                (false, true) => group.joined(&held.from.member, held.from.instance.as_deref()),
                (false, false) => group.synced(&held.from),
            };
            let is_missed = !held.is_join && is_planted("sync-held-to-the-end");
            if (answer == ClassicReply::Waiting || is_missed) && now < held.until {
                group.keep_until(&held.from.member, held.until);
                return true;
            }
            group.renew(&held.from.member, now);
            reply(id, held.call, answer, ctx);
            false
        });
        let retry = group.is_dirty.then(|| now + WRITE_RETRY);
        let next =
            entry.held.iter().map(|held| held.until).chain(group.wakeup()).chain(retry).min();
        entry.set_timer(id, next, &mut self.timers);
    }
}

impl Entry {
    fn is_stale(&self, id: &SubscriptionId, view: &View) -> bool {
        view.subscriptions.get(id).is_none_or(|found| found.created != self.group.row.created)
    }

    fn hold(&mut self, call: CallId, from: Committer, is_join: bool, now: Time) {
        self.held.push(WaitingCall { call, from, is_join, until: now + HOLD });
    }

    fn set_timer(
        &mut self,
        id: &SubscriptionId,
        at: Option<Time>,
        timers: &mut BTreeSet<(Time, SubscriptionId)>,
    ) {
        if let Some(old) = std::mem::replace(&mut self.timer, at) {
            timers.remove(&(old, id.clone()));
        }
        timers.extend(at.map(|at| (at, id.clone())));
    }
}

/// Replies once the group's row is committed (rule Q2).
pub(in crate::tasks::groups) fn reply(
    id: &SubscriptionId,
    call: CallId,
    reply: ClassicReply,
    ctx: &mut TaskContext<'_>,
) {
    // A replaced coordinator must not hand out a generation or declare a member gone.
    let is_report = matches!(
        reply,
        ClassicReply::Done
            | ClassicReply::Waiting
            | ClassicReply::Group(_)
            | ClassicReply::Refused(ClassicError::RebalanceInProgress)
    );
    let freshness = if is_report { Freshness::Recent } else { Freshness::Current };
    ctx.reply_from(&ClassicRow::key(id), call, &GroupReply::Classic(reply), freshness);
}
