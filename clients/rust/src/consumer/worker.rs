//! The background task of a consumer: pulls, settlements, lease extensions, heartbeats and close.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::builder::Settings;
use super::session::{Session, Subscription, UPKEEP_TIMEOUT_MIN};
use super::state::{Action, Phase, Pull, State, Ticket};
use crate::codec::{self, duration_text};
use crate::error::{CloseError, Error};
use crate::log;
use crate::transport::{Request, backoff, decode};

/// The longest time for which close waits for an open pull.
const LAST_PULL_WAIT_MAX: Duration = Duration::from_secs(3);
/// The longest time for which a pull waits for the settlement of a lone message.
const SETTLE_WAIT_MAX: Duration = Duration::from_secs(1);
/// The time for which the first settlement waits for others.
const SETTLE_LINGER: Duration = Duration::from_millis(5);

/// The part of a consumer that its handle, its deliveries and its task share.
pub(super) struct Worker {
    pub(super) subscription: Subscription,
    pub(super) settings: Settings,
    state: Mutex<State>,
    changed: Notify,
}

/// The response to an ack, a nack or an extension.
#[derive(Deserialize)]
struct TokenResponse {
    #[serde(default)]
    expired: HashSet<String>,
}

/// A failed pull.
struct PullFailure {
    error: Error,
    /// Whether the consumer retries it. Otherwise, a waiting call gets the error.
    is_retried: bool,
}

impl Worker {
    pub(super) fn new(subscription: Subscription, settings: Settings, state: State) -> Self {
        Self { subscription, settings, state: Mutex::new(state), changed: Notify::new() }
    }

    /// Changes the state, and wakes everything that waits for it.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state());
        self.changed.notify_waiters();
        result
    }

    /// Waits until `check` returns a value.
    pub(super) async fn wait_for<T>(&self, check: impl Fn(&State) -> Option<T>) -> T {
        loop {
            // Subscribe before the check, or a change right after it would be missed.
            let changed = self.changed.notified();
            let found = check(&self.state());
            match found {
                Some(value) => return value,
                None => changed.await,
            }
        }
    }

    /// Waits until `condition` holds.
    pub(super) async fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        self.wait_for(move |state| if condition(state) { Some(()) } else { None }).await;
    }

    /// Waits for the settlements that are queued now, and returns the first failure since the
    /// previous flush.
    pub(super) async fn flush(&self) -> Result<(), Error> {
        self.drain().await;
        self.state().settle_error.take().map_or(Ok(()), Err)
    }

    /// Waits for the settlements that are queued now.
    pub(super) async fn drain(&self) {
        let target = self.state().queued;
        self.wait_until(|state| state.sent >= target).await;
    }

    /// Works until the consumer is closed, or its close times out.
    pub(super) async fn run(&self) -> Result<(), Error> {
        let limit = self.subscription.transport.close_timeout;
        let result = tokio::select! {
            biased;
            result = self.serve(limit) => Some(result),
            () = self.closing_for(limit) => None,
        };
        self.update(State::close);
        match (result, self.state().unsettled()) {
            (Some(result), 0) => result,
            (_, unsettled) => Err(Error::Close(CloseError { unsent: 0, unsettled })),
        }
    }

    /// Passes an error to the application's hook, or else to the log.
    pub(super) fn report(&self, operation: &str, error: &Error) {
        let name = &self.subscription.name;
        match &self.settings.on_error {
            Some(hook) => hook(operation, error),
            None if error.is_retryable() => self.subscription.transport.outage.record(Some(error)),
            None => log::warn(format_args!("{operation} failed for {name:?}: {error}")),
        }
    }

    async fn serve(&self, close_timeout: Duration) -> Result<(), Error> {
        let handlers = async {
            let is_done = |state: &State| state.phase != Phase::Open && !state.has_handlers();
            tokio::select! {
                biased;
                () = self.wait_until(is_done) => {}
                () = self.closing_for(close_timeout / 4 * 3) => {}
            }
        };
        let consume = async {
            tokio::join!(self.pull_until_close(close_timeout), handlers);
            self.update(State::close);
            self.flush().await
        };
        let flushed = tokio::select! {
            biased;
            flushed = consume => flushed,
            never = self.settle_loop() => match never {},
            never = self.give_back_loop() => match never {},
            never = self.extend_loop() => match never {},
            never = self.heartbeat_loop() => match never {},
        };
        let (session, is_lost) = self.session();
        if is_lost { flushed } else { flushed.and(self.subscription.leave(&session.path).await) }
    }

    /// Waits until `time` after the start of the close.
    async fn closing_for(&self, time: Duration) {
        self.closing().await;
        sleep(time).await;
    }

    async fn closing(&self) {
        self.wait_until(|state| state.phase != Phase::Open).await;
    }

    async fn pull_until_close(&self, close_timeout: Duration) {
        let stop = async {
            self.closing().await;
            // A cancelled pull may leave messages leased. Only leaving a group releases those.
            if !self.subscription.is_group {
                let idle = self.wait_until(|state| !state.is_pulling);
                let _ = timeout(LAST_PULL_WAIT_MAX.min(close_timeout / 2), idle).await;
                self.update(|state| state.release(|_| true));
            }
        };
        tokio::select! {
            biased;
            () = stop => {}
            never = self.pull_loop() => match never {},
        }
    }

    /// Pulls while a call waits for a message. A cancelled call thus abandons no leased messages.
    async fn pull_loop(&self) -> Infallible {
        let mut failures = 0;
        loop {
            self.wait_for(|state| state.demand(&self.settings)).await;
            let pull = self.update(|state| state.begin_pull(&self.settings, Instant::now()));
            let Some(pull) = pull else { continue };
            let result = self.pull(pull).await;
            self.update(|state| state.is_pulling = false);
            let Err(PullFailure { error, is_retried }) = result else {
                failures = 0;
                continue;
            };
            failures += 1;
            let wait = backoff(failures, &error);
            if is_retried {
                self.report("pull", &error);
            } else {
                self.update(|state| state.pull_error = Some(error));
            }
            sleep(wait).await;
        }
    }

    /// Rejoins the group if necessary, and makes one long poll.
    async fn pull(&self, pull: Pull) -> Result<(), PullFailure> {
        let sent = self.wait_until(|state| state.sent >= pull.after);
        let _ = timeout(SETTLE_WAIT_MAX, sent).await;
        if self.state().phase != Phase::Open {
            return Ok(());
        }
        let classify = |error: Error, is_lost: bool| {
            let is_retried = is_lost || error.is_retryable();
            PullFailure { error, is_retried }
        };
        let (mut session, is_lost) = self.session();
        if is_lost {
            let joined = self.subscription.join().await.map_err(|error| classify(error, false))?;
            session = joined.session.clone();
            self.update(|state| {
                state.session = joined.session;
                state.delivery = joined.delivery;
                state.is_lost = false;
            });
        }
        let count = pull.count;
        let wait = self.settings.poll_wait;
        let path = format!("{}/messages?max={count}&wait={}", session.path, duration_text(wait));
        let mut request = Request::binary(Method::GET, path, None);
        if pull.is_prefetch {
            request = request.with_header("sprawl-prefetch", "true");
        }
        let transport = &self.subscription.transport;
        let body =
            transport.attempt(&request, transport.request_timeout.saturating_add(wait)).await;
        transport.outage.record(body.as_ref().err());
        let mut messages = body.and_then(codec::decode_pull).map_err(|error| {
            let is_lost = self.check_membership(&session, &error);
            classify(error, is_lost)
        })?;
        let received = Instant::now();
        if let Some(keyring) = &self.settings.keyring {
            for (message, _) in &mut messages {
                message.decrypt(keyring, self.settings.allow_plaintext);
            }
        }
        self.update(|state| state.on_pull(messages, pull.is_prefetch, received));
        Ok(())
    }

    async fn give_back_loop(&self) -> Infallible {
        loop {
            sleep_until(self.wait_for(State::give_back_at).await).await;
            self.update(|state| state.give_back(Instant::now()));
        }
    }

    /// Sends the settlements in the order in which the application made them.
    async fn settle_loop(&self) -> Infallible {
        loop {
            let next = self.state().next_settlements();
            let Some((action, tickets)) = next else {
                let is_urgent = self
                    .wait_for(|state| (state.sent < state.queued).then_some(state.is_urgent))
                    .await;
                if !is_urgent {
                    sleep(SETTLE_LINGER).await;
                }
                continue;
            };
            let error = self.settle(action, &tickets).await.err();
            self.update(|state| state.on_settled(tickets.len(), error));
        }
    }

    async fn settle(&self, action: Action, tickets: &[Arc<Ticket>]) -> Result<(), Error> {
        let (verb, mut options) = match action {
            Action::Ack => ("ack", json!({})),
            Action::Nack(None) => ("nack", json!({})),
            Action::Nack(Some(delay)) => ("nack", json!({"delay": duration_text(delay)})),
            Action::DeadLetter => ("nack", json!({"dead_letter": true})),
            Action::Release => ("release", json!({})),
        };
        if verb == "nack"
            && let Some(reason) = tickets[0].error.get()
        {
            options["error"] = json!(reason);
        }
        let transport = &self.subscription.transport;
        let response = transport.call(&token_request(verb, tickets, options)).await;
        let expired = match response.and_then(|body| decode::<TokenResponse>(&body)) {
            Ok(response) => response.expired.len(),
            Err(error) if self.check_membership(&tickets[0].session, &error) => tickets.len(),
            Err(error) => {
                self.report(verb, &error);
                return Err(error);
            }
        };
        if expired > 0 && action != Action::Release {
            self.report(verb, &Error::LeaseExpired(expired));
        }
        Ok(())
    }

    /// Checks the leases six times per ack wait. A failed extension is thus repeated, on the next
    /// node, before the leases end.
    async fn extend_loop(&self) -> Infallible {
        let mut retry_after = Duration::ZERO;
        loop {
            let ack_wait = self.state().delivery.ack_wait;
            // An update or a new membership may bring shorter leases.
            let is_replaced = |state: &State| state.delivery.ack_wait != ack_wait;
            tokio::select! {
                biased;
                () = self.wait_until(is_replaced) => {}
                () = sleep(retry_after.max(ack_wait / 6)) => {}
            }
            retry_after = Duration::ZERO;
            let due =
                self.update(|state| state.due_leases(Instant::now(), self.settings.max_lease));
            let by = self.state().delivery.ack_wait;
            if let Some(first) = due.first()
                && let Err(error) = self.extend(&due, by).await
            {
                self.check_membership(&first.session, &error);
                self.report("extend", &error);
                retry_after = error.retry_after();
            }
        }
    }

    async fn extend(&self, tickets: &[Arc<Ticket>], by: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + by;
        let request = token_request("extend", tickets, json!({"by": duration_text(by)}));
        let response: TokenResponse = decode(&self.upkeep(&request, by).await?)?;
        self.update(|state| state.on_extended(tickets, &response.expired, deadline));
        Ok(())
    }

    /// Keeps a membership alive while the application makes no requests.
    async fn heartbeat_loop(&self) -> Infallible {
        let mut retry_in = None;
        loop {
            let timeout = self.wait_for(|state| state.session.timeout).await;
            sleep(retry_in.take().unwrap_or(timeout / 3)).await;
            let (session, is_lost) = self.session();
            let request = Request::json(Method::POST, format!("{}/heartbeat", session.path), None);
            if !is_lost && let Err(error) = self.upkeep(&request, timeout).await {
                self.check_membership(&session, &error);
                self.report("heartbeat", &error);
                retry_in = Some(error.retry_after().max(timeout / 10));
            }
        }
    }

    /// Sends a heartbeat or an extension once, and leaves time within `period` for another node.
    async fn upkeep(&self, request: &Request, period: Duration) -> Result<bytes::Bytes, Error> {
        let transport = &self.subscription.transport;
        let timeout = (period / 5).max(UPKEEP_TIMEOUT_MIN).min(transport.request_timeout);
        transport.attempt(request, timeout).await
    }

    /// Returns whether an error ends a membership. If so, the next pull joins again.
    fn check_membership(&self, session: &Arc<Session>, error: &Error) -> bool {
        let is_lost = self.subscription.is_group && error.status() == Some(404);
        if is_lost {
            self.update(|state| state.on_membership_lost(session));
        }
        is_lost
    }

    /// Returns the session, and whether it is lost.
    fn session(&self) -> (Arc<Session>, bool) {
        let state = self.state();
        (state.session.clone(), state.is_lost)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Builds a request for one or more tickets of one session.
fn token_request(verb: &str, tickets: &[Arc<Ticket>], mut body: Value) -> Request {
    body["tokens"] = tickets.iter().map(|ticket| ticket.token.as_str()).collect();
    Request::json(Method::POST, format!("{}/{verb}", tickets[0].session.path), Some(&body))
}
