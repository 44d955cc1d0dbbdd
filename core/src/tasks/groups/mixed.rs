//! Passes the requests of Kafka members to the classic or the consumer form of their group, and
//! converts the group between the two (rules Q14 to Q16).
//!
//! A conversion writes the new form and deletes the old one in one step. If that fails halfway, the
//! classic row decides: [`Groups::refresh`] drops the other form while that row has members.

use super::classic::reply;
use super::classic_protocol::{ClassicAction, ClassicReply};
use super::consumer_protocol::{ConsumerAction, ConsumerHeartbeat, ConsumerReply};
use super::conversion::ConvertedGroup;
use super::protocol::GroupReply;
use super::state::Groups;
use crate::error::Refused;
use crate::ids::{ChangeIndex, SubscriptionId};
use crate::tasks::runtime::{CallId, TaskContext};

impl Groups {
    /// Executes a request of the classic protocol, and answers the call now or later.
    pub(super) fn on_classic(
        &mut self,
        id: &SubscriptionId,
        created: ChangeIndex,
        call: CallId,
        mut action: ClassicAction,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), Refused> {
        if !self.consumer.serves_classic(id, &action) {
            let has_others = self.has_http_members(id) || self.consumer.has_members(id);
            self.classic.on_call(id, created, call, action, has_others, ctx);
            return Ok(());
        }
        if let ClassicAction::Join(join) = &mut action {
            let checked = self.consumer.check_classic_join(id, join);
            let now = ctx.now.since_start;
            if let Err(error) =
                checked.and_then(|()| self.classic.apply_reservation(id, created, join, now))
            {
                reply(id, call, ClassicReply::Refused(error), ctx);
                return Ok(());
            }
        }
        let changes_members = matches!(action, ClassicAction::Join(_) | ClassicAction::Leave(_));
        self.consumer.on_classic_call(id, call, action, ctx)?;
        if changes_members {
            self.try_downgrade(id, ctx);
        }
        Ok(())
    }

    /// Executes a request of the consumer protocol, and replies once its rows are committed.
    pub(super) fn on_consumer(
        &mut self,
        id: &SubscriptionId,
        created: ChangeIndex,
        call: CallId,
        action: &ConsumerAction,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), Refused> {
        if let ConsumerAction::Heartbeat(beat) = action
            && beat.epoch == ConsumerHeartbeat::JOIN
            && !beat.is_shared
            && let Some(group) = self.classic.convert(id)
        {
            let answer = GroupReply::Consumer(self.upgrade(id, group, beat, ctx)?);
            ctx.reply(call, &answer);
            return Ok(());
        }
        let has_others = self.has_classic_or_http_members(id);
        self.consumer.on_call(id, created, call, action.clone(), has_others, ctx)?;
        if matches!(action, ConsumerAction::Heartbeat(_)) {
            self.try_downgrade(id, ctx);
        }
        Ok(())
    }

    /// Makes a consumer group a classic one, if it is ready for that. One that does not fit a
    /// classic row stays as it is, and goes on serving its members.
    pub(super) fn try_downgrade(&mut self, id: &SubscriptionId, ctx: &mut TaskContext<'_>) {
        if !self.classic.has_members(id)
            && let Some(group) = self.consumer.convert(id, ctx.view)
            && self.classic.adopt(id, group, ctx)
        {
            self.consumer.refresh(id, true, ctx);
        }
    }

    /// Makes a classic group a consumer group, unless that would refuse the join.
    fn upgrade(
        &mut self,
        id: &SubscriptionId,
        group: ConvertedGroup,
        join: &ConsumerHeartbeat,
        ctx: &mut TaskContext<'_>,
    ) -> Result<ConsumerReply, Refused> {
        ctx.check_writable()?;
        let mut result = self.consumer.adopt(id, group, join.clone(), ctx);
        if matches!(result, Ok(ConsumerReply::Member(..))) {
            result = self.classic.remove_upgraded(id, ctx).and(result);
        }
        if result.is_err() {
            self.consumer.refresh(id, true, ctx);
        }
        result
    }
}
