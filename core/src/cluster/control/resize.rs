//! Requests that set or change the routing of a topic, and the end of a key range move.

use super::Control;
use super::admin::PendingChange;
use crate::cluster::event::{ControlEffect, ControlResponse};
use crate::cluster::layout::{Layout, Transfer};
use crate::cluster::metadata::{Change, SettingValue, TopicBasis, View};
use crate::cluster::topic::{Resize, Routing, TopicConfig};
use crate::error::{Refused, ResizeError};
use crate::ids::TopicName;

impl Control {
    /// Checks a request to create a topic, and returns its change.
    pub(super) fn topic_creation(
        &self,
        name: TopicName,
        config: TopicConfig,
        routing: Routing,
        basis: Option<&TopicBasis>,
    ) -> Result<Change, Refused> {
        let replication = config.replication;
        if let Some(min_in_sync) = config.min_in_sync.filter(|count| *count > replication) {
            return Err(Refused::MinInSyncAboveReplication { min_in_sync, replication });
        }
        self.check_routing(&name, routing)?;
        self.check_topics([name.clone()])?;
        Ok(match basis.filter(|_| routing == Routing::Modulo) {
            Some(basis) => self.view.inheriting_creation(name, config, basis),
            None => View::creation(name, config, routing),
        })
    }

    /// Returns the change that completes a committed creation of feature level 10, if the defaults
    /// have changed since its plan.
    pub(super) fn creation_correction(&self, pending: &PendingChange) -> Option<Change> {
        let Change::CreateTopic { name, planned_from: None, .. } = &pending.change else {
            return None;
        };
        let patch = self.view.missed_defaults(name, pending.defaults.as_ref()?)?;
        Some(Change::ConfigureTopic { name: name.clone(), patch, reset: false })
    }

    /// Returns the response for a committed change that creates or resizes a topic; `None` for
    /// other changes.
    pub(super) fn routing_outcome(&self, change: &Change) -> Option<ControlResponse> {
        let done = |()| ControlResponse::Done;
        let outcome = if let Change::Resize { name, resize, .. } = change {
            self.resize_outcome(name, *resize)
        } else if let Change::CreateTopic { name, settings, .. } = change
            && settings.is_empty()
        {
            self.check_routing(name, Routing::Range).map(done)
        } else if let Change::CreateTopic { name, settings, .. } = change
            && settings.iter().any(|(_, value)| *value == SettingValue::Layout(Layout::Modulo))
        {
            self.check_routing(name, Routing::Modulo).map(done)
        } else {
            return None;
        };
        Some(outcome.unwrap_or_else(ControlResponse::Refused))
    }

    /// Proposes the switch of a range that its receiver has acquired. The donor repeats its report
    /// until the view shows the switch, so a lost proposal needs no retry here.
    pub(super) fn on_range_acquired(&self, transfer: Transfer, effects: &mut Vec<ControlEffect>) {
        if self.view.is_transferring(&transfer) {
            effects.push(ControlEffect::Propose(Change::SwitchRange(transfer)));
        }
    }

    fn resize_outcome(&self, name: &TopicName, resize: Resize) -> Result<ControlResponse, Refused> {
        let pending = self.view.settings.pending_moves(name).iter();
        let recorded = pending.filter(|one| one.recorded == self.view.version);
        let moves: Vec<_> = recorded.map(|one| one.range).collect();
        if moves.is_empty() {
            // Unless the change only added partitions, a concurrent one came first.
            self.view.plan_resize(name, &resize)?;
            let partitions = self.view.topics.get(name).map_or(0, |topic| topic.config.partitions);
            if resize != (Resize::Grow { partitions }) {
                return Err(Refused::Changed(name.to_string()));
            }
        }
        Ok(ControlResponse::Resized(moves))
    }

    /// Checks that the topic, if it exists, has this routing.
    fn check_routing(&self, name: &TopicName, routing: Routing) -> Result<(), Refused> {
        let existing = self.view.settings.routing(name);
        if self.view.topics.contains_key(name) && existing != routing {
            return Err(Refused::Resize(ResizeError::RoutingFixed(name.clone(), existing.name())));
        }
        Ok(())
    }
}
