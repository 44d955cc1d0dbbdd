//! The owners and the state of dead-letter targets that clients have chosen (rule Z10).

use sprawl_core::cluster::dead_letter_route::DeadLetterRoute;
use sprawl_core::cluster::metadata::{SettingUpdate, View};
use sprawl_core::cluster::topic::dead_letters;
use sprawl_core::ids::TopicName;

use super::{ConfigureMode, Topics};
use crate::authorization::{HIDDEN_NAME, Visibility};
use crate::owners::ActorStatus;
use crate::{Caller, ServiceError};

impl Topics<'_> {
    /// Describes all routes, for [`Actors::register`].
    pub fn dead_letter_actors(self, view: &View) -> Vec<ActorStatus> {
        DeadLetterRoute::all(view).map(|route| self.route_status(view, &route)).collect()
    }

    /// Returns the reason why dead letters cannot take a route, as far as the caller may see it.
    pub fn dead_letter_pause(self, caller: &Caller, route: &DeadLetterRoute) -> Option<String> {
        let reason = self.route_status(&self.service.view(), route).suspension?;
        let visible = self.service.access().visibility(caller).ok()?;
        let is_open =
            visible.is_complete() || self.service.actors().is_owner(caller, route.owner.as_ref());
        let shown = if is_open { reason } else { reason.redact(|name| visible.has_topic(name)) };
        Some(shown.to_string())
    }

    /// Returns whether a topic has a custom dead-letter target that the caller neither may see nor
    /// has set itself.
    pub fn hides_dead_letter_target(
        self,
        caller: &Caller,
        visible: &Visibility,
        view: &View,
        topic: &TopicName,
    ) -> bool {
        DeadLetterRoute::of(view, topic).is_some_and(|route| {
            !visible.has_topic(&route.target)
                && !self.service.actors().is_owner(caller, route.owner.as_ref())
        })
    }

    /// Returns the setting `dead_letter_topic` as the caller may see it.
    pub(super) fn shown_dead_letter_target(
        self,
        caller: &Caller,
        visible: &Visibility,
        view: &View,
        topic: &TopicName,
    ) -> Option<String> {
        if self.hides_dead_letter_target(caller, visible, view, topic) {
            return Some(HIDDEN_NAME.to_owned());
        }
        view.topics.get(topic)?.config.dead_letter_topic.as_ref().map(ToString::to_string)
    }

    /// Checks that the caller may name a dead-letter target. Returns the write that makes it the
    /// owner, unless the owner stays.
    pub(super) async fn claim_dead_letter_route(
        self,
        caller: &Caller,
        topic: &TopicName,
        target: &TopicName,
        mode: ConfigureMode,
    ) -> Result<Option<SettingUpdate>, ServiceError> {
        if dead_letters(topic).as_ref() == Some(target) {
            return Ok(None);
        }
        if self.service.access().checks_permissions() {
            // A target that only a stale view still has must not pass as unchanged.
            self.service.await_first_level().await;
            self.service.catch_up_view().await;
        }
        let view = self.service.view();
        let is_unchanged = DeadLetterRoute::of(&view, topic).is_some_and(|it| it.target == *target);
        // A PUT may repeat every setting. It must not lend its grants to a paused route.
        let keeps_owner = mode == ConfigureMode::CreateOrUpdate
            || !self.service.access().may_copy_dead_letters(caller, topic, target);
        if is_unchanged && keeps_owner {
            return Ok(None);
        }
        self.service.access().authorize_dead_letter_target(caller, topic, target)?;
        let owner = self.service.actors().owner_for(caller)?;
        let update = DeadLetterRoute::ownership(topic, target, owner.as_ref(), view.level);
        Ok(Some(update).filter(|(key, owner)| owner.is_some() || view.settings.contains_key(key)))
    }

    fn route_status(self, view: &View, route: &DeadLetterRoute) -> ActorStatus {
        let actor = route.actor();
        let denial = route.check(view, self.service.now()).err();
        if route.owner.is_none() {
            let rate_quotas = Vec::new();
            return ActorStatus { actor, suspension: denial, rate_quotas, is_paused: false };
        }
        let no_room = self.service.quotas().topics_over_quota(&actor, actor.writes.iter()).pop();
        let status = self.service.actors().status(actor, false);
        let suspension = denial.or(status.suspension).or(no_room.map(|(_, reason)| reason));
        ActorStatus { suspension, ..status }
    }
}
