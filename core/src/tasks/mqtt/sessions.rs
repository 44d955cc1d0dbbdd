//! The sessions of one partition: takeover, the end of connections, and expiry (rules H1, H7, H9).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

use super::fanout::Fanout;
use super::index::{Feed, SubscriptionIndex};
use super::liveness::Liveness;
use super::marks::Sweep;
use super::outbox;
use super::reply::{Connected, Opened, SessionError, SessionStatistics, Updated};
use super::request::{
    CLIENT_ID_BYTES_MAX, Connect, ConnectionId, Disconnect, NodeRun, PAGE_ITEMS_MAX, SessionEpoch,
    Update, Watch,
};
use super::rows::{self, GROWTH_TABLE_BYTES_MAX, STEP_WRITES_MAX, SessionId, WILL_TABLE_BYTES_MAX};
use super::session::{Session, SessionRow};
use super::shares::Shares;
use super::watchers::Watchers;
use crate::cluster::access::Owner;
use crate::fair_share::FairShare;
use crate::ids::ChangeIndex;
use crate::marks::rare_branch;
use crate::tasks::runtime::{CallId, TaskContext};
use crate::time::Time;
use crate::wire;
use crate::zoo::is_planted;

/// The maximum number of sessions of one principal in a partition, until a node names its own.
const SESSIONS_MAX: usize = 50_000;
/// The maximum stored size of a will in bytes.
pub const WILL_BYTES_MAX: usize = 256 << 10;

/// The sessions, and their indexes.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    pub(super) by_id: BTreeMap<SessionId, Box<Session>>,
    by_client: BTreeMap<String, SessionId>,
    by_connection: BTreeMap<ConnectionId, SessionId>,
    timers: BTreeSet<(Time, SessionId)>,
    pub(super) index: SubscriptionIndex,
    liveness: Liveness,
    /// The connections that are yet to be closed because their node no longer has them.
    broken: BTreeSet<ConnectionId>,
    /// The ended sessions whose rows are yet to be deleted.
    ended: BTreeSet<SessionId>,
    pub(super) fanout: Option<Fanout>,
    /// The absent sessions without cursors. They get them once any session has them.
    unconverted: BTreeSet<SessionId>,
    uses_cursors: bool,
    pub(super) sweep: Sweep,
    /// The session whose backlog is counted next.
    pub(super) uncounted: SessionId,
    pub(super) watchers: Watchers,
    pub(super) shares: Shares,
    /// The limit on sessions in the latest `Open`.
    pub(super) limit: Option<usize>,
    /// The revision of the access policy in the latest view.
    policy: ChangeIndex,
}

impl Sessions {
    pub(super) fn count(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn load(&mut self, ctx: &mut TaskContext<'_>) {
        let decode = |(key, value): (bytes::Bytes, bytes::Bytes)| {
            let client = String::from_utf8(key[rows::SESSION.len()..].to_vec()).ok()?;
            Some((client, wire::decode_any(&value).ok()?))
        };
        let stored: Vec<(String, SessionRow)> =
            ctx.scan_paged(rows::SESSION, &[]).filter_map(decode).collect();
        for (client, row) in stored {
            self.by_client.insert(client.clone(), row.id);
            let mut session = Session::load(client, row, &mut self.index, ctx);
            session.queue.forget_if_planted(ctx);
            if is_planted("mqtt-queue-not-loaded") && session.cursors.is_some() {
                session.skip_backlog(ctx);
            }
            if is_planted("mqtt-timers-not-restored") {
                session.will_at = None;
                session.expires_at = None;
            }
            self.shares.count(&mut session, ctx);
            self.insert(Box::new(session));
        }
        let first_from = |id: SessionId| {
            let (key, _) = ctx.scan_paged(rows::SESSION_PART, &rows::parts_prefix(id)).next()?;
            key[rows::SESSION_PART.len()..].first_chunk().copied().map(u64::from_be_bytes)
        };
        let owners = std::iter::successors(first_from(0), |id| first_from(id + 1));
        self.ended = owners.filter(|id| !self.by_id.contains_key(id)).collect();
        self.sweep.schedule(ctx);
        self.fanout = rows::read(rows::FANOUT, ctx);
    }

    /// Like [`Self::connect`], and gives a persistent session cursors.
    pub(super) fn open(
        &mut self,
        connect: &Connect,
        owner: Option<&Owner>,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Opened, SessionError> {
        let known = self.by_client.get(&connect.client).and_then(|id| self.by_id.get_mut(id));
        if let Some(old) = known.and_then(|it| it.await_predecessor(connect, ctx.now.since_start)) {
            self.watchers.wake(old);
            return Err(SessionError::Lagging);
        }
        let connected = self.connect(connect, owner, ctx)?;
        let mut session = self.take_client(&connect.client).expect("the session is connected");
        if self.fanout.is_none() || session.subscriptions.is_empty() {
            session.start_cursors(&mut self.index, ctx);
        }
        let opened = session.opened(connected, ctx);
        self.insert(session);
        Ok(opened)
    }

    pub(super) fn connect(
        &mut self,
        connect: &Connect,
        owner: Option<&Owner>,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Connected, SessionError> {
        self.check_connect(connect, ctx)?;
        let mut resumed = None;
        if let Some(mut old) = self.take_client(&connect.client) {
            if let Some(connection) = old.row.connection {
                self.watchers.wake(connection);
                rare_branch("session-taken-over", None);
                rows::count(|all| &mut all.takeovers, 1, ctx);
                old.detach(ctx);
            }
            resumed = self.run_timers(old, ctx);
        }
        if let Some(old) = resumed.take_if(|_| connect.clean_start) {
            self.end(old, ctx);
        }
        let epoch = SessionEpoch(rows::read(rows::LAST_EPOCH, ctx).unwrap_or(0) + 1);
        rows::write(rows::LAST_EPOCH, &epoch.0, ctx);
        let mut session =
            resumed.unwrap_or_else(|| Box::new(Session::create(connect, epoch.0, ctx)));
        let connected = session.attach(connect, owner, epoch, ctx);
        self.shares.count(&mut session, ctx);
        self.watchers.on_opened(connect.connection);
        self.by_client.insert(connect.client.clone(), session.row.id);
        self.insert(session);
        Ok(connected)
    }

    pub(super) fn update(
        &mut self,
        update: Update,
        ctx: &mut TaskContext<'_>,
    ) -> Result<Updated, SessionError> {
        let session = self.by_client.get(&update.client).and_then(|id| self.by_id.get_mut(id));
        let session = session.ok_or(SessionError::Fenced)?;
        let result = session.update(update, &self.shares, &mut self.index, ctx);
        self.shares.count(session, ctx);
        result
    }

    pub(super) fn disconnect(
        &mut self,
        request: &Disconnect,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), SessionError> {
        let held = self.find(&request.client).filter(|found| found.is_held_by(request.epoch));
        let id = held.map(|found| found.row.id);
        let mut session = id.and_then(|id| self.take(id)).ok_or(SessionError::Fenced)?;
        if request.is_normal && !is_planted("mqtt-will-after-disconnect") {
            session.discard_will(ctx);
        }
        if let Some(secs) = request.expiry_secs
            && session.row.expiry_secs > 0
            && !is_planted("mqtt-disconnect-expiry-ignored")
        {
            session.row.expiry_secs = secs;
        }
        session.detach(ctx);
        self.put_back(session, ctx);
        Ok(())
    }

    pub(super) fn delete(
        &mut self,
        client: &str,
        ctx: &mut TaskContext<'_>,
    ) -> Result<(), SessionError> {
        let session = self.take_client(client).ok_or(SessionError::NotFound)?;
        if let Some(connection) = session.row.connection {
            self.watchers.wake(connection);
        }
        self.end(session, ctx);
        Ok(())
    }

    pub(super) fn watch(&mut self, call: CallId, watch: &Watch, ctx: &mut TaskContext<'_>) {
        let Watch { node, cursor, .. } = *watch;
        let gone = watch.gone.iter().map(|&number| ConnectionId { node, number });
        self.broken.extend(gone.filter(|connection| self.by_connection.contains_key(connection)));
        let list = || {
            // Even a delivery that counts as sent may have gone to a late copy of an update, whose
            // reply is never read (rule H3).
            let has_queued = |id| self.by_id.get(id).is_some_and(|one| one.queue.len > 0);
            let open = self.by_connection.range(connections_of(node));
            open.map(|(connection, id)| (connection.number, has_queued(id))).collect()
        };
        self.watchers.watch(call, node, cursor, list, ctx);
    }

    /// Finds the nodes with connections that are not up, and retries the paused wills if grants
    /// have changed.
    pub(super) fn on_view(&mut self, ctx: &TaskContext<'_>) {
        let view = ctx.view;
        self.sweep.on_view(ctx);
        if std::mem::replace(&mut self.policy, view.settings.access().revision) != self.policy {
            let paused = self.by_id.values().filter(|one| one.will_pause.is_some());
            for id in paused.map(|one| one.row.id).collect::<Vec<_>>() {
                let Some(mut session) = self.take(id) else { continue };
                session.will_at = Some(Time(0));
                self.insert(session);
            }
        }
        let after = |run: &NodeRun| {
            let later = (Bound::Excluded(*connections_of(*run).end()), Bound::Unbounded);
            self.by_connection.range(later).next().map(|(connection, _)| connection.node)
        };
        let first = self.by_connection.keys().next().map(|connection| connection.node);
        self.liveness.on_view(std::iter::successors(first, after), view, ctx.now.since_start);
    }

    /// Whether a message is yet to be queued for some of its sessions.
    pub(super) fn is_fanning_out(&self) -> bool {
        self.fanout.is_some()
    }

    /// Does one piece of the work that is due, which fits in a step.
    pub(super) fn on_timer(&mut self, ctx: &mut TaskContext<'_>) {
        let due = self.timers.first().copied().filter(|(at, _)| *at <= ctx.now.since_start);
        if let Some(run) = self.liveness.pop_due(ctx.now.since_start) {
            self.broken.extend(self.by_connection.range(connections_of(run)).map(|(one, _)| *one));
        }
        if let Some(fanout) = self.fanout.take() {
            self.fan_out(fanout, ctx);
        } else if let Some(connection) = self.broken.pop_first() {
            let id = self.by_connection.get(&connection).copied();
            if let Some(mut session) = id.and_then(|id| self.take(id)) {
                self.watchers.wake(connection);
                session.detach(ctx);
                self.put_back(session, ctx);
            }
        } else if let Some(session) = due.and_then(|(_, id)| self.take(id)) {
            self.put_back(session, ctx);
        } else if let Some(id) = self.ended.pop_first() {
            self.delete_parts(id, ctx);
        } else if let Some(&id) = self.unconverted.first()
            && self.uses_cursors
        {
            let mut session = self.take(id).expect("a listed session");
            session.start_cursors(&mut self.index, ctx);
            self.insert(session);
        } else if self.sweep.at.is_some_and(|at| at <= ctx.now.since_start) {
            self.sweep_marks(ctx);
        }
        self.watchers.on_timer(ctx);
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let converts = self.uses_cursors && !self.unconverted.is_empty();
        if self.fanout.is_some() || !self.broken.is_empty() || !self.ended.is_empty() || converts {
            return Some(Time(0));
        }
        let timer = self.timers.first().map(|(at, _)| *at);
        [timer, self.watchers.wakeup(), self.liveness.wakeup(), self.sweep.at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Ends a session or publishes its will if that is due. A busy task may get a request for the
    /// session before `on_timer` reaches it.
    pub(super) fn run_due_timers(&mut self, client: &str, ctx: &mut TaskContext<'_>) {
        let wakeup = self.find(client).and_then(Session::wakeup);
        if wakeup.is_some_and(|at| at <= ctx.now.since_start)
            && let Some(session) = self.take_client(client)
        {
            self.put_back(session, ctx);
        }
    }

    pub(super) fn find(&self, client: &str) -> Option<&Session> {
        self.by_id.get(self.by_client.get(client)?).map(Box::as_ref)
    }

    pub(super) fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&str>,
        max: u32,
    ) -> impl Iterator<Item = &'a Session> {
        let after = after.filter(|after| *after >= prefix);
        let from = after.map_or(Bound::Included(prefix), Bound::Excluded);
        let all = self.by_client.range::<str, _>((from, Bound::Unbounded));
        let page = all.take_while(move |(client, _)| client.starts_with(prefix));
        let page = page.take(max.min(PAGE_ITEMS_MAX) as usize);
        page.filter_map(|(_, id)| self.by_id.get(id).map(Box::as_ref))
    }

    pub(super) fn statistics(&self) -> SessionStatistics {
        SessionStatistics {
            sessions: self.by_id.len() as u64,
            connected: self.by_connection.len() as u64,
            subscriptions: self.by_id.values().map(|one| one.subscriptions.len() as u64).sum(),
            queued: self
                .by_id
                .values()
                .map(|one| u64::from(one.queue.len + one.in_window + one.counted_backlog))
                .sum(),
            ..SessionStatistics::default()
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let sessions = self.by_id.len();
        let clients = self.by_client.len();
        let connections = self.by_connection.len();
        let timers = self.timers.len();
        if sessions == clients && connections + timers <= sessions {
            return Ok(());
        }
        Err(format!(
            "{sessions} sessions have {clients} clients, {connections} connections, {timers} timers"
        ))
    }

    fn check_connect(&self, connect: &Connect, ctx: &TaskContext<'_>) -> Result<(), SessionError> {
        if !(1..=CLIENT_ID_BYTES_MAX).contains(&connect.client.len()) {
            return Err(SessionError::InvalidClientId);
        }
        let will_bytes = match &connect.will {
            Some(will) => outbox::stored_bytes(&will.topic, &will.message, ctx.view)?,
            None => 0,
        };
        if will_bytes > WILL_BYTES_MAX {
            return Err(SessionError::TooLarge);
        }
        if self.by_connection.contains_key(&connect.connection) {
            return Err(SessionError::Superseded);
        }
        let held = || self.by_id.values().filter(|one| one.row.owner == connect.owner).count();
        let has_room = |limit| self.shares.admits(&connect.owner, limit, will_bytes + 1, ctx);
        let is_full = match self.find(&connect.client) {
            Some(found) if found.row.owner != connect.owner => return Err(SessionError::NotOwner),
            // A known client frees space when it connects, so it is admitted for longer.
            Some(_) => connect.will.is_some() && !has_room(WILL_TABLE_BYTES_MAX),
            None => {
                let pool = FairShare::above(self.limit.unwrap_or(SESSIONS_MAX));
                !pool.admits(self.by_id.len(), 1, held) || !has_room(GROWTH_TABLE_BYTES_MAX)
            }
        };
        if is_full { Err(SessionError::Full) } else { Ok(()) }
    }

    /// Ends a session or publishes its will, if that is due. Returns it unless it has ended.
    fn run_timers(
        &mut self,
        mut session: Box<Session>,
        ctx: &mut TaskContext<'_>,
    ) -> Option<Box<Session>> {
        let now = ctx.now.since_start;
        if session.expires_at.is_some_and(|at| at <= now) {
            self.end(session, ctx);
            return None;
        }
        if session.will_at.take_if(|at| *at <= now).is_some() {
            session.publish_will(ctx);
            if session.will_pause.is_none() {
                session.save(ctx);
            }
        }
        Some(session)
    }

    fn put_back(&mut self, session: Box<Session>, ctx: &mut TaskContext<'_>) {
        if let Some(mut session) = self.run_timers(session, ctx) {
            self.shares.count(&mut session, ctx);
            self.insert(session);
        }
    }

    /// Ends a session that was taken, and publishes its will.
    fn end(&mut self, mut session: Box<Session>, ctx: &mut TaskContext<'_>) {
        session.publish_will(ctx);
        rows::count(|all| &mut all.abandoned, session.will_pause.is_some().into(), ctx);
        for filter in session.subscriptions.keys().cloned().collect::<Vec<_>>() {
            session.remove_subscription(&filter, &mut self.index);
        }
        session.replaced.values().for_each(|old| self.index.remove(session.row.id, old));
        self.shares.remove(&mut session);
        self.by_client.remove(&session.client);
        rows::delete(&session.key(), ctx);
        self.delete_parts(session.row.id, ctx);
    }

    /// Deletes rows of an ended session, and leaves those that do not fit to later steps.
    fn delete_parts(&mut self, id: SessionId, ctx: &mut TaskContext<'_>) {
        let prefix = rows::parts_prefix(id);
        let keys: Vec<_> = ctx
            .scan_paged(&prefix, &[])
            .take(STEP_WRITES_MAX.get())
            .map(|(key, _)| key.to_vec())
            .collect();
        keys.iter().for_each(|key| rows::delete(key, ctx));
        if STEP_WRITES_MAX.is_reached(keys.len()) {
            self.ended.insert(id);
        }
    }

    fn take_client(&mut self, client: &str) -> Option<Box<Session>> {
        self.take(*self.by_client.get(client)?)
    }

    /// Removes a session with its timer and its connection, for a change that may alter them.
    fn take(&mut self, id: SessionId) -> Option<Box<Session>> {
        let session = self.by_id.remove(&id)?;
        self.unconverted.remove(&id);
        if let Some(at) = session.wakeup() {
            self.timers.remove(&(at, id));
        }
        if let Some(connection) = &session.row.connection {
            self.by_connection.remove(connection);
        }
        Some(session)
    }

    fn insert(&mut self, session: Box<Session>) {
        let id = session.row.id;
        self.timers.extend(session.wakeup().map(|at| (at, id)));
        self.by_connection.extend(session.row.connection.map(|connection| (connection, id)));
        if session.feed() == Feed::Queue && session.row.connection.is_none() {
            self.unconverted.insert(id);
        }
        self.uses_cursors |= session.feed() == Feed::Cursors;
        self.by_id.insert(id, session);
    }
}

fn connections_of(node: NodeRun) -> RangeInclusive<ConnectionId> {
    ConnectionId { node, number: 0 }..=ConnectionId { node, number: u64::MAX }
}
