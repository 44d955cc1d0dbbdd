//! Settlement of delivered messages: ack, nack, release and lease extension.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use sprawl_core::broker::command::{Command, FailureReport, PartitionCommand};
use sprawl_core::broker::request::{AckToken, ClientToken, Request, Settlement, TokenScope};
use sprawl_core::cluster::access::Action;
use sprawl_core::error::Refused;
use sprawl_core::ids::SubscriptionId;
use sprawl_core::zoo::is_planted;

use super::Messages;
use crate::authorization::Need;
use crate::{Caller, ServiceError, response};

/// The maximum number of tokens in one request.
const TOKENS_MAX: usize = 10_000;
/// The longest redelivery delay or lease extension.
const SPAN_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The longest time for which the report of a handler's error holds up its nack.
const REPORT_WAIT: Duration = Duration::from_secs(2);

/// A validated request to settle messages.
pub struct SettleRequest {
    tokens: Vec<ClientToken>,
    settlement: Settlement,
    error: Option<String>,
}

/// The result of a settlement.
pub struct SettleOutcome {
    /// The number of accepted tokens.
    pub accepted: u32,
    /// The tokens that match no current delivery of the subscription.
    pub expired: Vec<ClientToken>,
    /// The deliveries that the request ended. Empty for a lease extension.
    pub finished: Vec<AckToken>,
}

impl SettleRequest {
    /// Acknowledges messages, so that they are not delivered again.
    pub fn ack(tokens: &[String]) -> Result<Self, ServiceError> {
        Self::new(tokens, Settlement::Ack)
    }

    /// Returns messages for redelivery after `delay` (by default, the subscription's backoff), or
    /// dead-letters them.
    pub fn nack(
        tokens: &[String],
        delay: Option<Duration>,
        dead_letter: bool,
    ) -> Result<Self, ServiceError> {
        check_duration("delay", delay)?;
        Self::new(tokens, Settlement::Nack { delay, dead_letter })
    }

    /// Adds the handler's error to a nack. A dead letter carries the last one of its message.
    #[must_use]
    pub fn with_error(self, error: Option<&str>) -> Self {
        Self { error: error.filter(|text| !text.is_empty()).map(FailureReport::shorten), ..self }
    }

    /// Returns messages that no handler has seen, without counting an attempt.
    pub fn release(tokens: &[String]) -> Result<Self, ServiceError> {
        Self::new(tokens, Settlement::Release)
    }

    /// Extends leases to `by` from now (by default, the subscription's `ack_wait`).
    pub fn extend(tokens: &[String], by: Option<Duration>) -> Result<Self, ServiceError> {
        check_duration("by", by)?;
        Self::new(tokens, Settlement::Extend { by })
    }

    /// Acknowledges deliveries whose tokens the front end kept on behalf of its client.
    pub fn ack_tracked(tokens: Vec<AckToken>) -> Self {
        let tokens = tokens.into_iter().map(|token| ClientToken { token, scope: None });
        Self { tokens: tokens.collect(), settlement: Settlement::Ack, error: None }
    }

    /// Extends the leases of such deliveries by the subscription's `ack_wait`.
    pub fn extend_tracked(tokens: Vec<AckToken>) -> Self {
        Self { settlement: Settlement::Extend { by: None }, ..Self::ack_tracked(tokens) }
    }

    fn new(tokens: &[String], settlement: Settlement) -> Result<Self, ServiceError> {
        if tokens.len() > TOKENS_MAX {
            let reason = format!("more than {TOKENS_MAX}; send them in parts");
            return Err(ServiceError::invalid("tokens", reason));
        }
        let parse = |text: &String| {
            text.parse::<ClientToken>()
                .map_err(|error| ServiceError::invalid("tokens", format!("'{text}': {error}")))
        };
        Ok(Self {
            tokens: tokens.iter().map(parse).collect::<Result<_, _>>()?,
            settlement,
            error: None,
        })
    }
}

impl Messages<'_> {
    /// Settles messages. Tokens that were issued for another subscription count as expired.
    pub async fn settle(
        self,
        caller: &Caller,
        subscription: &SubscriptionId,
        request: SettleRequest,
    ) -> Result<SettleOutcome, ServiceError> {
        self.service
            .access()
            .authorize(caller, Need::Group(Action::Consume, subscription.as_str()))?;
        if is_planted("exhausted-node-refuses-acks") {
            self.service.memory().check_for_publish()?;
        }
        let SettleRequest { mut tokens, settlement, error } = request;
        let _session = self.service.groups().member_session(caller, subscription).await?;
        self.service
            .access()
            .authorize(caller, Need::Subscription(Action::Consume, subscription))?;
        let scope = self.token_scope(subscription);
        let in_scope = |one: &ClientToken| one.scope.is_none_or(|its| its == scope);
        let own: Vec<_> = tokens.iter().filter(|one| in_scope(one)).map(|one| one.token).collect();
        if let Some(error) = error {
            self.report_failure(subscription, &own, &error).await;
        }
        let request =
            Request::Settle { subscription: subscription.clone(), tokens: own.clone(), settlement };
        let (accepted, rejected) =
            response::settled(self.service.request(request, Duration::ZERO).await)?;
        // A partition cannot tell an unknown subscription from one without leases.
        if accepted == 0
            && !self.service.view().subscriptions.contains_key(&subscription.without_member())
        {
            return Err(Refused::NoSubscription(subscription.clone()).into());
        }
        let rejected: BTreeSet<AckToken> = rejected.into_iter().collect();
        tokens.retain(|one| !in_scope(one) || rejected.contains(&one.token));
        let finished = match settlement {
            Settlement::Ack | Settlement::Nack { .. } | Settlement::Release => own,
            Settlement::Extend { .. } | Settlement::Probe(_) | Settlement::Disconnect(_) => {
                Vec::new()
            }
        };
        Ok(SettleOutcome { accepted, expired: tokens, finished })
    }

    /// Passes a handler's error to the leaders of the tokens' partitions. The nack matters more
    /// than its explanation, so it goes ahead even if this fails.
    async fn report_failure(self, consumer: &SubscriptionId, tokens: &[AckToken], error: &str) {
        let view = self.service.view();
        let mut by_partition = BTreeMap::<_, Vec<_>>::new();
        for token in tokens {
            by_partition.entry(token.partition).or_default().push((token.offset, token.attempt));
        }
        let mut requests = Vec::new();
        for (id, deliveries) in by_partition {
            let Some(partition) = view.partitions.get(&id) else { continue };
            let report =
                FailureReport { consumer: consumer.clone(), deliveries, error: error.to_owned() };
            let command = PartitionCommand::to(partition, Command::Failure(report));
            requests.push(self.service.request(Request::Command(command.into()), Duration::ZERO));
        }
        let _ = tokio::time::timeout(REPORT_WAIT, join_all(requests)).await;
    }

    /// Makes leased messages available again at once, without counting an attempt. If this fails,
    /// they are redelivered when their leases expire.
    pub async fn release(self, subscription: &SubscriptionId, tokens: Vec<AckToken>) {
        let subscription = subscription.clone();
        self.service
            .node()
            .request(Request::Settle { subscription, tokens, settlement: Settlement::Release })
            .await;
    }

    /// Postpones the expiry of a subscription, or of a member's group.
    pub async fn record_use(self, subscription: &SubscriptionId) {
        // A settle request without tokens counts as use, and has no other effect.
        self.release(subscription, Vec::new()).await;
    }

    /// Returns the scope of a subscription's tokens. It changes when the subscription is deleted
    /// and created again.
    pub fn token_scope(self, subscription: &SubscriptionId) -> TokenScope {
        TokenScope::of(&self.service.view(), subscription)
    }
}

fn check_duration(field: &str, duration: Option<Duration>) -> Result<(), ServiceError> {
    if duration.is_some_and(|duration| duration > SPAN_MAX) {
        return Err(ServiceError::invalid(field, format!("longer than {} s", SPAN_MAX.as_secs())));
    }
    Ok(())
}
