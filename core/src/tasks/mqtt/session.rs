//! One session: its row, its will and its timers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::index::{Feed, SubscriptionIndex};
use super::outbox;
use super::progress::Progress;
use super::queue::Queue;
use super::reply::{Connected, SessionError, SessionSummary};
use super::request::{Connect, ConnectionId, EXPIRY_NEVER, SessionEpoch, Will};
use super::rows::{self, Part, SessionId};
use super::subscription::MqttSubscription;
use crate::cluster::access::{Actor, Owner, Suspension};
use crate::ids::{Offset, PartitionId};
use crate::marks::rare_branch;
use crate::mqtt_topic::TopicFilter;
use crate::tasks::runtime::TaskContext;
use crate::time::{Time, WallTime};
use crate::wire;
use crate::zoo::is_planted;

/// The longest time for which a takeover waits for the old connection.
const TAKEOVER_WAIT: Duration = Duration::from_secs(1);
/// The time after that wait from which the client that asked is assumed to have given up.
const TAKEOVER_LAPSE: Duration = Duration::from_secs(5);

/// A session's row. This is a stored form.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct SessionRow {
    pub(super) id: SessionId,
    pub(super) owner: String,
    pub(super) is_persistent: bool,
    /// The epoch of the latest connection.
    pub(super) epoch: SessionEpoch,
    pub(super) connection: Option<ConnectionId>,
    /// The time at which the latest connection began or ended.
    since: WallTime,
    pub(super) expiry_secs: u32,
    /// The delay of the will, while there is one.
    will_delay_secs: Option<u32>,
    /// The connection's latest update, and the error if it was refused (rule H2).
    pub(super) last_update: (u64, Option<SessionError>),
    /// The queue position below which deliveries were given to any connection.
    sent_below: u64,
    /// The same for the connections before the latest one.
    pub(super) resend_below: u64,
}

/// A session in memory.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) client: String,
    pub(super) row: SessionRow,
    pub(super) subscriptions: BTreeMap<TopicFilter, Arc<MqttSubscription>>,
    /// The subscriptions that one of QoS 0 has replaced. Their marks count up to its start.
    pub(super) replaced: BTreeMap<TopicFilter, Arc<MqttSubscription>>,
    pub(super) queue: Queue,
    /// The stored cursors, sorted by partition, unless all messages go through the queue.
    pub(super) cursors: Option<Vec<(PartitionId, Offset)>>,
    /// The number of messages in the stored window.
    pub(super) in_window: u32,
    /// The number of messages behind the cursors when they were last counted.
    pub(super) counted_backlog: u32,
    /// The number of the client's packet ids that await PUBREL.
    pub(super) unreleased: u32,
    /// The client's messages that this leader has put in the outbox.
    pub(super) emitted: outbox::OutboxPositions,
    pub(super) will_at: Option<Time>,
    /// The grant for which a will that is due waits.
    pub(super) will_pause: Option<Box<Suspension>>,
    pub(super) expires_at: Option<Time>,
    /// The time from which another node may take the session over, once one has asked.
    pub(super) takeover_at: Option<Time>,
    /// The size at which the session counts in its owner's share.
    pub(super) counted_bytes: usize,
}

impl Session {
    /// Creates a session that has no connection yet.
    pub(super) fn create(connect: &Connect, id: SessionId, ctx: &TaskContext<'_>) -> Self {
        let owner = connect.owner.clone();
        let is_persistent = connect.expiry_secs > 0;
        let row = SessionRow { id, owner, is_persistent, ..SessionRow::default() };
        Self::load(connect.client.clone(), row, &mut SubscriptionIndex::default(), ctx)
    }

    /// Restores a session from its rows.
    pub(super) fn load(
        client: String,
        row: SessionRow,
        index: &mut SubscriptionIndex,
        ctx: &TaskContext<'_>,
    ) -> Self {
        let stored = Part::Subscription.key(row.id, &[]);
        let mut session = Self {
            client,
            subscriptions: BTreeMap::new(),
            queue: Queue::load(row.id, row.sent_below, ctx),
            replaced: BTreeMap::new(),
            cursors: None,
            in_window: 0,
            counted_backlog: 0,
            unreleased: ctx.scan_paged(&Part::Unreleased.key(row.id, &[]), &[]).count() as u32,
            emitted: outbox::OutboxPositions::default(),
            will_at: None,
            will_pause: None,
            expires_at: None,
            takeover_at: None,
            counted_bytes: 0,
            row,
        };
        session.progress(ctx).inspect(|progress| session.on_progress(progress));
        for subscription in ctx.scan_paged(&stored, &[]).flat_map(|(_, row)| wire::decode(&row)) {
            session.add_subscription(subscription, index);
        }
        let replaced = ctx.scan_paged(&Part::Replaced.key(session.row.id, &[]), &[]);
        replaced
            .flat_map(|(_, row)| wire::decode(&row))
            .for_each(|old| session.add_replaced(old, index));
        session.set_timers(ctx);
        session
    }

    /// Gives the session to a connection. A will that still waits for its delay is discarded.
    pub(super) fn attach(
        &mut self,
        connect: &Connect,
        owner: Option<&Owner>,
        epoch: SessionEpoch,
        ctx: &mut TaskContext<'_>,
    ) -> Connected {
        self.discard_will(ctx);
        self.takeover_at = None;
        if let Some(will) = &connect.will {
            rows::write(&self.will_key(), will, ctx);
            owner.iter().for_each(|owner| rows::write(&self.will_owner_key(), owner, ctx));
        }
        self.row = SessionRow {
            epoch,
            connection: Some(connect.connection),
            since: ctx.now.wall,
            expiry_secs: connect.expiry_secs,
            will_delay_secs: connect.will.as_ref().map(|will| will.delay_secs),
            last_update: (0, None),
            resend_below: self.queue.sent_below,
            ..self.row.clone()
        };
        self.set_timers(ctx);
        self.save(ctx);
        let prefix = Part::Unreleased.key(self.row.id, &[]);
        let ids = ctx.scan_paged(&prefix, &[]).filter_map(|(key, _)| key.last_chunk().copied());
        let mut unreleased: Vec<u16> = ids.map(u16::from_be_bytes).collect();
        if is_planted("mqtt-packet-id-forgotten") {
            unreleased.drain(..).for_each(|packet_id| self.release(packet_id, ctx));
        }
        Connected {
            epoch,
            session_present: self.row.id != epoch.0,
            is_persistent: self.row.is_persistent,
            subscriptions: self.subscription_list(),
            unreleased,
        }
    }

    /// Returns the connection for which a takeover has to wait. Its node may still hold the
    /// client's DISCONNECT, and its last messages on the topic of the will (rule H7).
    pub(super) fn await_predecessor(&mut self, new: &Connect, now: Time) -> Option<ConnectionId> {
        let old = self.row.connection.filter(|old| old.node != new.connection.node)?;
        if self.row.will_delay_secs.is_none() || self.row.owner != new.owner {
            return None;
        }
        self.takeover_at.take_if(|at| *at + TAKEOVER_LAPSE < now);
        (now < *self.takeover_at.get_or_insert(now + TAKEOVER_WAIT)).then_some(old)
    }

    /// Ends the connection, and starts the will's delay and the expiry interval.
    pub(super) fn detach(&mut self, ctx: &mut TaskContext<'_>) {
        self.row.connection = None;
        self.row.since = ctx.now.wall;
        if self.row.will_delay_secs == Some(0) {
            self.publish_will(ctx);
        }
        self.set_timers(ctx);
        self.save(ctx);
    }

    /// Moves the will, if there is one, to the outbox (rule H7). If its owner may not publish it,
    /// it stays in the session (rule Z11).
    pub(super) fn publish_will(&mut self, ctx: &mut TaskContext<'_>) {
        let Some(will) = rows::read::<Will>(&self.will_key(), ctx) else { return };
        let owner = rows::read(&self.will_owner_key(), ctx);
        let writes = vec![will.topic.clone()];
        let actor = Actor::new("will", &self.client, owner, Vec::new(), writes);
        let policy = ctx.view.settings.access();
        let now = ctx.now.wall;
        let has_mqtt_grant = || {
            let granted = actor.owner.as_ref().and_then(|it| it.permissions(policy, now).ok());
            let name = will.message.topic.as_str();
            granted.is_some_and(|it| it.allows_will(&will.topic, name, &self.client))
        };
        if let Err(reason) = actor.check_grants(policy, now)
            && !has_mqtt_grant()
        {
            self.will_pause = Some(Box::new(reason));
            return;
        }
        self.discard_will(ctx);
        if !ctx.is_table_full() && outbox::publish(&will.topic, &will.message, ctx).is_ok() {
            rare_branch("will-published", None);
            rows::count(|all| &mut all.wills, 1, ctx);
        } else {
            rows::count(|all| &mut all.abandoned, 1, ctx);
        }
    }

    pub(super) fn discard_will(&mut self, ctx: &mut TaskContext<'_>) {
        rows::delete(&self.will_key(), ctx);
        rows::delete(&self.will_owner_key(), ctx);
        self.row.will_delay_secs = None;
        self.will_at = None;
        self.will_pause = None;
    }

    /// Frees a packet id of the client.
    pub(super) fn release(&mut self, packet_id: u16, ctx: &mut TaskContext<'_>) {
        let key = self.unreleased_key(packet_id);
        if ctx.read(&key).is_some() && !is_planted("mqtt-release-keeps-row") {
            rows::delete(&key, ctx);
            self.unreleased -= 1;
        }
    }

    /// Adds a subscription in memory, in place of any with the same filter.
    pub(super) fn add_subscription(
        &mut self,
        new: MqttSubscription,
        index: &mut SubscriptionIndex,
    ) {
        let new = Arc::new(new.sorted());
        self.remove_subscription(&new.filter, index);
        index.insert(self.row.id, self.feed(), &new);
        self.subscriptions.insert(new.filter.clone(), new);
    }

    /// Removes a subscription from memory.
    pub(super) fn remove_subscription(
        &mut self,
        filter: &TopicFilter,
        index: &mut SubscriptionIndex,
    ) {
        self.subscriptions.remove(filter).inspect(|old| index.remove(self.row.id, old));
    }

    pub(super) fn add_replaced(&mut self, old: MqttSubscription, index: &mut SubscriptionIndex) {
        let old = Arc::new(old.sorted());
        index.insert(self.row.id, self.feed(), &old);
        self.replaced.insert(old.filter.clone(), old);
    }

    /// Whether the task keeps track of the messages for a subscription with this filter.
    pub(super) fn is_indexed(&self, filter: &TopicFilter) -> bool {
        self.row.is_persistent && filter.share_name().is_none()
    }

    pub(super) fn feed(&self) -> Feed {
        match self.cursors {
            Some(_) => Feed::Cursors,
            None if self.row.is_persistent => Feed::Queue,
            None => Feed::Node,
        }
    }

    pub(super) fn progress(&self, ctx: &TaskContext<'_>) -> Option<Progress> {
        rows::read(&Part::Progress.key(self.row.id, &[]), ctx)
    }

    pub(super) fn save_progress(&mut self, progress: &Progress, ctx: &mut TaskContext<'_>) {
        rows::write(&Part::Progress.key(self.row.id, &[]), progress, ctx);
        self.on_progress(progress);
    }

    pub(super) fn cursor(&self, id: PartitionId) -> Option<Offset> {
        let all = self.cursors.as_ref()?;
        all.binary_search_by_key(&id, |cursor| cursor.0).ok().map(|at| all[at].1)
    }

    fn on_progress(&mut self, progress: &Progress) {
        self.cursors = Some(progress.cursors.iter().map(|it| (it.partition, it.offset)).collect());
        self.cursors.iter_mut().for_each(|all| all.sort_unstable());
        self.in_window = progress.window.len() as u32;
    }

    /// Whether the connection with this epoch holds the session (rule H1).
    pub(super) fn is_held_by(&self, epoch: SessionEpoch) -> bool {
        self.row.epoch == epoch && self.row.connection.is_some()
    }

    pub(super) fn save(&mut self, ctx: &mut TaskContext<'_>) {
        self.row.sent_below = self.queue.sent_below;
        rows::write_tagged(&self.key(), &self.row, ctx);
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.will_at.into_iter().chain(self.expires_at).min()
    }

    pub(super) fn summary(&self) -> SessionSummary {
        SessionSummary {
            client: self.client.clone(),
            owner: self.row.owner.clone(),
            epoch: self.row.epoch,
            connection: self.row.connection,
            since: self.row.since,
            expiry_secs: self.row.expiry_secs,
            is_persistent: self.row.is_persistent,
            has_will: self.row.will_delay_secs.is_some(),
            subscriptions: self.subscriptions.len() as u32,
            queued: self.queue.len + self.in_window,
            unreleased: self.unreleased,
        }
    }

    pub(super) fn subscription_list(&self) -> Vec<MqttSubscription> {
        self.subscriptions.values().map(|one| MqttSubscription::clone(one)).collect()
    }

    pub(super) fn key(&self) -> Vec<u8> {
        [rows::SESSION, self.client.as_bytes()].concat()
    }

    pub(super) fn unreleased_key(&self, packet_id: u16) -> Vec<u8> {
        Part::Unreleased.key(self.row.id, &packet_id.to_be_bytes())
    }

    fn will_key(&self) -> Vec<u8> {
        Part::Will.key(self.row.id, &[])
    }

    fn will_owner_key(&self) -> Vec<u8> {
        Part::WillOwner.key(self.row.id, &[])
    }

    /// Derives the timers from the row. Only a new leader finds that wall-clock time has passed.
    fn set_timers(&mut self, ctx: &TaskContext<'_>) {
        let passed = Duration::from_millis(ctx.now.wall.0.saturating_sub(self.row.since.0));
        let after = |secs: u32| {
            let left = Duration::from_secs(secs.into()).saturating_sub(passed);
            self.row.connection.is_none().then(|| ctx.now.since_start + left)
        };
        let expiry = Some(self.row.expiry_secs).filter(|secs| *secs != EXPIRY_NEVER);
        self.will_at = self.row.will_delay_secs.and_then(after);
        self.expires_at = expiry.and_then(after);
    }
}
