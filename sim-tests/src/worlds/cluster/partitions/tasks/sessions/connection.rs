//! An accepted connection. It drives the production cursors and catch-up as a node does, and
//! checks each delivery. All messages come through the task, as they do for a client that lags.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use sprawl_core::broker::log::Record;
use sprawl_core::ids::Offset;
use sprawl_core::tasks::mqtt::{
    BacklogRange, CatchUp, CatchUpStep, Connect, Connected, Copies, DiscardReason, LogPosition,
    Opened, Operation, Qos, QueuedDelivery, SessionCursor, SessionEpoch, SessionError,
    SessionReply, SessionRequest, Update,
};
use sprawl_core::time::WallTime;

use super::inbox::{Breach, CopyId, Inbox, Stage, is_queued};
use super::ledger::{Entry, MessageNumber};
use super::lifetime::Departure;
use super::subscriptions::Subscriptions;
use super::traffic::NAMES;
use super::{DevicePlan, Run};
use crate::invariants::wording::position;
use crate::plan::SimRng;

/// The client's packet ids. They are few, so that it reuses them.
const PACKET_IDS: [u16; 3] = [1, 2, 256];
/// The number of deliveries in a batch of a client that reads all that it can.
const LARGE_BATCH: u32 = 100;

/// The reason why a connection cannot go on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interruption {
    Closed,
    /// The model no longer knows the state of the session.
    UnknownState,
}

/// The model of all that outlives a connection.
#[derive(Default)]
pub(super) struct Session {
    pub(super) is_persistent: bool,
    has_cursors: bool,
    pub(super) subscriptions: Subscriptions,
    pub(super) inbox: Inbox,
    /// The client's QoS 2 messages, by their packet ids, until PUBCOMP.
    publishes: BTreeMap<u16, Publish>,
    /// The packet ids that the task has stored.
    pub(super) unreleased: Vec<u16>,
    /// The operations of an update whose outcome is unknown.
    in_doubt: Vec<Operation>,
}

struct Publish {
    number: MessageNumber,
    has_sent_release: bool,
}

pub(super) struct Connection<'a> {
    pub(super) run: &'a Run,
    pub(super) rng: SimRng,
    pub(super) connect: Connect,
    pub(super) epoch: SessionEpoch,
    pub(super) session: Session,
    opened_at: Duration,
    /// All updates so far.
    pub(super) updates: Vec<SessionRequest>,
    /// The latest message that this connection has put in the outbox, with its MQTT topic.
    pub(super) last_published: Option<(MessageNumber, &'static str)>,
    receive_from: u64,
    /// Whether the queue may have deliveries of which no notice will tell.
    has_queued: bool,
    cursor: Option<SessionCursor>,
    catch_up: Option<CatchUp>,
    /// The listed messages that the catch-up has neither delivered nor reported as missing.
    unaccounted: i64,
    /// The deliveries that wait for a save of the cursors.
    held: VecDeque<QueuedDelivery>,
    in_flight: Vec<(CopyId, QueuedDelivery)>,
}

/// The contents of the next update.
#[derive(Default)]
struct Batch {
    operations: Vec<Operation>,
    /// The deliveries that the client has answered, and how many of them were undeliverable.
    answered: Vec<CopyId>,
    discards: u64,
    receive_max: u32,
    is_last: bool,
}

impl Session {
    pub(super) fn new(is_persistent: bool) -> Self {
        Self { is_persistent, ..Self::default() }
    }

    /// Applies the update in doubt, which has taken effect by `now`.
    fn confirm(&mut self, now: Duration) {
        let operations = std::mem::take(&mut self.in_doubt);
        self.subscriptions.apply(&operations, self.has_cursors, now);
        for operation in operations {
            if let Operation::Publish { packet_id, .. } = operation {
                self.unreleased.push(packet_id);
            } else if let Operation::Release(packet_id) = operation {
                self.unreleased.retain(|other| *other != packet_id);
            }
        }
        self.unreleased.sort_unstable();
        self.unreleased.dedup();
    }

    fn equals(&self, found: &Connected) -> bool {
        self.subscriptions.equals(&found.subscriptions) && self.unreleased == found.unreleased
    }
}

impl<'a> Connection<'a> {
    pub(super) fn open(
        run: &'a Run,
        connect: Connect,
        found: &Connected,
        opened: Option<Opened>,
        mut session: Session,
    ) -> Self {
        let cluster = &run.cluster;
        // The last update has taken effect wholly, or not at all (rule H2).
        if !session.equals(found) {
            session.confirm(cluster.now());
        }
        session.in_doubt.clear();
        let has_queued = opened.as_ref().map_or(found.session_present, |it| it.has_queued);
        let progress = opened.and_then(|opened| opened.progress);
        let checks = [
            (
                "MqttFollowsSubscriptions",
                "subscriptions",
                session.subscriptions.equals(&found.subscriptions),
            ),
            ("MqttExactlyOnce", "unreleased packet ids", session.unreleased == found.unreleased),
            ("SessionMatchesModel", "persistence", session.is_persistent == found.is_persistent),
            ("SessionMatchesModel", "cursors", progress.is_some() || !session.has_cursors),
        ];
        for (invariant, part, _) in checks.into_iter().filter(|(.., holds)| !holds) {
            cluster
                .violated(invariant, format!("{} connected with the wrong {part}", connect.client));
        }
        if found.session_present && progress.is_some() && !session.has_cursors {
            cluster.count("queue converted to cursors");
        }
        session.has_cursors = progress.is_some();
        let (cursor, resends) = progress.map(|it| SessionCursor::resume(it, |_| true)).unzip();
        Self {
            run,
            rng: cluster.rng(),
            connect,
            epoch: found.epoch,
            session,
            opened_at: cluster.now(),
            updates: Vec::new(),
            last_published: None,
            receive_from: 0,
            has_queued,
            cursor,
            catch_up: None,
            unaccounted: 0,
            held: resends.unwrap_or_default().into(),
            in_flight: Vec::new(),
        }
    }

    pub(super) fn depart(self) -> (Session, Departure) {
        (self.session, Departure::new(&self.connect, self.epoch, self.run))
    }

    /// Performs one random action.
    pub(super) async fn act(&mut self, plan: DevicePlan) -> Result<(), Interruption> {
        self.check_node()?;
        match self.rng.range(0, 19) {
            0 => return self.drain().await,
            1..=3 => return self.probe().await,
            4..=11 => {
                let count_max = self.rng.pick(&[1, 3, LARGE_BATCH]);
                self.read_backlog(count_max).await?;
            }
            _ => {}
        }
        self.send_held();
        if self.rng.percent(10) {
            // The connection may now end with messages that are admitted, but not saved.
            return Ok(());
        }
        let mut batch = self.answer_deliveries(50);
        batch.receive_max = self.rng.pick(&[0, 1, 2, LARGE_BATCH]);
        self.draw_publishes(&mut batch);
        let subscriptions = &mut self.session.subscriptions;
        if subscriptions.filters().next().is_none() || self.rng.percent(plan.subscribe_percent) {
            for _ in 0..self.rng.range(1, 2) {
                let ends = self.run.ledger.borrow().ends();
                batch.operations.push(subscriptions.draw_change(ends, &mut self.rng));
            }
            self.catch_up = None;
        }
        self.exchange(batch).await?;
        if self.rng.percent(80) {
            self.send_held();
        }
        if self.rng.percent(15) {
            self.publish_after_barrier().await?;
        }
        Ok(())
    }

    /// Receives every message that the session is owed by now. Like a node, it reads the queue
    /// only when it was told to.
    pub(super) async fn drain(&mut self) -> Result<(), Interruption> {
        let since = self.run.cluster.now();
        let ends = self.run.ledger.borrow().ends();
        while let Some(number) = self.first_missing(&ends, since) {
            self.check_node()?;
            self.read_backlog(LARGE_BATCH).await?;
            let batch = Batch { receive_max: LARGE_BATCH, ..self.answer_deliveries(100) };
            self.has_queued |= self.run.nodes.borrow_mut().take_notice(self.connect.connection);
            let needs_save = self.cursor.as_ref().is_some_and(|cursor| cursor.needs_save(true));
            if self.has_queued || needs_save || !batch.answered.is_empty() {
                self.exchange(batch).await?;
            }
            self.send_held();
            let problem = format!("{} still waits for message {number}", self.connect.client);
            if !self.run.keep_waiting(since, "MqttAtLeastOnce", problem).await {
                return Err(Interruption::UnknownState);
            }
        }
        Ok(())
    }

    /// Stores the last answers and the cursors before a DISCONNECT.
    pub(super) async fn save_last(&mut self) -> Result<(), Interruption> {
        let batch = Batch { is_last: true, ..self.answer_deliveries(30) };
        let Some(cursor) = &mut self.cursor else { return self.exchange(batch).await };
        cursor.close();
        if cursor.needs_save(false) || !batch.answered.is_empty() {
            self.exchange(batch).await?;
        }
        Ok(())
    }

    /// Calls the task, and ends the connection if it no longer holds the session.
    pub(super) async fn call(
        &self,
        request: &SessionRequest,
    ) -> Result<SessionReply, Interruption> {
        let reply = self.run.call(request).await;
        if reply != SessionReply::Refused(SessionError::Fenced) {
            return Ok(reply);
        }
        let id = self.connect.connection;
        if self.run.may_be_broken(id) {
            return Err(Interruption::Closed);
        }
        let detail = format!("connection {} has lost its session without cause", id.number);
        self.run.cluster.violated("SessionSurvives", detail);
        Err(Interruption::UnknownState)
    }

    pub(super) fn next_update(
        &mut self,
        operations: Vec<Operation>,
        receive_max: u32,
    ) -> SessionRequest {
        let request = SessionRequest::Update(Update {
            client: self.connect.client.clone(),
            epoch: self.epoch,
            sequence: self.updates.len() as u64 + 1,
            operations,
            receive_from: self.receive_from,
            receive_max,
        });
        self.updates.push(request.clone());
        request
    }

    /// Checks a claim of SessionMatchesModel.
    pub(super) fn require(&self, holds: bool, problem: &str) {
        if !holds {
            let detail = format!("for {}, {problem}", self.connect.client);
            self.run.cluster.violated("SessionMatchesModel", detail);
        }
    }

    fn check_node(&self) -> Result<(), Interruption> {
        if self.run.is_running(self.connect.connection.node) {
            Ok(())
        } else {
            Err(Interruption::Closed)
        }
    }

    /// Returns a message below `ends` that the client has yet to get or to acknowledge.
    fn first_missing(&self, ends: &[LogPosition], due_by: Duration) -> Option<MessageNumber> {
        let Session { is_persistent, subscriptions, inbox, .. } = &self.session;
        let cluster = &self.run.cluster;
        let ledger = self.run.ledger.borrow();
        let is_absent = |copy: &CopyId| !inbox.has(copy) && !inbox.passed.contains(copy);
        let is_missing = |entry: &&Entry| {
            *is_persistent
                && entry.is_below(ends)
                && entry.may_be_due(due_by)
                && !entry.may_have_expired(cluster.now())
                && !ledger.is_trimmed(entry)
                && subscriptions.owed(entry, &self.connect.client).iter().any(is_absent)
        };
        let missing = ledger.entries.iter().find(is_missing).map(|entry| entry.number);
        missing.or(inbox.unfinished().next().map(|copy| copy.number))
    }

    /// Lets the client answer this share of its deliveries.
    fn answer_deliveries(&mut self, percent: u64) -> Batch {
        let mut batch = Batch::default();
        for (copy, delivery) in std::mem::take(&mut self.in_flight) {
            if !self.rng.percent(percent) {
                self.in_flight.push((copy, delivery));
                continue;
            }
            batch.answered.push(copy.clone());
            let packet_id = delivery.packet_id;
            let is_undeliverable = self.rng.percent(5);
            if delivery.options.qos == Qos::ExactlyOnce
                && !delivery.is_received
                && !is_undeliverable
            {
                // A node passes a PUBREC to both, and the one without that packet id ignores it.
                batch.operations.push(Operation::Received(packet_id));
                if let Some(cursor) = &mut self.cursor {
                    cursor.on_received(packet_id);
                }
                self.session.inbox.on_attempted(&copy, Stage::Received);
                self.in_flight.push((copy, QueuedDelivery { is_received: true, ..delivery }));
                continue;
            }
            self.session.inbox.on_attempted(&copy, Stage::Finished);
            batch.discards += u64::from(is_undeliverable);
            if let Some(cursor) = self.cursor.as_mut()
                && !is_queued(&delivery)
            {
                cursor.finish(packet_id);
                cursor.discard(DiscardReason::Undeliverable, is_undeliverable.into());
            } else if is_undeliverable {
                batch.operations.push(Operation::Discard(packet_id, DiscardReason::Undeliverable));
            } else {
                batch.operations.push(Operation::Acknowledge(packet_id));
            }
        }
        batch
    }

    /// Adds new and repeated PUBLISH and PUBREL packets of the client (rule H5).
    fn draw_publishes(&mut self, batch: &mut Batch) {
        let run = self.run;
        for packet_id in PACKET_IDS {
            if !self.rng.percent(25) {
                continue;
            }
            let operation = if let Some(publish) = self.session.publishes.get_mut(&packet_id) {
                let is_accepted = run.ledger.borrow().entries[publish.number].is_accepted;
                publish.has_sent_release |= is_accepted && self.rng.percent(70);
                if publish.has_sent_release {
                    Operation::Release(packet_id)
                } else {
                    run.publish_operation(packet_id, publish.number)
                }
            } else if self.rng.percent(10) {
                Operation::Release(packet_id)
            } else {
                let previous = self.last_published.filter(|(number, _)| {
                    run.ledger.borrow().entries[*number].is_accepted && self.rng.percent(40)
                });
                let name = previous.map_or(self.rng.pick(NAMES), |(_, name)| name);
                let number = run.create_message(name, &mut self.rng, |entry| {
                    entry.message.qos = Qos::ExactlyOnce;
                    entry.message.publisher = Some(self.connect.client.clone());
                    entry.follows = previous.map(|(number, _)| number);
                });
                self.last_published = Some((number, name));
                self.session
                    .publishes
                    .insert(packet_id, Publish { number, has_sent_release: false });
                run.publish_operation(packet_id, number)
            };
            batch.operations.push(operation);
        }
    }

    /// Sends an update, and passes the deliveries in its reply to the client.
    async fn exchange(&mut self, mut batch: Batch) -> Result<(), Interruption> {
        let run = self.run;
        self.session.in_doubt.clone_from(&batch.operations);
        batch.operations.extend(self.cursor.as_mut().and_then(|it| it.save(batch.is_last)));
        run.ledger.borrow_mut().attempted_discards += batch.discards;
        run.nodes.borrow_mut().take_notice(self.connect.connection);
        let began = run.cluster.now();
        let request = self.next_update(batch.operations.clone(), batch.receive_max);
        let reply = self.call(&request).await?;
        let SessionReply::Updated(updated) = reply else {
            panic!("unexpected reply to an update of {}: {reply:?}", self.connect.client);
        };
        self.on_applied(&batch, began);
        self.has_queued = updated.has_more;
        self.require(updated.deliveries.len() <= batch.receive_max as usize, "a reply is too long");
        for delivery in updated.deliveries {
            self.require(is_queued(&delivery), "a queued delivery has a packet id of the node");
            let LogPosition { partition, offset, .. } = delivery.message;
            let unread = || {
                let is_unread = run.ledger.borrow().at(partition, offset).is_none();
                is_unread.then(|| format!("the queued {} is empty", position((partition, offset))))
            };
            run.wait_until("SessionMatchesModel", unread).await;
            self.receive_from = delivery.position + 1;
            self.deliver(delivery);
        }
        Ok(())
    }

    fn on_applied(&mut self, batch: &Batch, began: Duration) {
        let cluster = &self.run.cluster;
        let index = self.connect.connection.number as usize;
        self.run.connections.borrow_mut().on_acted(index, began, &cluster.findings());
        self.session.confirm(cluster.now());
        if let Some(cursor) = &mut self.cursor {
            cursor.on_saved();
        }
        batch.answered.iter().for_each(|copy| self.session.inbox.on_confirmed(copy));
        let mut ledger = self.run.ledger.borrow_mut();
        ledger.confirmed_discards += batch.discards;
        for operation in &batch.operations {
            if let Operation::Publish { packet_id, .. } = operation {
                ledger.entries[self.session.publishes[packet_id].number].is_accepted = true;
            } else if let Operation::Release(packet_id) = operation {
                self.session.publishes.remove(packet_id);
            }
        }
    }

    /// Moves messages from the backlog to the window, until `count_max` are held.
    async fn read_backlog(&mut self, count_max: u32) -> Result<(), Interruption> {
        let Some(cursor) = &self.cursor else { return Ok(()) };
        let mut catch_up = self.catch_up.take().unwrap_or_else(|| {
            self.unaccounted = 0;
            let ends = self.run.ledger.borrow().ends();
            CatchUp::new(
                ends.into_iter().map(|it| BacklogRange::new(cursor.position(it.partition), it)),
            )
        });
        while self.held.len() < count_max as usize {
            match catch_up.step() {
                CatchUpStep::List(ranges) => {
                    let request = SessionRequest::ReadBacklog(self.connect.client.clone(), ranges);
                    let reply = self.call(&request).await?;
                    let SessionReply::Backlog(pages) = reply else {
                        panic!("unexpected reply to a read of a backlog: {reply:?}");
                    };
                    self.unaccounted += pages.iter().map(|it| it.offsets.len() as i64).sum::<i64>();
                    if !catch_up.on_listed(pages) {
                        break;
                    }
                }
                CatchUpStep::Read(from, count) => self.read_page(&mut catch_up, &from, count),
                CatchUpStep::Deliver(position, _) => self.admit(position),
                CatchUpStep::Done(ends) => {
                    self.require(self.unaccounted == 0, "a catch-up has miscounted its messages");
                    ends.iter().for_each(|end| self.cursor().advance(end));
                    return Ok(());
                }
                step => panic!("unknown step of a catch-up: {step:?}"),
            }
        }
        self.catch_up = Some(catch_up);
        Ok(())
    }

    /// Answers a read from the ledger, with a page that may end early.
    fn read_page(&mut self, catch_up: &mut CatchUp, from: &LogPosition, count_max: usize) {
        let run = self.run;
        let ledger = run.ledger.borrow();
        let start = ledger.start(from.partition);
        let next = Offset(from.offset.0 + self.rng.range(1, count_max as u64));
        let records: Vec<Record> = (from.offset.max(start).0..next.0)
            .filter_map(|offset| ledger.at(from.partition, Offset(offset)))
            .filter(|entry| !entry.had_expired(run.cluster.wall()))
            .filter_map(|entry| Some(entry.stored.as_ref()?.record.clone()))
            .collect();
        let missing = catch_up.on_read(from.partition, records, (start, next));
        let (lost, expired) = missing.expect("the page has the first wanted offset");
        if lost > 0 {
            run.cluster.count("retention overtook a backlog");
        }
        self.unaccounted -= (lost + expired) as i64;
        self.cursor().discard(DiscardReason::Lost, lost);
        self.cursor().discard(DiscardReason::Expired, expired);
    }

    fn admit(&mut self, message: LogPosition) {
        let run = self.run;
        let ledger = run.ledger.borrow();
        let entry = ledger.at(message.partition, message.offset).expect("it was read from there");
        let client = &self.connect.client;
        self.unaccounted -= 1;
        if !self.session.subscriptions.may_be_marked(entry) {
            let detail =
                format!("{client} has the unwanted message {} in its backlog", entry.number);
            run.cluster.violated("MqttFollowsSubscriptions", detail);
        }
        let matching = self.session.subscriptions.matching(entry);
        let Some(copies) = Copies::of(&entry.message, client, &matching) else { return };
        if copies.qos() == Qos::AtMostOnce {
            self.cursor().pass(&message);
        }
        for options in copies {
            let mut packet_id = 0;
            if options.qos == Qos::AtMostOnce {
                run.cluster.count("backlog delivery with QoS 0");
                let copy = self.session.subscriptions.copy_of(entry, &options);
                self.session.inbox.passed.extend(copy);
            } else {
                packet_id = self.cursor().admit(&message, options.clone());
            }
            self.held.push_back(QueuedDelivery {
                position: 0,
                packet_id,
                message: message.clone(),
                options,
                is_duplicate: false,
                is_received: false,
            });
        }
    }

    /// Sends the held messages, if the cursors allow that (rule H10).
    fn send_held(&mut self) {
        while self.cursor.as_ref().is_some_and(SessionCursor::is_saved)
            && let Some(delivery) = self.held.pop_front()
        {
            self.cursor().on_sent(delivery.packet_id);
            self.deliver(delivery);
        }
    }

    fn deliver(&mut self, delivery: QueuedDelivery) {
        let run = self.run;
        let ledger = run.ledger.borrow();
        let Some(entry) = ledger.at(delivery.message.partition, delivery.message.offset) else {
            return;
        };
        let number = entry.number;
        run.cluster.log(|| format!("{} gets message {number}: {delivery:?}", self.connect.client));
        let Some(copy) = self.session.subscriptions.copy_of(entry, &delivery.options) else {
            let client = &self.connect.client;
            let detail = format!("{client} got message {number} for no single subscription");
            return run.cluster.violated("MqttFollowsSubscriptions", detail);
        };
        if let Err((invariant, problem)) = self.check_delivery(entry, &copy, &delivery) {
            let detail = format!("{} got message {number} {problem}", self.connect.client);
            run.cluster.violated(invariant, detail);
        }
        if delivery.options.qos > Qos::AtMostOnce {
            self.in_flight.push((copy, delivery));
        }
    }

    fn check_delivery(
        &mut self,
        entry: &Entry,
        copy: &CopyId,
        delivery: &QueuedDelivery,
    ) -> Result<(), Breach> {
        let cluster = &self.run.cluster;
        let Session { inbox, subscriptions, is_persistent, .. } = &mut self.session;
        let connection = self.connect.connection.number;
        if inbox.has(copy) {
            cluster.count(if delivery.is_received {
                "repeated PUBREL"
            } else {
                "repeated delivery"
            });
            return inbox.on_repeat(copy, delivery, connection);
        }
        let is_queued = is_queued(delivery);
        cluster.count(match is_queued {
            true if entry.delay.is_zero() => "queued delivery",
            true => "delayed delivery",
            false => "backlog delivery",
        });
        inbox.on_first_delivery(entry, copy, delivery, connection)?;
        let form = subscriptions.check(entry, &self.connect.client, &delivery.options, is_queued);
        form.map_err(|problem| ("MqttFollowsSubscriptions", problem))?;
        let age = cluster.now() - self.opened_at;
        let opened_at = WallTime(cluster.wall().0 - age.as_millis() as u64);
        let (invariant, problem) = if !entry.may_be_due(cluster.now()) {
            ("NotBeforeDelay", "before its delay had passed")
        } else if is_queued && !delivery.is_duplicate && entry.had_expired(opened_at) {
            ("NoExpiredDelivery", "although it had expired before the client connected")
        } else if delivery.is_duplicate && self.opened_at < entry.created {
            ("SessionMatchesModel", "with the DUP flag, although it is newer than the connection")
        } else if !*is_persistent {
            ("SessionMatchesModel", "from the task, although its node delivers it too")
        } else {
            return Ok(());
        };
        Err((invariant, problem.to_owned()))
    }

    fn cursor(&mut self) -> &mut SessionCursor {
        self.cursor.as_mut().expect("only a session with cursors has a backlog")
    }
}
