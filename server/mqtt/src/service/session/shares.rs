//! A connection's pulls from its shared subscriptions, and the leases that it holds (rule H13).
//!
//! # H13. A share starts with its first session
//!
//! A new member takes the start of an existing one, or else the end offsets, and skips older
//! messages. Its connection extends leases until the messages are acknowledged.
//!
//! *Without it:* a newcomer runs the commands of last week, and a slow worker's jobs run twice.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use sprawl_core::broker::request::AckToken;
use sprawl_core::ids::SubscriptionId;
use sprawl_core::tasks::mqtt::{MqttSubscription, TopicFilter};
use sprawl_server_service::ServiceError;
use sprawl_server_service::messages::consumer::PULL_MAX;
use sprawl_server_service::messages::settle::SettleRequest;
use tokio::time::{Instant, Sleep, sleep};

use super::context::SessionContext;
use super::outgoing::{Origin, Outgoing};

/// The number of unacknowledged messages that a member may always have.
const LEASED_MIN: usize = 16;
/// The longest time between two extensions of a lease. It is less if `ack_wait` is short.
const EXTEND_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The time without an acknowledgement after which a member that holds messages counts as busy.
const BUSY_AFTER: Duration = Duration::from_millis(100);
/// The pause before each pull of a busy member, in which the other members take their turns.
const BUSY_PAUSE: Duration = Duration::from_millis(10);

/// The shares of a connection, including those that it has left with messages in flight.
pub(super) struct Shares {
    context: Arc<SessionContext>,
    members: BTreeMap<SubscriptionId, Member>,
    /// Whether the client has chosen a Receive Maximum.
    has_own_window: bool,
}

struct Member {
    filter: TopicFilter,
    /// `None` once the client has unsubscribed.
    subscription: Option<Arc<MqttSubscription>>,
    pull: Option<BoxFuture<'static, Result<Vec<Outgoing>, ServiceError>>>,
    /// The size of a pull. It starts at one, so that the members take turns, and grows while this
    /// one finishes whole pulls at once.
    batch: usize,
    /// The number of messages that have ended since the latest pull was answered.
    finished: usize,
    /// Whether the member gets its whole window, even if it acknowledges nothing. It may wait for a
    /// batch. Any other member that is slow leaves the backlog to the rest.
    fills_window: bool,
    last_finish: Option<Instant>,
    leased: BTreeSet<AckToken>,
    acknowledged: Vec<AckToken>,
    /// The timer of the next extension, while there are leases.
    extension: Option<Pin<Box<Sleep>>>,
}

impl Shares {
    pub(super) fn new(context: Arc<SessionContext>, has_own_window: bool) -> Self {
        Self { context, members: BTreeMap::new(), has_own_window }
    }

    /// Starts to pull for a subscription, if it is shared.
    pub(super) fn join(&mut self, subscription: &Arc<MqttSubscription>) {
        let Some(id) = subscription.filter.shared_subscription_id() else { return };
        let member = self.members.entry(id).or_insert_with(|| Member {
            filter: subscription.filter.clone(),
            subscription: None,
            pull: None,
            batch: 1,
            finished: 0,
            fills_window: self.has_own_window,
            last_finish: None,
            leased: BTreeSet::new(),
            acknowledged: Vec::new(),
            extension: None,
        });
        member.subscription = Some(subscription.clone());
    }

    pub(super) fn leave(&mut self, filter: &TopicFilter) {
        if let Some(member) =
            filter.shared_subscription_id().and_then(|id| self.members.get_mut(&id))
        {
            member.subscription = None;
            member.pull = None;
        }
    }

    /// Returns pulled messages, and starts pulls for up to `free` more.
    pub(super) fn poll_pulls(
        &mut self,
        task: &mut Context<'_>,
        free: usize,
    ) -> Result<Vec<Outgoing>, ServiceError> {
        let mut all = Vec::new();
        for (id, member) in &mut self.members {
            member.start_pull(id, free.saturating_sub(all.len()), &self.context);
            if let Some(Poll::Ready(pulled)) = member.pull.as_mut().map(|it| it.poll_unpin(task)) {
                member.pull = None;
                let pulled = pulled?;
                member.on_pulled(&pulled);
                all.extend(pulled);
                // The next pull starts at the next poll.
                task.waker().wake_by_ref();
            }
        }
        Ok(all)
    }

    /// Extends the leases that are due, so that no message is repeated while the client is there.
    pub(super) fn poll_leases(&mut self, task: &mut Context<'_>) {
        for (id, member) in self.members.iter_mut().filter(|(_, one)| !one.leased.is_empty()) {
            let timer = || {
                let view = self.context.mqtt.service.view();
                let third = view.subscriptions.get(id).map(|one| one.delivery.ack_wait / 3);
                Box::pin(sleep(third.map_or(EXTEND_INTERVAL_MAX, |it| it.min(EXTEND_INTERVAL_MAX))))
            };
            while member.extension.get_or_insert_with(timer).poll_unpin(task).is_ready() {
                member.extension = None;
                let tokens = member.leased.iter().copied();
                self.context.settle_share(
                    id.clone(),
                    &member.filter,
                    tokens.collect(),
                    SettleRequest::extend_tracked,
                );
            }
        }
    }

    /// Ends a delivery.
    pub(super) fn finish(&mut self, id: &SubscriptionId, token: AckToken) {
        let Some(member) = self.members.get_mut(id) else { return };
        member.leased.remove(&token);
        member.acknowledged.push(token);
        member.finished += 1;
        member.last_finish = Some(Instant::now());
        member.extension.take_if(|_| member.leased.is_empty());
    }

    pub(super) fn send_acknowledgements(&mut self) {
        for (id, member) in self.members.iter_mut().filter(|(_, one)| !one.acknowledged.is_empty())
        {
            let tokens = std::mem::take(&mut member.acknowledged);
            self.context.settle_share(
                id.clone(),
                &member.filter,
                tokens,
                SettleRequest::ack_tracked,
            );
        }
        self.members.retain(|_, one| one.subscription.is_some() || !one.leased.is_empty());
    }

    /// Returns the unacknowledged messages to the other members.
    pub(super) async fn close(&mut self) {
        self.send_acknowledgements();
        let all = std::mem::take(&mut self.members).into_iter().map(|(id, one)| (id, one.leased));
        for (id, leased) in all.filter(|(_, leased)| !leased.is_empty()).collect::<Vec<_>>() {
            self.context.mqtt.service.messages().release(&id, leased.into_iter().collect()).await;
        }
    }
}

impl Member {
    fn start_pull(&mut self, id: &SubscriptionId, free: usize, context: &Arc<SessionContext>) {
        let room = LEASED_MIN.max(2 * self.batch).saturating_sub(self.leased.len());
        let count = self.batch.min(if self.fills_window { free } else { free.min(room) });
        if self.pull.is_none()
            && count > 0
            && let Some(subscription) = self.subscription.clone()
        {
            let context = context.clone();
            let id = id.clone();
            let is_busy = !self.leased.is_empty()
                && self.last_finish.is_none_or(|at| at.elapsed() >= BUSY_AFTER);
            self.pull = Some(Box::pin(async move {
                if is_busy {
                    sleep(BUSY_PAUSE).await;
                }
                context.pull_share(&id, &subscription, count).await
            }));
        }
    }

    fn on_pulled(&mut self, pulled: &[Outgoing]) {
        let keeps_up = self.finished >= self.leased.len().max(1);
        let grows = pulled.len() >= self.batch && (keeps_up || self.fills_window);
        self.batch =
            if grows { (2 * self.batch).min(PULL_MAX.normal()) } else { pulled.len().max(1) };
        self.finished = 0;
        self.leased.extend(pulled.iter().filter_map(|one| match one.origin {
            Origin::Share(_, token) => Some(token),
            _ => None,
        }));
    }
}
