//! Client requests that change the metadata. Each is either rejected, or proposed and completed
//! when the change commits.

use std::time::Duration;

use super::Control;
use super::subscribe::PendingSubscribe;
use crate::cluster::event::{
    ControlEffect, ControlRequest, ControlResponse, ControlStatus, Report,
};
use crate::cluster::metadata::{
    CatalogChange, Change, ClusterDefaults, Requester, RestoredTopic, SettingKey, SettingValue,
};
use crate::cluster::topic::{ConfigPatch, KeyRange};
use crate::error::Refused;
use crate::ids::{ChangeIndex, RequestId, SubscriptionId, TopicName};
use crate::level::{SAFE_DEFAULTS_LEVEL, Versioned as _};
use crate::small_limits::Limit;
use crate::state_machine::DiskSpace;
use crate::time::{Now, Time};
use crate::zoo::is_planted;

/// How long a subscribe request waits for its start offsets to commit before its outcome is
/// reported as unknown.
pub const SUBSCRIBE_WAIT: Duration = Duration::from_secs(10);
/// The maximum number of pending subscribe requests.
pub const SUBSCRIBES_MAX: Limit<usize> = Limit::new(4_096, "pending-subscribes", &[2, 4]);
/// The maximum number of pending automatic topic creations.
pub const CREATIONS_MAX: Limit<usize> = Limit::new(16_384, "topic-creations", &[4, 8]);
/// The time for which a request waits for its change to commit before its outcome is reported as
/// unknown.
pub const CHANGE_WAIT: Duration = Duration::from_secs(10);
/// The maximum number of requests that wait for a change to commit.
pub const CHANGES_MAX: Limit<usize> = Limit::new(4_096, "pending-changes", &[2, 4]);
/// The maximum number of requests that wait for this boot's registration.
pub const DEFERRED_REQUESTS_MAX: Limit<usize> = Limit::new(4_096, "deferred-requests", &[1, 2]);

/// A request that waits for its change to commit.
#[derive(Debug)]
pub(super) struct PendingChange {
    pub(super) change: Change,
    /// The time at which the outcome is reported as unknown.
    pub(super) deadline: Time,
    /// The defaults from which the creation of a topic was planned.
    pub(super) defaults: Option<ClusterDefaults>,
}

/// A client request with its arrival time, queued if this boot is not registered yet.
#[derive(Debug)]
pub(super) struct ReceivedRequest {
    pub(super) id: RequestId,
    pub(super) request: ControlRequest,
    /// The arrival time.
    pub(super) received_at: Time,
    /// The token of the mirror that sent the request.
    mirror: Option<u64>,
}

impl ReceivedRequest {
    /// Returns the time at which the request is rejected if it is still queued.
    pub(super) fn deadline(&self) -> Time {
        self.received_at + CHANGE_WAIT
    }
}

impl Control {
    /// Handles a client's request. Most requests are queued until this node serves.
    pub(super) fn on_request(
        &mut self,
        id: RequestId,
        request: ControlRequest,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        let since = now.since_start;
        let received = ReceivedRequest { id, request, received_at: since, mirror: None };
        if self.may_serve(&received.request) {
            self.serve(received, now, effects);
        } else if !DEFERRED_REQUESTS_MAX.is_reached(self.deferred.len()) {
            self.deferred.push_back(received);
        } else {
            reject(
                id,
                Refused::Overloaded("too many requests are waiting for the node to start"),
                effects,
            );
        }
    }

    /// Serves the queued requests that no longer have to wait.
    pub(super) fn serve_deferred(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        for early in std::mem::take(&mut self.deferred) {
            if self.may_serve(&early.request) {
                self.serve(early, now, effects);
            } else {
                self.deferred.push_back(early);
            }
        }
    }

    /// A decommission does not wait for the feature level, because it removes the node that holds
    /// the level back (rule U3).
    fn may_serve(&self, request: &ControlRequest) -> bool {
        self.is_serving()
            || matches!(request, ControlRequest::Status | ControlRequest::Shutdown)
            || self.registered() && matches!(request, ControlRequest::Decommission { .. })
    }

    fn serve(&mut self, received: ReceivedRequest, now: Now, effects: &mut Vec<ControlEffect>) {
        let ReceivedRequest { id, request, received_at: since, mirror } = received;
        if let Some(refused) = mirror.and_then(|token| self.view.settings.mirror_error(token)) {
            return reject(id, refused, effects);
        }
        let level = self.view.level;
        let fence = |change: Change| change.fenced_by(mirror, level);
        let mut defaults = None;
        let change = match request {
            ControlRequest::Mirrored(token, request) => {
                let mirror = Some(token);
                let inner = ReceivedRequest { id, request: *request, received_at: since, mirror };
                return self.serve(inner, now, effects);
            }
            ControlRequest::Subscribe { .. }
            | ControlRequest::CreateGroup { .. }
            | ControlRequest::ConfigureGroup { .. } => {
                let received = ReceivedRequest { id, request, received_at: since, mirror };
                let refused = self.define_subscription(received, None, now, effects);
                return reject_if(id, refused, effects);
            }
            ControlRequest::CreatingOnly(topics, request) => {
                let inner = ReceivedRequest { id, request: *request, received_at: since, mirror };
                let refused = self.define_subscription(inner, Some(topics), now, effects);
                return reject_if(id, refused, effects);
            }
            ControlRequest::ExtendGroup { id: group, topics } => {
                self.group_extension(group, topics, now).map(fence)
            }
            ControlRequest::Unsubscribe { id: name } => self.unsubscription(name, id),
            ControlRequest::ConfigureTopic { name, patch, reset } => {
                self.topic_change(name, patch, reset)
            }
            ControlRequest::RestoreTopic(topic, settings) => self.restoration(topic, settings, now),
            ControlRequest::CreateTopic { name, config, routing, basis } => {
                let change = self.topic_creation(name, config, routing, basis.as_ref());
                defaults = basis.map(|basis| basis.defaults);
                change
            }
            ControlRequest::Resize { topic, resize } => {
                self.view.resizing(&topic, resize, self.requester(id))
            }
            ControlRequest::UpdateSubscription { id: name, patch } => {
                let change = self.view.subscriptions.update_of(&name, patch, self.clock.at(now));
                change.map(fence).ok_or(Refused::NoSubscription(name))
            }
            ControlRequest::RestoreCluster(restore) => Ok(Change::RestoreCluster(restore)),
            ControlRequest::ReplaceLostPartitions { topic, partitions } => {
                Ok(Change::ReplaceLostPartitions { topic, partitions })
            }
            ControlRequest::SetObjectStore { store, instead_of } => {
                Ok(Change::SetObjectStore { store, instead_of })
            }
            ControlRequest::Set(updates) => {
                let valid = self.view.validate_settings(&updates).map_err(Refused::Settings);
                valid.map(|()| fence(Change::Set { updates }))
            }
            ControlRequest::Access(change) => {
                self.view.plan_access(&change).map(|_| Change::Access(change))
            }
            ControlRequest::EditCatalog { basis, change } => self.catalog_change(id, basis, change),
            ControlRequest::Rebalance => {
                let refused = self.rebalance(id, now, effects);
                return reject_if(id, refused, effects);
            }
            ControlRequest::ReportLoad(report) => {
                self.controller.on_load_report(&report, &self.view, now);
                return acknowledge(id, effects);
            }
            ControlRequest::ReportClients(report) => {
                self.controller.on_client_report(&report, &self.view, now);
                return acknowledge(id, effects);
            }
            ControlRequest::ReportSizes(report) => {
                self.controller.on_size_report(&report, &self.view, now);
                return acknowledge(id, effects);
            }
            ControlRequest::Shutdown => return self.start_shutdown(id, now, effects),
            ControlRequest::Status => return self.reply_with_status(id, now, effects),
            ControlRequest::Decommission { disk, how } => {
                let node = self.view.nodes.get(&disk).ok_or(Refused::NoNode(disk));
                node.map(|_| Change::Decommission { disk, mode: how })
            }
            ControlRequest::DeleteTopic { name } => {
                self.view.deletion(&name, self.requester(id)).ok_or(Refused::NoTopic(name))
            }
        };
        let refused = self.propose_valid(id, change, since, effects);
        if let Some(pending) = self.pending_changes.get_mut(&id) {
            pending.defaults = defaults;
        }
        reject_if(id, refused, effects);
    }

    /// Serves a request that gives a subscription or group its topics.
    fn define_subscription(
        &mut self,
        received: ReceivedRequest,
        creatable: Option<Vec<TopicName>>,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) -> Option<Refused> {
        let ReceivedRequest { id, request, received_at: since, mirror } = received;
        if let ControlRequest::Subscribe { id: subscription, topics, from, delivery } = request {
            let requested =
                PendingSubscribe::new(subscription, topics, delivery, None, mirror, since);
            self.subscribe(id, requested, from, creatable, now, effects)
        } else if let ControlRequest::CreateGroup { id: group, topics, from, delivery, config } =
            request
        {
            let requested =
                PendingSubscribe::new(group, topics, delivery, Some(config), mirror, since);
            self.subscribe(id, requested, from, creatable, now, effects)
        } else if let ControlRequest::ConfigureGroup { id: group, topics, delivery, config } =
            request
        {
            let change = self.group_change(group, topics, delivery, config, now);
            let change = change
                .map(|change| change.creating_only(creatable).fenced_by(mirror, self.view.level));
            self.propose_valid(id, change, since, effects)
        } else {
            self.serve(ReceivedRequest { id, request, received_at: since, mirror }, now, effects);
            None
        }
    }

    fn reply_with_status(&self, id: RequestId, now: Now, effects: &mut Vec<ControlEffect>) {
        let response = ControlResponse::Status(self.status(now));
        effects.push(ControlEffect::Reply { id, response });
    }

    /// Checks a change of the catalog against this node's view and limits.
    fn catalog_change(
        &self,
        id: RequestId,
        basis: ChangeIndex,
        change: CatalogChange,
    ) -> Result<Change, Refused> {
        self.check_topics(change.topics.iter().map(|(name, _)| name.clone()))?;
        change.applied_to(&self.view, basis)?;
        Ok(Change::Catalog { basis, change, requester: self.requester(id) })
    }

    /// Returns the change that creates or configures a topic.
    fn topic_change(
        &self,
        name: TopicName,
        patch: ConfigPatch,
        reset: bool,
    ) -> Result<Change, Refused> {
        self.config_error(&name, &patch, reset).map_or(Ok(()), Err)?;
        self.check_topics([name.clone()])?;
        Ok(Change::ConfigureTopic { name, patch, reset })
    }

    fn config_error(&self, name: &TopicName, patch: &ConfigPatch, reset: bool) -> Option<Refused> {
        if let Some((min_in_sync, replication)) = self.view.min_in_sync_conflict(name, patch, reset)
        {
            return Some(Refused::MinInSyncAboveReplication { min_in_sync, replication });
        }
        let existing = self.view.topics.get(name)?.config.partitions;
        let fixed = patch.partitions.is_some_and(|requested| requested != existing);
        fixed.then(|| Refused::PartitionsFixed(name.clone(), existing))
    }

    /// Returns an error if the name of the topic to restore is taken by a different topic. A topic
    /// restored from the same checkpoints counts as the same topic.
    fn restore_conflict(&self, topic: &RestoredTopic) -> Option<Refused> {
        let RestoredTopic { name, origins, .. } = topic;
        let existing = &self.view.topics.get(name)?.partitions;
        let origin = |range: &KeyRange| self.view.partitions.get(&range.partition)?.origin;
        let differs = !existing.iter().map(origin).eq(origins.iter().copied());
        let is_new = origins.iter().all(Option::is_none);
        (differs || is_new).then(|| Refused::TopicExists(name.clone()))
    }

    /// Whether a topic without checkpoints already exists as its restore would create it. Such a
    /// topic has no origin by which to recognize a repeated restore.
    fn is_restored_empty(
        &self,
        topic: &RestoredTopic,
        settings: &[(SettingKey, SettingValue)],
    ) -> bool {
        let Some(existing) = self.view.topics.get(&topic.name) else { return false };
        let started_empty = existing.partitions.iter().all(|range| {
            let partition = self.view.partitions.get(&range.partition);
            range.partition > topic.beyond && partition.is_some_and(|it| it.origin.is_none())
        });
        let has_subscribers =
            topic.subscribers.iter().all(|one| self.view.subscriptions.contains_key(&one.id));
        let has_settings = settings
            .iter()
            .all(|(key, value)| self.view.settings.get(key).is_some_and(|it| **it == *value));
        topic.origins.iter().all(Option::is_none)
            && existing.config == self.view.with_system_replication(&topic.name, &topic.config)
            && started_empty
            && has_subscribers
            && has_settings
    }

    /// Checks a request to restore a topic, and returns its change.
    fn restoration(
        &self,
        topic: RestoredTopic,
        mut settings: Vec<(SettingKey, SettingValue)>,
        now: Now,
    ) -> Result<Change, Refused> {
        if self.view.level < SAFE_DEFAULTS_LEVEL {
            for (key, value) in &mut settings {
                if let Some(positional) = value.to_positional(&key.name) {
                    *value = positional;
                }
            }
        }
        if let Some(refused) = self.restore_conflict(&topic)
            && !self.is_restored_empty(&topic, &settings)
        {
            return Err(refused);
        }
        self.check_restore(&topic)?;
        let at = self.clock.at(now);
        Ok(Change::RestoreTopic { topic, settings, at })
    }

    /// Proposes the change of a valid request, or returns the reason why the request is invalid.
    fn propose_valid(
        &mut self,
        id: RequestId,
        change: Result<Change, Refused>,
        since: Time,
        effects: &mut Vec<ControlEffect>,
    ) -> Option<Refused> {
        change.map_or_else(Some, |change| self.propose_change(id, change, since, effects))
    }

    /// Sets whether a full disk still has room for the changes that consumers need.
    pub fn set_reserve(&mut self, has_reserve: bool) {
        self.has_reserve = has_reserve;
    }

    /// Whether the records of a new consumer can be stored. Metadata bypasses the writes that wait
    /// on a full disk, and partitions are then led by the nodes that have space.
    pub(super) fn has_room_for_consumers(&self) -> bool {
        let mut others =
            self.view.nodes.iter().filter(|(disk, _)| **disk != self.registration.disk);
        self.space == DiskSpace::Free
            || self.has_reserve
            || others.any(|(disk, node)| !node.is_full && self.view.nodes.is_up(*disk))
    }

    /// Proposes a change. The client gets its response when the change commits.
    fn propose_change(
        &mut self,
        id: RequestId,
        change: Change,
        since: Time,
        effects: &mut Vec<ControlEffect>,
    ) -> Option<Refused> {
        let needed = change.level();
        let current = self.view.level;
        if needed > current {
            return Some(Refused::FeatureLevel { needed, current });
        }
        // Changes that free disk space, or that may revoke access, are allowed on a full disk.
        let is_urgent = matches!(
            change,
            Change::DeleteTopic { .. }
                | Change::Unsubscribe { .. }
                | Change::Decommission { .. }
                | Change::SetObjectStore { .. }
                | Change::Access(_)
        ) || matches!(&change, Change::Catalog { change, .. } if change.is_empty())
            || matches!(&change,
                Change::ConfigureTopic { name, .. } if self.view.topics.contains_key(name));
        // The reserve takes everything else, except topics that could accept no message.
        let adds_topic = matches!(&change,
            Change::CreateTopic { name, .. } | Change::ConfigureTopic { name, .. }
                if !name.is_of_coordinator());
        if self.space == DiskSpace::Full
            && !is_urgent
            && (adds_topic || !self.has_room_for_consumers())
        {
            return Some(Refused::DiskFull);
        }
        if CHANGES_MAX.is_reached(self.pending_changes.len()) {
            return Some(Refused::Overloaded("too many metadata changes are waiting to commit"));
        }
        effects.push(ControlEffect::Propose(change.clone()));
        if is_planted("change-answered-early") {
            effects.push(ControlEffect::Reply { id, response: ControlResponse::Done });
            return None;
        }
        let deadline = since + CHANGE_WAIT;
        self.pending_changes.insert(id, PendingChange { change, deadline, defaults: None });
        self.deadlines.insert((deadline, id));
        None
    }

    fn unsubscription(&self, name: SubscriptionId, id: RequestId) -> Result<Change, Refused> {
        let change = self.view.subscriptions.unsubscription(&name, None, self.requester(id));
        change.ok_or(Refused::NoSubscription(name))
    }

    /// Returns the identity that tags a proposed deletion as this request's. Without the tag,
    /// another client's earlier, identical deletion, followed by a re-creation, would be mistaken
    /// for this request's outcome.
    fn requester(&self, id: RequestId) -> Option<Requester> {
        Some((self.registration.disk, self.registration.boot, id))
    }

    /// Returns the client's response for a committed change. The change may have had no effect,
    /// because a conflicting one committed first.
    pub(super) fn outcome(&self, change: &Change) -> ControlResponse {
        if let Change::Mirrored(mirrored) = change {
            if let Some(refused) = self.view.settings.mirror_error(mirrored.token) {
                return ControlResponse::Refused(refused);
            }
            return mirrored.open().map_or(ControlResponse::Unknown, |it| self.outcome(&it));
        }
        if let Change::DeleteTopic { name, .. } = change
            && self.view.topics.contains_key(name)
        {
            return ControlResponse::Refused(Refused::Changed(name.to_string()));
        }
        if let Change::Unsubscribe { id, .. } = change
            && self.view.subscriptions.contains_key(id)
        {
            return ControlResponse::Refused(Refused::Changed(id.to_string()));
        }
        if let Change::ReplaceLostPartitions { topic, partitions } = change
            && partitions.iter().any(|(id, _)| self.view.partitions.heir(*id).is_none())
        {
            return ControlResponse::Refused(Refused::Changed(topic.to_string()));
        }
        if let Change::ConfigureTopic { name, patch, reset } = change
            && let Some(refused) = self.config_error(name, patch, *reset)
        {
            return ControlResponse::Refused(refused);
        }
        if let Change::ConfigureGroup { id, config, .. } = change
            && self.view.settings.group(id).is_some_and(|stored| stored != *config)
            && let Err(error) = self.view.validate_group(config)
        {
            return ControlResponse::Refused(Refused::Settings(error));
        }
        if let Change::UpdateSubscription { id, created, .. }
        | Change::ConfigureGroup { id, created, .. } = change
        {
            return match self.view.subscriptions.get(id) {
                Some(existing) if existing.created == *created => ControlResponse::Done,
                Some(_) => ControlResponse::Refused(Refused::Changed(id.to_string())),
                None => ControlResponse::Refused(Refused::NoSubscription(id.clone())),
            };
        }
        if let Change::RestoreTopic { topic, .. } = change
            && topic.origins.iter().any(Option::is_some)
            && let Some(refused) = self.restore_conflict(topic)
        {
            return ControlResponse::Refused(refused);
        }
        if let Change::Decommission { disk, .. } = change
            && self.view.nodes.get(disk).is_some_and(|node| node.leaving.is_none())
        {
            return ControlResponse::Refused(Refused::LastNode);
        }
        if let Change::Set { updates } = change
            && let Err(error) = self.view.validate_settings(updates)
        {
            return ControlResponse::Refused(Refused::Settings(error));
        }
        if let Change::Access(change) = change
            && self.view.settings.access().revision != self.view.version
            && let Err(refused) = self.view.plan_access(change)
        {
            return ControlResponse::Refused(refused);
        }
        if let Change::Catalog { basis, change, .. } = change
            && self.view.settings.catalog_revision() != self.view.version
            && let Err(refused) = change.applied_to(&self.view, *basis)
        {
            return ControlResponse::Refused(refused);
        }
        if matches!(change, Change::RestoreCluster(it) if !it.is_applied_in(&self.view)) {
            return ControlResponse::Refused(Refused::Changed("the cluster".to_owned()));
        }
        self.routing_outcome(change).unwrap_or(ControlResponse::Done)
    }

    pub(super) fn on_shard_report(
        &mut self,
        report: Report,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        match report {
            Report::TopicWanted(name) => self.on_topic_wanted(name, effects),
            Report::InternalTopicWanted(name) => self.create_default_topic(name, effects),
            Report::CursorFixed { subscription, created, partition } => {
                self.committed_starts.record(&subscription, created, partition);
                self.notify_remote_waiters(&subscription, effects);
                self.complete_subscribes(effects);
            }
            Report::RangeAcquired(transfer) => self.on_range_acquired(transfer, effects),
            Report::OffsetsWanted { partition, epoch, until } => {
                let change = Change::ReserveOffsets { partition, epoch, until };
                effects.push(ControlEffect::Propose(change));
            }
            Report::Used(subscription) => self.record_use(subscription, now),
            Report::ChangeIsr(isr_change) => self.queue_isr_change(isr_change),
            Report::Replica(complaint) => self.forward_report(complaint, effects),
            Report::LogEnds { asker, ends } => self.on_shard_log_ends(asker, ends, now, effects),
            Report::Drained(partitions) => self.on_drained(&partitions, now, effects),
        }
    }

    fn status(&self, now: Now) -> ControlStatus {
        let mut raft = self.controller.status().clone();
        if !self.has_controller(now) {
            raft.leader = None;
        }
        ControlStatus {
            is_registered: self.registered(),
            acts: self.controller.is_active(&self.view, now),
            raft,
            time: self.clock.at(now),
            clock_off: self.clock.off(now),
            sessions: self.controller.session_statuses(&self.view, now),
            ignored: self.ignored,
            load_moves: self.controller.load_moves(),
        }
    }
}

fn acknowledge(id: RequestId, effects: &mut Vec<ControlEffect>) {
    effects.push(ControlEffect::Reply { id, response: ControlResponse::Done });
}

pub(super) fn reject(id: RequestId, error: Refused, effects: &mut Vec<ControlEffect>) {
    effects.push(ControlEffect::Reply { id, response: ControlResponse::Refused(error) });
}

fn reject_if(id: RequestId, refused: Option<Refused>, effects: &mut Vec<ControlEffect>) {
    if let Some(refused) = refused {
        reject(id, refused, effects);
    }
}
