//! The publishing client. It retries with the same message ids until it knows the outcome.

mod lane;
mod message;

use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use sprawl_core::cluster::topic::Durability;
use sprawl_core::ids::Offset;

use super::{ClientContext, HttpClient, HttpResult, RunPhase, backoff, topic_name};
use crate::history::{
    AttemptOutcome, CONFLICTS, DUPLICATE_SEQUENCES, ProducerSequence, PublishedMessage, SHED,
};
use crate::invariants::memory::is_lack_of_memory;
use crate::invariants::{LightRequest, check_served};
use crate::plan::{GreedyPlan, PublisherPlan, SimRng};
use lane::Lane;
use message::OutgoingMessage;

/// Maximum node uptime during which a publish is retried. It is well within the dedup window.
const RETRY_MS_MAX: u64 = 30_000;

/// The problem types with which a node sheds load.
const SHEDDING: [&str; 2] = ["urn:sprawl:problem:over-share", "urn:sprawl:problem:overloaded"];

/// The body format of a batch.
#[derive(Clone, Copy, Debug)]
enum BatchFormat {
    Array,
    Lines,
}

/// A publisher with one connection.
struct PublisherClient {
    ctx: ClientContext,
    plan: PublisherPlan,
    http: HttpClient,
    /// Time at which a request last got no response. That request may still be queued at the node.
    unanswered_ms: Option<u64>,
}

/// The result for one message of a publish request.
struct MessageResult {
    outcome: AttemptOutcome,
    /// Whether the result is final, so that the message is not retried.
    is_final: bool,
    /// Whether the message was shed under load.
    shed: bool,
    /// Minimum delay before a retry.
    retry_after: Duration,
}

/// Publishes until the fault phase ends.
pub(crate) async fn publish(
    ctx: ClientContext,
    number: usize,
    plan: PublisherPlan,
    mut rng: SimRng,
) {
    tokio::time::sleep(Duration::from_millis(plan.at_ms)).await;
    let mut client = PublisherClient::new(ctx.clone(), plan.clone());
    let mut next = 0u64;
    let mut lane = plan.has_lane.then(|| Lane::new(number));
    let mut before = None;
    let mut starts = ctx.starts();
    loop {
        let count = if plan.batch_max > 1 { rng.range(1, plan.batch_max) } else { 1 };
        let pause = rng.range(1, 2 * plan.pause_ms) * count;
        tokio::time::sleep(Duration::from_millis(pause)).await;
        if ctx.phase() != RunPhase::Chaos {
            return;
        }
        let writer = match &mut lane {
            Some(lane) => lane.begin_batch(&ctx),
            None => format!("p{number}"),
        };
        let name = |message| {
            let producer = format!("producer-{number}");
            let own = plan.numbered.then_some(ProducerSequence { producer, number: message });
            (format!("{writer}-{message}"), own)
        };
        let names = (next..next + count).map(name);
        let mut messages: Vec<OutgoingMessage> = names
            .map(|(id, sequence)| OutgoingMessage::generate(&ctx, &plan, id, sequence, &mut rng))
            .collect();
        next += count;
        if let Some(lane) = &mut lane {
            lane.add(&mut messages);
        }
        let format =
            if rng.chance(plan.lines_percent) { BatchFormat::Lines } else { BatchFormat::Array };
        if rng.chance(plan.twice_percent) {
            let mut other = PublisherClient::new(ctx.clone(), plan.clone());
            let messages = messages.clone();
            let after = Duration::from_micros(rng.log_range(1, 50_000));
            tokio::spawn(async move {
                tokio::time::sleep(after).await;
                other
                    .attempt(&messages, format, Duration::from_millis(other.plan.patience_ms))
                    .await;
            });
        }
        let last = messages.last().cloned();
        client.publish_with_retry(messages, format, &mut rng).await;
        if let Some(before) = before.take_if(|_| starts != ctx.starts()) {
            // The node restarted: resend an earlier message, like a client that did not record its
            // acknowledgement.
            client.attempt(&[before], format, Duration::from_millis(plan.patience_ms)).await;
        }
        before = last.clone();
        starts = ctx.starts();
        if let Some(last) = last
            && rng.chance(plan.again_percent)
        {
            client.resend_with_new_id(last, format, &mut rng).await;
        }
    }
}

/// Runs the greedy client: publishes periodic bursts on many connections until the fault phase
/// ends.
pub(crate) async fn publish_bursts(
    ctx: ClientContext,
    plan: GreedyPlan,
    rng: impl Fn(u64) -> SimRng,
) {
    let connection = |at| {
        let client = PublisherClient::new(ctx.clone(), plan.publisher.clone());
        tokio::spawn(client.run_bursts(at, plan.clone(), rng(at)))
    };
    let connections: Vec<_> = (0..plan.connections).map(connection).collect();
    for connection in connections {
        connection.await.expect("connection tasks are not cancelled");
    }
}

impl PublisherClient {
    fn new(ctx: ClientContext, plan: PublisherPlan) -> Self {
        Self { ctx, plan, http: HttpClient::default(), unanswered_ms: None }
    }

    async fn run_bursts(mut self, number: u64, plan: GreedyPlan, mut rng: SimRng) {
        for time in 1.. {
            let pause = (time * plan.every_ms).saturating_sub(self.ctx.now_ms());
            tokio::time::sleep(Duration::from_millis(pause)).await;
            for message in 0..plan.messages {
                if self.ctx.phase() != RunPhase::Chaos {
                    return;
                }
                let id = format!("g{number}-{time}-{message}");
                let outgoing = OutgoingMessage::generate(&self.ctx, &self.plan, id, None, &mut rng);
                self.publish_with_retry(vec![outgoing], BatchFormat::Array, &mut rng).await;
            }
        }
    }

    /// Resends a message after a delay, with the same sequence number but a new id.
    async fn resend_with_new_id(
        &mut self,
        mut outgoing: OutgoingMessage,
        format: BatchFormat,
        rng: &mut SimRng,
    ) {
        tokio::time::sleep(Duration::from_millis(rng.log_range(1, 5_000))).await;
        outgoing.rename(&self.ctx);
        self.attempt(&[outgoing], format, Duration::from_millis(self.plan.patience_ms)).await;
    }

    /// Retries until every message is stored or permanently rejected, or `RETRY_MS_MAX` passes.
    async fn publish_with_retry(
        &mut self,
        mut messages: Vec<OutgoingMessage>,
        format: BatchFormat,
        rng: &mut SimRng,
    ) {
        let started = self.ctx.up_ms();
        for n in 0.. {
            // Sometimes abort the request midway, and then retry.
            let aborts = rng.chance(self.plan.breaks_percent);
            let timeout = if aborts { rng.log_range(1, 50) } else { self.plan.patience_ms };
            let result = self.attempt(&messages, format, Duration::from_millis(timeout)).await;
            let mut ended = result.iter().map(|result| result.is_final);
            messages.retain(|_| ended.next() == Some(false));
            if messages.is_empty() || self.ctx.up_ms() > started + RETRY_MS_MAX {
                return;
            }
            let after = result.iter().map(|result| result.retry_after).max().unwrap_or_default();
            tokio::time::sleep(backoff(n).max(after)).await;
            if rng.chance(self.plan.renames_percent) {
                messages.iter_mut().for_each(|outgoing| outgoing.rename(&self.ctx));
            }
        }
    }

    /// Makes one attempt, and returns the result for each message.
    async fn attempt(
        &mut self,
        messages: &[OutgoingMessage],
        format: BatchFormat,
        timeout: Duration,
    ) -> Vec<MessageResult> {
        let ctx = self.ctx.clone();
        let update = |outgoing: &OutgoingMessage, f: &dyn Fn(&mut PublishedMessage)| {
            ctx.history()
                .published
                .get_mut(&outgoing.id)
                .map(f)
                .expect("the message is in the history");
        };
        messages.iter().for_each(|outgoing| update(outgoing, &|message| message.in_flight += 1));
        let (path, headers, body) = build_request(messages, format);
        let from_ms = ctx.now_ms();
        let response = self.http.request("POST", &path, headers, body, timeout).await;
        let to_ms = ctx.now_ms();
        let numbered = self.plan.numbered;
        let result: Vec<MessageResult> =
            (0..messages.len()).map(|at| parse_result(&response, at, numbered)).collect();
        for (outgoing, MessageResult { outcome, .. }) in messages.iter().zip(&result) {
            ctx.trace.log_client(&(&outgoing.id, outcome));
            if let AttemptOutcome::Acknowledged { partition, offset, .. } = *outcome {
                let topic = topic_name(ctx.history().published[&outgoing.id].topic);
                ctx.findings.lock().claims.check_position(
                    &topic,
                    partition,
                    offset,
                    Durability::Leader,
                );
            }
            update(outgoing, &|message| {
                message.in_flight -= 1;
                message.attempts.push(outcome.clone());
                if matches!(outcome, AttemptOutcome::Acknowledged { .. }) {
                    message.mark_known(to_ms);
                }
            });
        }
        let shed = result.iter().any(|result| result.shed);
        let request_info = LightRequest { from_ms, to_ms, unanswered_ms: self.unanswered_ms, shed };
        if self.plan.light {
            check_served(&messages[0].id, request_info, &ctx.findings);
        }
        if matches!(response, HttpResult::NoResponse) {
            self.unanswered_ms = Some(to_ms);
        }
        messages.iter().zip(&result).for_each(|(outgoing, result)| result.record(&ctx, outgoing));
        result
    }
}

impl MessageResult {
    /// Whether the node reported the message as a duplicate of one already stored.
    fn is_duplicate(&self) -> bool {
        match self.outcome {
            AttemptOutcome::Acknowledged { duplicate, .. } => duplicate,
            AttemptOutcome::DuplicateSequence { .. } => true,
            AttemptOutcome::Rejected | AttemptOutcome::Unknown => false,
        }
    }

    /// Updates the history's counters and end offsets, and signals an acknowledgement.
    fn record(&self, ctx: &ClientContext, outgoing: &OutgoingMessage) {
        let mut history = ctx.history();
        history.count(SHED, u64::from(self.shed));
        match &self.outcome {
            AttemptOutcome::Acknowledged { offset, .. }
            | AttemptOutcome::DuplicateSequence { offset, .. } => {
                ctx.notify_acknowledged(self.is_duplicate());
                history.count(
                    DUPLICATE_SEQUENCES,
                    u64::from(matches!(self.outcome, AttemptOutcome::DuplicateSequence { .. })),
                );
                let topic = history.published.get(&outgoing.id).map_or(0, |message| message.topic);
                let last = history.ends.entry(topic).or_default();
                *last = (*last).max(*offset);
            }
            AttemptOutcome::Rejected if self.is_final => history.count(CONFLICTS, 1),
            AttemptOutcome::Rejected | AttemptOutcome::Unknown => {}
        }
    }
}

/// Returns the path, headers and body of a publish request.
fn build_request(
    messages: &[OutgoingMessage],
    format: BatchFormat,
) -> (String, &[(String, String)], Bytes) {
    // Only a batch can name a lane.
    let lane = &messages[0].lane;
    let ([outgoing], None) = (messages, lane) else {
        let texts: Vec<String> =
            messages.iter().map(|outgoing| outgoing.json.to_string()).collect();
        let body = match format {
            BatchFormat::Array => format!("[{}]", texts.join(",")),
            BatchFormat::Lines => texts.join("\n"),
        };
        return ("/publish/batch".to_owned(), lane.as_slice(), body.into());
    };
    match &outgoing.raw {
        Some(raw) => (raw.path.clone(), &raw.headers, raw.body.clone()),
        None => ("/publish".to_owned(), &[], outgoing.json.to_string().into()),
    }
}

/// Parses the publish result for the message at index `at` of a request. A missing or unrecognised
/// result is `Unknown`. With `numbered`, a duplicate proves only that the sequence number is
/// stored, possibly under another id.
fn parse_result(response: &HttpResult, at: usize, numbered: bool) -> MessageResult {
    let unknown = MessageResult {
        outcome: AttemptOutcome::Unknown,
        is_final: false,
        shed: false,
        retry_after: Duration::ZERO,
    };
    let HttpResult::Response(_, response_body) = response else {
        return unknown;
    };
    let body = match response_body {
        Value::Array(items) => items.get(at).unwrap_or(&Value::Null),
        response_body => response_body,
    };
    let number = |field: &str| body.get(field).and_then(Value::as_u64);
    match body.get("stored").and_then(Value::as_str) {
        Some("yes") => match (number("partition"), number("offset")) {
            (Some(partition), Some(offset)) => {
                let duplicate = body.get("duplicate").and_then(Value::as_bool).unwrap_or(false);
                let partition = partition as u32;
                let offset = Offset(offset);
                let outcome = match duplicate && numbered {
                    true => AttemptOutcome::DuplicateSequence { partition, offset },
                    false => AttemptOutcome::Acknowledged { partition, offset, duplicate },
                };
                MessageResult { outcome, is_final: true, ..unknown }
            }
            _ => unknown,
        },
        Some("no") => {
            let kind = body.get("type").and_then(Value::as_str).unwrap_or_default();
            let is_overload = SHEDDING.contains(&kind);
            // A node without memory refuses every client, however light its load is.
            let shed = is_overload && !body["detail"].as_str().is_some_and(is_lack_of_memory);
            let after = if is_overload { number("retry_after").unwrap_or(0) } else { 0 };
            // The expected offset does not match and never will, or retention would remove the
            // message before it is due.
            let end = matches!(number("status"), Some(409 | 422));
            MessageResult {
                outcome: AttemptOutcome::Rejected,
                is_final: end,
                shed,
                retry_after: Duration::from_secs(after),
            }
        }
        // On 409 the producer has moved past this sequence number, or the lane past this batch, so
        // the outcome stays unknown.
        _ => MessageResult { is_final: number("status") == Some(409), ..unknown },
    }
}
