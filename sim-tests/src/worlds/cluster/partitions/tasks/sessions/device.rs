//! A client that connects, acts, and leaves in every possible way.

use std::time::Duration;

use sprawl_core::tasks::mqtt::{
    Connect, Connected, ConnectionId, Disconnect, EXPIRY_NEVER, Operation, SessionEpoch,
    SessionError, SessionReply, SessionRequest, SessionSummary, Update, Will,
};

use super::connection::{Connection, Interruption, Session};
use super::lifetime::{Departure, seconds};
use super::traffic::NAMES;
use super::{DevicePlan, Failure, PARTITION, RETRY_PAUSE, Run};
use crate::invariants::mqtt::Window;
use crate::plan::SimRng;

/// The longest expiry interval or will delay for whose end a device waits.
const SHORT_INTERVAL: Duration = Duration::from_secs(2);
/// An interval that no run outlasts, in seconds.
const LONG_SECS: u32 = 3_600;
/// The time for which a takeover waits for a silent connection with a will (rule H7).
const TAKEOVER_WAIT: Duration = Duration::from_secs(1);
const SESSIONS_MAX: u32 = 1_000;

pub(super) struct Device<'a> {
    run: &'a Run,
    plan: DevicePlan,
    number: usize,
    rng: SimRng,
    client: String,
    /// The earlier client ids, whose sessions are in an unknown state.
    abandoned: Vec<String>,
    connection: Option<Connection<'a>>,
    /// The session and its last connection, while the client is away.
    away: Option<(Session, Departure)>,
    last_epoch: SessionEpoch,
}

impl<'a> Device<'a> {
    pub(super) fn new(run: &'a Run, number: usize) -> Self {
        Self {
            run,
            plan: run.plan.devices[number],
            number,
            rng: run.cluster.rng(),
            client: client_id(number, 0),
            abandoned: Vec::new(),
            connection: None,
            away: None,
            last_epoch: SessionEpoch(0),
        }
    }

    pub(super) async fn act_until_healed(&mut self) {
        while !self.run.cluster.is_healed() {
            match &mut self.connection {
                None => self.connect().await,
                Some(_) if self.rng.percent(self.plan.leave_percent) => {
                    self.leave().await;
                    self.stay_away().await;
                }
                Some(connection) => {
                    if let Err(interruption) = connection.act(self.plan).await {
                        self.on_interrupted(interruption);
                        self.stay_away().await;
                    }
                }
            }
            self.run.pause(self.plan.pause_ms, &mut self.rng).await;
        }
    }

    /// Receives all that the session is owed, and ends it.
    pub(super) async fn finish(&mut self) {
        self.plan.transient_percent = 0;
        while self.connection.is_some() || self.away.is_some() {
            let Some(connection) = &mut self.connection else {
                self.connect().await;
                continue;
            };
            match connection.drain().await {
                Ok(()) => {
                    self.fall_silent();
                    self.delete().await;
                }
                Err(interruption) => self.on_interrupted(interruption),
            }
        }
        for client in &self.abandoned {
            self.run.call(&SessionRequest::DeleteSession(client.clone())).await;
        }
    }

    /// Makes one attempt to connect.
    async fn connect(&mut self) {
        let run = self.run;
        // This also waits for a leader, so that few connects have an unknown outcome.
        self.describe().await;
        let Some(connect) = self.draw_connect() else {
            return run.cluster.sleep(RETRY_PAUSE).await;
        };
        let began = run.cluster.now();
        let Some(reply) = self.send_connect(&connect).await else {
            run.nodes.borrow_mut().drop_connection(connect.connection);
            return run.cluster.sleep(RETRY_PAUSE).await;
        };
        let (connected, opened) = match reply {
            SessionReply::Connected(connected) => (connected, None),
            SessionReply::Opened(opened) => (opened.connected.clone(), Some(*opened)),
            other => panic!("unexpected reply to the connect of {}: {other:?}", self.client),
        };
        let now = run.cluster.now();
        run.connections.borrow_mut().on_accepted(connect.connection.number as usize, now);
        let session = self.on_connected(&connect, &connected, Window::between(began, now)).await;
        self.connection = Some(Connection::open(run, connect, &connected, opened, session));
    }

    fn draw_connect(&mut self) -> Option<Connect> {
        let run = self.run;
        let node = run.pick_node(&mut self.rng)?;
        let index = run.connections.borrow_mut().add(&self.client, run.cluster.now());
        let connection = ConnectionId { node, number: index as u64 };
        run.nodes.borrow_mut().register(connection);
        let mut will = None;
        if self.rng.percent(50) {
            let name = self.rng.pick(NAMES);
            let number = run.create_message(name, &mut self.rng, |it| it.will_of = Some(index));
            let ledger = run.ledger.borrow();
            will = Some(Will {
                topic: ledger.entries[number].topic.clone(),
                message: ledger.entries[number].message.clone(),
                delay_secs: self.rng.pick(&[0, 0, 1, 2, LONG_SECS]),
            });
        }
        Some(Connect {
            client: self.client.clone(),
            owner: format!("user:{}", self.number % 2),
            connection,
            clean_start: self.rng.percent(self.plan.transient_percent / 3),
            expiry_secs: self.draw_expiry(),
            will,
        })
    }

    fn draw_expiry(&mut self) -> u32 {
        if self.rng.percent(self.plan.transient_percent) {
            self.rng.pick(&[0, 1, 1, 2])
        } else {
            self.rng.pick(&[LONG_SECS, EXPIRY_NEVER])
        }
    }

    /// Returns `None` if the connect is rejected, or has an unknown outcome.
    async fn send_connect(&mut self, connect: &Connect) -> Option<SessionReply> {
        let run = self.run;
        let since = run.cluster.now();
        let request = connect_request(connect, run);
        loop {
            let reply = match run.try_call(&request).await {
                Ok(reply) => reply,
                Err(Failure::Rejected) => return None,
                Err(Failure::Unknown) => {
                    self.abandon();
                    return None;
                }
            };
            let Some((_, old)) = &mut self.away else { return Some(reply) };
            if reply != SessionReply::Refused(SessionError::Lagging) {
                let must_wait = matches!(reply, SessionReply::Opened(_))
                    && old.has_will
                    && old.id.node != connect.connection.node
                    && !run.may_be_broken(old.id);
                if must_wait
                    && old.silent_since.is_some_and(|at| run.cluster.now() < at + TAKEOVER_WAIT)
                {
                    let detail =
                        format!("a takeover did not wait for connection {}", old.id.number);
                    run.cluster.violated("WillOnlyAfterFailure", detail);
                }
                return Some(reply);
            }
            run.cluster.count("takeover waited");
            if old.is_open && self.rng.percent(40) {
                old.silent_since = None;
                run.call(&last_update(&self.client, old, Vec::new())).await;
            }
            let problem = format!("{} still waits for its previous connection", self.client);
            if !run.keep_waiting(since, "ReplacedConnectionCloses", problem).await {
                self.abandon();
                return None;
            }
        }
    }

    /// Checks the fate of the previous session and connection, and returns the session's model.
    async fn on_connected(
        &mut self,
        connect: &Connect,
        found: &Connected,
        returned: Window,
    ) -> Session {
        let run = self.run;
        if std::mem::replace(&mut self.last_epoch, found.epoch) >= found.epoch {
            let detail = format!("the epoch {} of {} is not new", found.epoch.0, self.client);
            run.cluster.violated("OneActingConnection", detail);
        }
        if found.session_present && (connect.clean_start || self.away.is_none()) {
            let detail = format!("{} resumed a session that had to be gone", self.client);
            run.cluster.violated("SessionExpires", detail);
        }
        if let Some((session, mut old)) = self.away.take() {
            if connect.clean_start {
                old.on_will_due(returned.earliest, returned.earliest, run);
            } else {
                old.on_returned(&self.client, returned, found.session_present, run);
            }
            self.check_fenced(&old).await;
            if found.session_present {
                run.cluster.count("session resumed");
                return session;
            }
        }
        Session::new(connect.expiry_secs > 0)
    }

    /// Checks that a connection that has lost its session is told so, and can change nothing.
    async fn check_fenced(&mut self, old: &Departure) {
        let run = self.run;
        if old.is_open && !run.may_be_broken(old.id) {
            run.nodes.borrow_mut().replaced.push(old.id);
        }
        let request = match self.rng.range(0, 3) {
            0 => {
                let number =
                    run.create_message(NAMES[0], &mut self.rng, |it| it.is_forbidden = true);
                last_update(&self.client, old, vec![run.publish_operation(u16::MAX, number)])
            }
            1 => SessionRequest::Disconnect(Disconnect {
                client: self.client.clone(),
                epoch: old.epoch,
                is_normal: true,
                expiry_secs: Some(0),
            }),
            _ => return,
        };
        if run.call(&request).await != SessionReply::Refused(SessionError::Fenced) {
            let detail = format!("connection {} acted after it lost its session", old.id.number);
            run.cluster.violated("OneActingConnection", detail);
        }
    }

    async fn leave(&mut self) {
        match self.rng.range(0, 9) {
            0..=1 => self.on_interrupted(Interruption::Closed),
            2..=4 => self.fall_silent(),
            _ => self.disconnect().await,
        }
    }

    fn on_interrupted(&mut self, interruption: Interruption) {
        let (session, departure) = self.connection.take().expect("it is connected").depart();
        self.run.nodes.borrow_mut().drop_connection(departure.id);
        self.away = Some((session, departure));
        if interruption == Interruption::UnknownState {
            self.abandon();
        }
    }

    /// Leaves the connection open, as a client does whose network has changed.
    fn fall_silent(&mut self) {
        let (session, mut departure) = self.connection.take().expect("it is connected").depart();
        self.run.nodes.borrow_mut().take_notice(departure.id);
        departure.is_open = true;
        departure.silent_since = Some(self.run.cluster.now());
        self.away = Some((session, departure));
    }

    async fn disconnect(&mut self) {
        let run = self.run;
        let connection = self.connection.as_mut().expect("it is connected");
        if let Err(interruption) = connection.save_last().await {
            return self.on_interrupted(interruption);
        }
        let (session, mut old) = self.connection.take().expect("it is connected").depart();
        let is_normal = self.rng.percent(50);
        let expiry_secs = self.rng.percent(40).then(|| self.draw_expiry());
        let request =
            Disconnect { client: self.client.clone(), epoch: old.epoch, is_normal, expiry_secs };
        let reply = run.call(&SessionRequest::Disconnect(request)).await;
        // A repeat is refused if the first attempt has taken effect.
        let has_taken_effect = reply == SessionReply::Done || !run.may_be_broken(old.id);
        old.on_ended_by(run.cluster.now());
        old.has_will &= !is_normal;
        if is_normal && has_taken_effect {
            run.connections.borrow_mut().on_disconnected(old.index(), &run.cluster.findings());
        }
        let before = old.absence.expiry.latest;
        if let Some(after) = expiry_secs.map(seconds)
            && !before.is_zero()
        {
            old.absence.expiry =
                Window::between(after, if has_taken_effect { after } else { before });
        }
        if self.rng.percent(30) {
            self.check_fenced(&old).await;
        }
        self.away = Some((session, old));
    }

    async fn stay_away(&mut self) {
        match self.rng.range(0, 9) {
            0..=2 => {
                self.await_timers().await;
                self.describe().await;
            }
            3..=5 => self.run.pause(1_000, &mut self.rng).await,
            6 if self.plan.transient_percent > 0 => self.delete().await,
            _ => {}
        }
    }

    /// Waits for all that the task must do by itself soon after a connection has ended.
    async fn await_timers(&mut self) {
        let since = self.run.cluster.now();
        while let Some(found) = self.find_in_list().await
            && let Some((_, old)) = self.away.as_ref().filter(|(_, old)| !old.is_open)
        {
            let (invariant, problem) = if found.connection.is_some() {
                ("WillIsPublished", "is still held by a connection that has ended")
            } else if found.has_will && old.absence.will_delay <= SHORT_INTERVAL {
                ("WillIsPublished", "still has its will")
            } else if old.absence.expiry.latest <= SHORT_INTERVAL {
                ("SessionExpires", "has not expired")
            } else {
                return;
            };
            let problem = format!("the session of {} {problem}", self.client);
            if !self.run.keep_waiting(since, invariant, problem).await {
                return;
            }
            if found.connection.is_some() {
                self.describe().await;
            }
            self.run.cluster.sleep(3 * RETRY_PAUSE).await;
        }
    }

    /// Looks the session up in the list. Unlike a description, that runs none of its timers.
    async fn find_in_list(&self) -> Option<SessionSummary> {
        let request = SessionRequest::ListSessions {
            partition: PARTITION,
            prefix: self.client.clone(),
            after: None,
            count_max: 1,
        };
        let reply = self.run.call(&request).await;
        let SessionReply::Sessions(page) = reply else { panic!("unexpected reply: {reply:?}") };
        page.into_iter().find(|session| session.client == self.client)
    }

    /// Reads and checks the session while the client is away.
    async fn describe(&mut self) -> Option<SessionSummary> {
        let run = self.run;
        let began = run.cluster.now();
        let found = match run.call(&SessionRequest::DescribeSession(self.client.clone())).await {
            SessionReply::Session(summary, _) => Some(*summary),
            _ => None,
        };
        if let Some((_, old)) = &mut self.away {
            let asked = Window::between(began, run.cluster.now());
            old.on_described(&self.client, found.as_ref(), asked, run);
        }
        found
    }

    /// Deletes the session, as an administrator does.
    async fn delete(&mut self) {
        let run = self.run;
        let Some((_, mut old)) = self.away.take() else { return };
        let began = run.cluster.now();
        match run.call_at_most_once(&SessionRequest::DeleteSession(self.client.clone())).await {
            None => return self.abandon(),
            Some(SessionReply::Done) => {}
            Some(_) => {
                old.on_described(
                    &self.client,
                    None,
                    Window::between(began, run.cluster.now()),
                    run,
                );
            }
        }
        old.on_will_due(began, began, run);
        self.check_fenced(&old).await;
    }

    /// Takes a new client id, because a request for the old one may take effect at any time.
    fn abandon(&mut self) {
        self.run.cluster.count("client id abandoned");
        self.away = None;
        let next = client_id(self.number, self.abandoned.len() + 1);
        self.abandoned.push(std::mem::replace(&mut self.client, next));
    }
}

/// Returns the request that a node sends for a CONNECT at this time.
pub(super) fn connect_request(connect: &Connect, run: &Run) -> SessionRequest {
    let connect = Box::new(connect.clone());
    let owner = run.plan.will_owner();
    if run.cluster.now() >= Duration::from_millis(run.plan.queues_until_ms) {
        SessionRequest::Open { connect, owner, sessions_max: SESSIONS_MAX }
    } else {
        SessionRequest::Connect(connect, owner)
    }
}

fn last_update(client: &str, old: &Departure, operations: Vec<Operation>) -> SessionRequest {
    SessionRequest::Update(Update {
        client: client.to_owned(),
        epoch: old.epoch,
        sequence: u32::MAX.into(),
        operations,
        receive_from: 0,
        receive_max: 0,
    })
}

fn client_id(device: usize, generation: usize) -> String {
    let mut candidates = (0..u32::MAX).map(|salt| format!("device-{device}.{generation}.{salt}"));
    candidates.find(|id| SessionRequest::partition_of(id) == PARTITION).expect("some id fits")
}
