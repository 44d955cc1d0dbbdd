//! The subscribing client: pulls messages, and then acks them, nacks them, extends their leases or
//! lets them expire.

use std::time::Duration;

use serde_json::{Value, json};

use super::{ClientContext, HttpClient, HttpResult, RunPhase, backoff, topic_name};
use crate::history;
use crate::history::{ObservedMessage, SubscriptionRecord};
use crate::invariants::{check_count, check_due, check_order, check_wanted};
use crate::plan::{Filter, SimRng, SubscriberPlan};

/// Long-poll wait of a pull.
const WAIT: Duration = Duration::from_secs(2);

/// Timeout of an ack, nack or extend request.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Batch size of a pull after healing.
const CATCH_UP_BATCH: u64 = 1_000;

/// A delivered message that has not been settled.
struct Delivery {
    message: ObservedMessage,
    token: Value,
    /// Whether the client always fails to process the message.
    poison: bool,
}

struct SubscriberClient {
    ctx: ClientContext,
    name: String,
    plan: SubscriberPlan,
    http: HttpClient,
    rng: SimRng,
}

/// Subscribes, and consumes messages until the run ends.
pub(crate) async fn subscribe(
    ctx: ClientContext,
    number: usize,
    plan: SubscriberPlan,
    rng: SimRng,
) {
    tokio::time::sleep(Duration::from_millis(plan.at_ms)).await;
    let name = format!("s{number}");
    let idle = Duration::from_millis(plan.idle_ms);
    let subscribed = SubscriptionRecord {
        topics: plan.topics.clone(),
        latest: plan.latest,
        filter: plan.filter.clone(),
        max_deliver: plan.max_deliver(),
        ..SubscriptionRecord::default()
    };
    ctx.history().subscribed.insert(name.clone(), subscribed);
    let mut client = SubscriberClient { ctx, name, plan, http: HttpClient::default(), rng };
    client.create_subscription().await;
    tokio::time::sleep(idle).await;
    while client.ctx.phase() != RunPhase::Finished {
        let deliveries = client.pull().await;
        if !deliveries.is_empty() {
            client.process(deliveries).await;
        }
    }
}

impl SubscriberClient {
    /// Creates the subscription, retrying until it succeeds or the run ends.
    async fn create_subscription(&mut self) {
        let body = subscribe_body(&self.name, &self.plan);
        for n in 0.. {
            let response = self.http.post("/subscribe", &body, Duration::from_secs(12)).await;
            if response.ok().is_some() {
                let now_ms = self.ctx.now_ms();
                if let Some(subscription) = self.ctx.history().subscribed.get_mut(&self.name) {
                    subscription.subscribed_ms = Some(now_ms);
                }
                self.ctx.trace.log_client(&(&self.name, "subscribed"));
                return;
            }
            if self.ctx.phase() == RunPhase::Finished {
                return;
            }
            tokio::time::sleep(backoff(n)).await;
        }
    }

    /// Pulls a batch of messages.
    async fn pull(&mut self) -> Vec<Delivery> {
        let chaos = self.ctx.phase() == RunPhase::Chaos;
        // After healing, even a slow client catches up as fast as it can.
        let max = if chaos { self.plan.max } else { CATCH_UP_BATCH };
        let path =
            format!("/subscriptions/{}/messages?max={max}&wait={}ms", self.name, WAIT.as_millis());
        let aborts = chaos && self.rng.chance(self.plan.breaks_percent);
        let timeout = match aborts {
            true => Duration::from_millis(self.rng.log_range(1, 200)),
            false => WAIT + Duration::from_secs(3),
        };
        let window = self.ctx.begin_request();
        let overlaps = self.ctx.trace.overlaps(&self.name);
        let response = self.http.get(&path, timeout).await;
        let overlapped = self.ctx.trace.overlaps(&self.name) != overlaps;
        let window = history::RequestWindow { overlapped, ..self.ctx.end_request(window) };
        let Some(messages) = response.ok().and_then(|body| body["messages"].as_array()) else {
            tokio::time::sleep(Duration::from_millis(300)).await;
            return Vec::new();
        };
        let mut deliveries = Vec::new();
        for message in messages {
            let Some(seen) = self.ctx.observe(message, window) else { continue };
            self.on_delivery(&seen, window);
            let poison = message["headers"]["poison"] == "yes";
            deliveries.push(Delivery {
                message: seen,
                token: message["ack_token"].clone(),
                poison,
            });
        }
        deliveries
    }

    /// Checks a delivery against the subscription invariants.
    fn on_delivery(&self, seen: &ObservedMessage, window: history::RequestWindow) {
        let findings = &self.ctx.findings;
        let mut history = self.ctx.history();
        check_due(&history, seen, window, findings);
        check_wanted(&history, &self.name, seen, findings);
        check_order(&mut history, &self.name, seen, window, findings);
        if let Some(subscription) = history.subscribed.get_mut(&self.name) {
            check_count(subscription, seen, window, findings);
        }
        let message = history.published.get(&seen.id);
        let delayed = message.is_some_and(|message| message.attributes.delay_ms > 0);
        history.count(history::DELAYED, u64::from(delayed));
        history.count(history::REDELIVERED, u64::from(seen.attempt > 1));
    }

    /// Simulates processing a batch, and settles its messages as the plan specifies.
    async fn process(&mut self, deliveries: Vec<Delivery>) {
        let chaos = self.ctx.phase() == RunPhase::Chaos;
        let work = Duration::from_millis(self.rng.range(0, self.plan.work_ms));
        let forgets = self.rng.chance(self.plan.forgets_percent);
        if chaos {
            if self.rng.chance(self.plan.extends_percent) {
                self.extend(&deliveries).await;
            }
            tokio::time::sleep(work).await;
            if forgets {
                return;
            }
        }
        let mut processed = Vec::new();
        let mut nacked = Vec::new();
        let mut rejected = Vec::new();
        for one in deliveries {
            let nacks = self.plan.nacks_percent;
            let rejects = self.plan.rejects_percent;
            if one.poison {
                // Nack a poison message, or let its lease expire.
                if !chaos || self.rng.percent(50) {
                    nacked.push(one);
                }
            } else if chaos && self.rng.chance(nacks) {
                nacked.push(one);
            } else if chaos && self.rng.chance(rejects) {
                rejected.push(one);
            } else {
                processed.push(one);
            }
        }
        self.acknowledge(processed).await;
        let pause = self.plan.nack_delay_ms;
        let pause = if chaos && pause > 0 { Some(self.rng.range(1, pause)) } else { None };
        let mut body = json!({});
        if let Some(pause) = pause {
            body["delay"] = json!(format!("{pause}ms"));
        }
        self.nack(&nacked, body, history::NACKED).await;
        self.nack(&rejected, json!({ "dead_letter": true }), history::REJECTED).await;
    }

    async fn acknowledge(&mut self, deliveries: Vec<Delivery>) {
        if deliveries.is_empty() {
            return;
        }
        let response = self.settle("ack", &deliveries, json!({})).await;
        let mut history = self.ctx.history();
        history.acknowledged += response.ok().and_then(|body| body["acked"].as_u64()).unwrap_or(0);
        let expired = match response.ok() {
            Some(body) => body["expired"].as_array().cloned().unwrap_or_default(),
            None if response.is_outcome_unknown() => Vec::new(),
            None => return,
        };
        let Some(subscription) = history.subscribed.get_mut(&self.name) else { return };
        for Delivery { message: seen, token, .. } in deliveries {
            if !expired.contains(&token)
                && let Some(received) = subscription.received.get_mut(&(seen.topic, seen.id))
            {
                received.acknowledged = true;
            }
        }
    }

    async fn nack(&mut self, deliveries: &[Delivery], body: Value, kind: &'static str) {
        if !deliveries.is_empty() {
            let response = self.settle("nack", deliveries, body).await;
            let accepted = response.ok().and_then(|body| body["acked"].as_u64()).unwrap_or(0);
            self.ctx.history().count(kind, accepted);
        }
    }

    async fn extend(&mut self, deliveries: &[Delivery]) {
        let by = self.rng.log_range(100, 10_000);
        let response = self.settle("extend", deliveries, json!({ "by": format!("{by}ms") })).await;
        let accepted = response.ok().and_then(|body| body["acked"].as_u64()).unwrap_or(0);
        self.ctx.history().count(history::EXTENDED, accepted);
    }

    /// Sends an ack, nack or extend request for the deliveries.
    async fn settle(
        &mut self,
        action: &str,
        deliveries: &[Delivery],
        mut body: Value,
    ) -> HttpResult {
        body["tokens"] = deliveries.iter().map(|one| one.token.clone()).collect();
        let path = format!("/subscriptions/{}/{action}", self.name);
        let response = self.http.post(&path, &body, SETTLE_TIMEOUT).await;
        let status = match &response {
            HttpResult::Response(status, _) => *status,
            HttpResult::NoResponse => 0,
        };
        self.ctx.trace.log_client(&(&self.name, action, deliveries.len(), status));
        response
    }
}

/// Returns the body of the subscribe request.
fn subscribe_body(name: &str, plan: &SubscriberPlan) -> Value {
    let topics: Vec<String> = match &plan.pattern {
        Some(pattern) => vec![pattern.clone()],
        None => plan.topics.iter().map(|&topic| topic_name(topic)).collect(),
    };
    let mut body = json!({
        "id": name,
        "topics": topics,
        "from": if plan.latest { "latest" } else { "earliest" },
        "ack_wait": format!("{}ms", plan.ack_wait_ms),
    });
    if let Some(max_deliver) = plan.max_deliver {
        body["max_deliver"] = json!(max_deliver);
    }
    if !plan.backoff_ms.is_empty() {
        body["backoff"] = plan.backoff_ms.iter().map(|pause| format!("{pause}ms")).collect();
    }
    if let Some(filter) = &plan.filter {
        body["filter"] = match filter {
            Filter::Kinds(kinds) => json!({ "headers": { "kind": kinds } }),
            Filter::NoKind => json!({ "headers": { "kind": { "exists": false } } }),
            Filter::KeyPrefix(prefix) => json!({ "key": { "prefix": prefix } }),
            Filter::Keys(keys) => json!({ "key": keys }),
        };
    }
    body
}
