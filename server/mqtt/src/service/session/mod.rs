//! One connection's side of an MQTT session.
//!
//! The front end passes in the client's requests and receipts, and polls for the packets to send.
//! One batch of requests is in flight at a time, which keeps their order.

mod barriers;
mod context;
mod inbound;
mod lifecycle;
mod outbound;
mod outgoing;
mod overdue;
mod overflow;
pub(crate) mod protocol;
mod publish;
mod share_groups;
mod shares;
mod stream;
mod subscribe;
mod superseded;

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU16;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use sprawl_core::ids::ChangeIndex;
use sprawl_core::tasks::mqtt::{
    LogPosition, OPERATIONS_MAX, Opened, Operation, Qos, TopicFilter, Updated,
};
use sprawl_server_service::ServiceError;
use tokio::time::{Sleep, sleep};

use crate::Mqtt;
use crate::service::pending::PendingSubscribe;
use crate::service::settings::is_system;
use context::{ReceiveWindow, SessionContext};
use inbound::{Inbound, Route};
use outbound::Outbound;
use outgoing::RetainedCursor;
use protocol::{ClientRequest, PacketId, Receipt, SendRetained, SessionEvent, SessionFailure};
use stream::Stream;
use subscribe::{Accepted, Subscriptions};

/// The interval at which a connection's credential and permissions are checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

type PendingStep = BoxFuture<'static, Result<StepOutcome, SessionFailure>>;

/// A session while it has this connection.
pub(crate) struct MqttSession {
    context: Arc<SessionContext>,
    subscriptions: Subscriptions,
    inbound: Inbound,
    outbound: Outbound,
    step: Option<PendingStep>,
    answers: VecDeque<SessionEvent>,
    /// Whether the session task has news, which may be a takeover.
    is_notified: bool,
    /// Whether the latest batch was an update. Updates and other batches take turns.
    has_just_updated: bool,
    /// Whether deliveries wait, because retained messages must go first.
    is_subscribing: bool,
    is_closing: bool,
    /// `None` if authentication is off.
    recheck: Option<Pin<Box<Sleep>>>,
    /// The revision of the access policy that allowed the subscriptions.
    checked_policy: Option<ChangeIndex>,
    registration: Registration,
}

/// A connection's entry in the hub.
struct Registration {
    mqtt: Mqtt,
    number: u64,
    /// Whether the session task may have accepted the connection, and has not confirmed its end.
    may_be_open: bool,
}

/// The result of a [`PendingStep`].
enum StepOutcome {
    Published(Vec<SessionEvent>),
    Updated(Vec<SessionEvent>, Updated),
    Stored(PacketId, Vec<Accepted>, PendingSubscribe),
    Subscribed(SessionEvent, Vec<RetainedCursor>),
    Unsubscribed(PacketId, Vec<Option<TopicFilter>>),
}

impl MqttSession {
    fn new(
        context: Arc<SessionContext>,
        registration: Registration,
        opened: Opened,
        ends: Vec<LogPosition>,
        receive_max: Option<NonZeroU16>,
    ) -> Self {
        let Opened { connected, progress, starts, has_queued, .. } = opened;
        let mut subscriptions = Subscriptions::new(context.mqtt.clone(), context.number);
        connected.subscriptions.into_iter().for_each(|one| _ = subscriptions.insert(one));
        let mut outbound = Outbound::new(context.clone(), receive_max);
        let stream = |it| Stream::new(context.clone(), it, &starts, &ends, &subscriptions).into();
        outbound.stream = progress.map(stream);
        outbound.has_queued = has_queued;
        subscriptions.shared().for_each(|one| outbound.shares.join(one));
        if subscriptions.iter().any(|one| is_system(one.filter.as_str())) {
            outbound.send_figures(&subscriptions, false);
        }
        Self {
            subscriptions,
            inbound: Inbound::new(context.clone(), &connected.unreleased),
            outbound,
            step: None,
            answers: VecDeque::new(),
            is_notified: false,
            checked_policy: None,
            has_just_updated: false,
            is_subscribing: false,
            is_closing: false,
            recheck: context
                .mqtt
                .service
                .access()
                .checks_permissions()
                .then(|| Box::pin(sleep(RECHECK_INTERVAL))),
            registration,
            context,
        }
    }

    /// Returns whether the front end should read further packets.
    pub(crate) fn accepts_requests(&self) -> bool {
        !self.inbound.is_full()
    }

    /// Returns whether the next poll starts to publish.
    pub(crate) fn is_about_to_publish(&self) -> bool {
        self.step.is_none() && self.inbound.next_route() == Some(Route::Topics)
    }

    /// Returns the number of the client's QoS 2 messages that await PUBREL.
    pub(crate) fn unreleased(&self) -> usize {
        self.inbound.unreleased.len()
    }

    /// Queues a request whose packet had `bytes` bytes.
    pub(crate) fn on_request(&mut self, request: ClientRequest, bytes: usize) {
        self.inbound.push(request, bytes);
    }

    /// Handles the client's answer to a delivery. One that matches none is ignored.
    pub(crate) fn on_receipt(&mut self, packet_id: PacketId, receipt: Receipt) {
        self.answers.extend(self.outbound.on_receipt(packet_id, receipt));
    }

    /// Returns the next packet to send. After an error, the connection must close.
    pub(crate) fn poll_event(
        &mut self,
        task: &mut Context<'_>,
    ) -> Poll<Result<SessionEvent, SessionFailure>> {
        self.poll_progress(task)?;
        if let Some(answer) = self.answers.pop_front() {
            return Poll::Ready(Ok(answer));
        }
        self.answers = VecDeque::new();
        if !self.is_subscribing
            && let Some(event) = self.outbound.poll_event(task, &self.subscriptions)?
        {
            return Poll::Ready(Ok(event));
        }
        // Discarded deliveries leave receipts and free slots, and new ones need a save.
        if self.step.is_none() && self.needs_update() {
            task.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Carries out requests, and notices a takeover or a revocation, while nothing can be sent.
    pub(crate) fn poll_progress(&mut self, task: &mut Context<'_>) -> Result<(), SessionFailure> {
        self.poll_mailbox(task)?;
        self.poll_recheck(task)?;
        self.outbound.shares.poll_leases(task);
        self.poll_steps(task)
    }

    fn poll_mailbox(&mut self, task: &mut Context<'_>) -> Result<(), SessionFailure> {
        let mut hub = self.context.mqtt.state.hub.lock();
        let mailbox = hub.mailbox(self.context.number);
        if !mailbox.waker.as_ref().is_some_and(|known| known.will_wake(task.waker())) {
            mailbox.waker = Some(task.waker().clone());
        }
        self.is_notified |= std::mem::take(&mut mailbox.is_notified);
        let is_full = mailbox.missed.as_ref().is_some_and(|missed| missed.is_reliable);
        drop(hub);
        self.outbound.overflow.poll_stall(task, is_full)
    }

    fn poll_recheck(&mut self, task: &mut Context<'_>) -> Result<(), ServiceError> {
        while self.recheck.as_mut().is_some_and(|timer| timer.poll_unpin(task).is_ready()) {
            self.recheck = Some(Box::pin(sleep(RECHECK_INTERVAL)));
            self.context.mqtt.service.access().permissions(&self.context.caller)?;
            self.context.authorize_will()?;
            let policy = self.context.mqtt.service.view().settings.access().revision;
            if self.checked_policy.replace(policy) != Some(policy) {
                for subscription in self.subscriptions.iter() {
                    self.context.authorize_filter(&subscription.filter)?;
                }
            }
        }
        Ok(())
    }

    /// Runs batches until one is pending, or none is left.
    fn poll_steps(&mut self, task: &mut Context<'_>) -> Result<(), SessionFailure> {
        while let Some(mut step) = self.step.take().or_else(|| self.start_step()) {
            match step.poll_unpin(task) {
                Poll::Pending => {
                    self.step = Some(step);
                    break;
                }
                Poll::Ready(Ok(done)) => self.on_done(done),
                Poll::Ready(Err(failure)) => {
                    self.inbound.stop();
                    return Err(failure);
                }
            }
        }
        Ok(())
    }

    fn needs_update(&self) -> bool {
        let wants_news =
            self.is_notified || self.outbound.has_queued && self.outbound.wanted().count_max > 0;
        self.outbound.has_news(self.is_closing) || wants_news && !self.is_closing
    }

    fn start_step(&mut self) -> Option<PendingStep> {
        let route = match self.inbound.next_route() {
            Some(route) if self.has_just_updated || !self.needs_update() => route,
            _ if self.needs_update() => Route::Session,
            _ => return None,
        };
        self.has_just_updated = route == Route::Session;
        let context = self.context.clone();
        match route {
            Route::Topics => {
                let batch = self.inbound.take(route, 0);
                Some(Box::pin(async move {
                    context.run_publishes(batch).await.map(StepOutcome::Published)
                }))
            }
            Route::Session => {
                let save = self.outbound.stream.as_mut().and_then(|it| it.save(self.is_closing));
                let count = self.outbound.receipts.len().min(OPERATIONS_MAX - 1);
                let receipts: Vec<_> =
                    save.into_iter().chain(self.outbound.receipts.drain(..count)).collect();
                let batch = self.inbound.take(route, receipts.len());
                let wanted =
                    if self.is_closing { ReceiveWindow::EMPTY } else { self.outbound.wanted() };
                self.is_notified = false;
                Some(Box::pin(async move {
                    let (answers, updated) = context.run_update(receipts, batch, wanted).await?;
                    Ok(StepOutcome::Updated(answers, updated))
                }))
            }
            Route::Alone => {
                let request = self.inbound.take(route, 0).pop()?.request;
                let excess = match &request {
                    ClientRequest::Subscribe(_, filters) => self.subscriptions.excess(filters),
                    _ => BTreeSet::new(),
                };
                Some(Box::pin(change_subscriptions(context, request, excess)))
            }
        }
    }

    fn on_done(&mut self, done: StepOutcome) {
        match done {
            StepOutcome::Published(answers) => self.answer(answers),
            StepOutcome::Updated(answers, updated) => {
                self.outbound.on_updated(updated);
                self.answer(answers);
            }
            StepOutcome::Stored(packet_id, accepted, _pending) => {
                self.on_stored(packet_id, accepted)
            }
            StepOutcome::Subscribed(answer, cursors) => {
                self.is_subscribing = false;
                self.outbound.retained.extend(cursors);
                self.answers.push_back(answer);
            }
            StepOutcome::Unsubscribed(packet_id, filters) => {
                let mut remove = |filter: TopicFilter| {
                    self.outbound.stop_filter(&filter);
                    self.subscriptions.remove(&filter)
                };
                let existed = filters.into_iter().map(|one| one.is_some_and(&mut remove)).collect();
                self.answers.push_back(SessionEvent::Unsubscribed(packet_id, existed));
            }
        }
    }

    fn answer(&mut self, answers: Vec<SessionEvent>) {
        for answer in answers {
            // No PUBREL follows a failed PUBREC.
            if let SessionEvent::Published(Some(id), Qos::ExactlyOnce, Err(_)) = &answer {
                self.inbound.unreleased.remove(id);
            }
            if let SessionEvent::Published(_, qos, Err(_)) = &answer
                && self.context.is_resent_if_refused(*qos)
            {
                self.inbound.stop();
            }
            self.answers.push_back(answer);
        }
    }

    /// Starts stored subscriptions. SUBACK waits for the log ends that bound their retained
    /// messages, so that no message that is published after it counts as one.
    fn on_stored(&mut self, packet_id: PacketId, accepted: Vec<Accepted>) {
        let mut granted = Vec::new();
        let mut with_retained = Vec::new();
        let mut has_system = false;
        // No delivery has moved the cursors past the messages that No Local left out. Unless they
        // are saved now, the next connection would pass those messages to the new subscriptions.
        if let Some(stream) = &mut self.outbound.stream
            && self.subscriptions.iter().any(|one| one.options.no_local)
        {
            stream.cursor.touch();
        }
        for one in accepted {
            granted.push(one.map(|(subscription, retained)| {
                self.outbound.stop_filter(&subscription.filter);
                let qos = subscription.options.qos;
                let is_new = self.subscriptions.insert(subscription.clone());
                if subscription.filter.share_name().is_some() {
                    self.outbound.shares.join(&Arc::new(subscription.clone()));
                } else if let Some(stream) = &mut self.outbound.stream {
                    stream.on_subscribed(&subscription.from);
                }
                has_system |= is_system(subscription.filter.as_str());
                let sends =
                    retained == SendRetained::Always || retained == SendRetained::IfNew && is_new;
                if sends && subscription.filter.share_name().is_none() {
                    with_retained.push((subscription, is_new));
                }
                qos
            }));
        }
        if has_system {
            self.outbound.send_figures(&self.subscriptions, true);
        }
        let context = self.context.clone();
        let answer = SessionEvent::Subscribed(packet_id, granted);
        self.is_subscribing = true;
        self.step = Some(Box::pin(async move {
            Ok(StepOutcome::Subscribed(answer, context.retained_cursors(with_retained).await?))
        }));
    }
}

async fn change_subscriptions(
    context: Arc<SessionContext>,
    request: ClientRequest,
    excess: BTreeSet<usize>,
) -> Result<StepOutcome, SessionFailure> {
    match request {
        ClientRequest::Subscribe(id, filters) => {
            let parsed = filters.iter().flat_map(|one| one.filter.parse());
            let allowed = parsed.filter(|filter| context.may_subscribe(filter)).collect();
            let pending = context.mqtt.hold_publishes(context.number, allowed);
            // The client's earlier messages must precede the start of the subscription.
            context.await_outbox_briefly().await;
            Ok(StepOutcome::Stored(id, context.subscribe(filters, excess).await?, pending))
        }
        ClientRequest::Unsubscribe(id, texts) => {
            let filters: Vec<Option<TopicFilter>> =
                texts.iter().map(|text| text.parse().ok()).collect();
            let operations =
                filters.iter().flatten().cloned().map(Operation::Unsubscribe).collect();
            let (results, _) = context.update(operations, ReceiveWindow::EMPTY).await?;
            results.into_iter().collect::<Result<(), _>>()?;
            Ok(StepOutcome::Unsubscribed(id, filters))
        }
        ClientRequest::Publish(_) | ClientRequest::Release(_) => unreachable!("these are batched"),
    }
}

impl Registration {
    fn new(mqtt: &Mqtt, client: &str) -> Self {
        let number = mqtt.state.hub.lock().register(client);
        Self { mqtt: mqtt.clone(), number, may_be_open: false }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.mqtt.state.hub.lock().unregister(self.number, self.may_be_open);
    }
}
