//! Repeated checks for operations that outlast their first one: long polls and streams.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::broker::request::{AckToken, Delivered};
use sprawl_core::cluster::access::Action;
use sprawl_core::ids::SubscriptionId;
use sprawl_core::zoo::is_planted;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Access, Need};
use crate::{Caller, Service, ServiceError};

/// The interval at which a waiting operation checks its caller's permissions again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of a stream's latest deliveries that are released when its caller loses access.
/// Earlier ones are redelivered when their leases expire.
const TRACKED_LEASES_MAX: usize = 1_000;

/// The continued authorization of one stream. Once access is lost, it stays lost, and the stream's
/// leases are released. Clones share their state.
#[derive(Clone)]
pub struct AccessWatch(Arc<WatchedConsumer>);

struct WatchedConsumer {
    service: Service,
    caller: Caller,
    subscription: SubscriptionId,
    state: Mutex<WatchState>,
}

struct WatchState {
    next_check: Instant,
    /// The latest deliveries, including those that have been settled since.
    leases: VecDeque<AckToken>,
    /// The error of the first check that failed.
    loss: Option<ServiceError>,
}

impl Access<'_> {
    /// Starts to watch a caller's access to a subscription. `None` if authentication is off.
    pub(crate) fn watch(
        self,
        caller: &Caller,
        subscription: &SubscriptionId,
    ) -> Option<AccessWatch> {
        if !self.checks_permissions() || is_planted("revocation-misses-open-streams") {
            return None;
        }
        let next_check = Instant::now() + RECHECK_INTERVAL;
        let state = Mutex::new(WatchState { next_check, leases: VecDeque::new(), loss: None });
        Some(AccessWatch(Arc::new(WatchedConsumer {
            service: self.service.clone(),
            caller: caller.clone(),
            subscription: subscription.clone(),
            state,
        })))
    }

    /// Completes once the caller no longer has a permission; never if authentication is off.
    pub async fn access_lost(self, caller: &Caller, need: Need<'_>) -> ServiceError {
        if !self.checks_permissions() {
            return std::future::pending().await;
        }
        loop {
            sleep(RECHECK_INTERVAL).await;
            if let Err(error) = self.authorize(caller, need) {
                return error;
            }
        }
    }

    /// Checks that the caller may receive the messages that it has leased, or else releases them.
    ///
    /// Their topics are checked too, because the subscription may have changed during the pull.
    pub(crate) fn authorize_deliveries(
        self,
        caller: &Caller,
        subscription: &SubscriptionId,
        messages: &[Delivered],
    ) -> Result<(), ServiceError> {
        let checked = self.enforce(caller, |rules| {
            rules.check(Need::Subscription(Action::Consume, subscription))?;
            if is_planted("wildcard-grant-matches-only-existing-topics") {
                return Ok(());
            }
            let mut runs = messages.chunk_by(|one, next| one.topic == next.topic);
            runs.try_for_each(|run| {
                rules.check(Need::Topics(Action::Consume, run[0].topic.as_str()))
            })
        });
        checked.inspect_err(|_| {
            self.release_in_background(subscription, messages.iter().map(|m| m.token).collect());
        })
    }

    pub(crate) fn release_in_background(
        self,
        subscription: &SubscriptionId,
        tokens: Vec<AckToken>,
    ) {
        if !tokens.is_empty() {
            let service = self.service.clone();
            let subscription = subscription.clone();
            tokio::spawn(async move { service.messages().release(&subscription, tokens).await });
        }
    }
}

impl AccessWatch {
    /// Completes once access is lost. Cancel safe: a new call keeps the time of the next check.
    pub async fn lost(&self) -> ServiceError {
        loop {
            let next_check = {
                let mut state = self.lock();
                if state.loss.is_none() && Instant::now() >= state.next_check {
                    self.check(&mut state, &[]);
                }
                if let Some(error) = &state.loss {
                    return error.clone();
                }
                state.next_check
            };
            sleep_until(next_check).await;
        }
    }

    /// Returns whether a check has failed.
    pub(crate) fn is_lost(&self) -> bool {
        self.lock().loss.is_some()
    }

    /// Checks that the stream may deliver these messages, and tracks their leases.
    pub(crate) fn admit(&self, messages: &[Delivered]) -> Result<(), ServiceError> {
        let mut state = self.lock();
        if state.loss.is_none() {
            self.check(&mut state, messages);
        } else {
            let tokens = messages.iter().map(|one| one.token).collect();
            self.0.service.access().release_in_background(&self.0.subscription, tokens);
        }
        state.loss.clone().map_or(Ok(()), Err)
    }

    fn check(&self, state: &mut WatchState, messages: &[Delivered]) {
        let WatchedConsumer { service, caller, subscription, .. } = &*self.0;
        state.next_check = Instant::now() + RECHECK_INTERVAL;
        if let Err(error) = service.access().authorize_deliveries(caller, subscription, messages) {
            state.loss = Some(error);
            service
                .access()
                .release_in_background(subscription, std::mem::take(&mut state.leases).into());
            service.access().state.counters.revoked_streams.fetch_add(1, Ordering::Relaxed);
            return;
        }
        for message in messages {
            if state.leases.len() >= TRACKED_LEASES_MAX {
                state.leases.pop_front();
            }
            state.leases.push_back(message.token);
        }
    }

    fn lock(&self) -> MutexGuard<'_, WatchState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
