//! Request and message counters: publishing, delivery, admission and forwarding.

use std::collections::BTreeMap;

use serde::Serialize;
use sprawl_core::broker::activity::Traffic;
use sprawl_core::broker::status::Counters;
use sprawl_core::cluster::dht::Lookups;
use sprawl_server_service::cluster::status::NodeStats;
use utoipa::ToSchema;

use super::writer::MetricWriter;

/// Request and message counters since the node started.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct Router {
    /// Messages committed.
    published: u64,
    /// Payload bytes committed.
    published_bytes: u64,
    /// Atomic batches committed.
    appended_batches: u64,
    /// Publishes that were recognized as duplicates.
    duplicates: u64,
    /// Messages read without a subscription.
    fetched: u64,
    /// Messages delivered to consumers, including redeliveries.
    delivered: u64,
    /// Deliveries after the first attempt.
    redelivered: u64,
    /// Messages acknowledged.
    acknowledged: u64,
    /// Messages nacked by subscribers.
    given_back: u64,
    /// Ack deadlines extended.
    extended: u64,
    /// Messages skipped because their TTL had expired.
    expired: u64,
    /// Messages skipped because they did not match a subscription filter.
    filtered: u64,
    /// Pulls that left messages undelivered because a limit on unacknowledged messages was reached.
    pulls_throttled: u64,
    /// Messages moved to a dead-letter topic.
    dead_lettered: u64,
    /// Failed attempts to store a dead letter. They are retried.
    dead_letter_failures: u64,
    /// Messages deleted by retention or by a purge.
    trimmed: u64,
    /// Times that size-based retention stopped at a delayed message that it must keep and could not
    /// set aside.
    retention_blocked: u64,
    /// Reads that hit a corrupt entry.
    unreadable: u64,
    /// Publishes that waited in the admission queue.
    queued: u64,
    /// Publishes rejected because of overload.
    shed: u64,
    /// Client requests that a shard rejected for any reason, including overload.
    refused: u64,
    /// Requests that ended without confirming whether they took effect.
    unknown: u64,
    /// Requests forwarded between shards of this node.
    forwarded: u64,
    /// Attempts to forward a request to another node, including retries.
    calls: u64,
    /// Retries after a failed call to another node.
    call_retries: u64,
    /// Requests received from other nodes.
    asked: u64,
    /// Route cache hits for partitions on other nodes.
    route_hits: u64,
    /// Route lookups that used the metadata because the cache entry was missing or stale.
    route_misses: u64,
    /// Responses from other nodes that redirected to a newer leader.
    redirects: u64,
    /// Times that a circuit breaker opened for an unreachable node.
    breakers_opened: u64,
    /// HTTP responses by status class (the first digit of the status).
    #[schema(value_type = BTreeMap<String, u64>)]
    http_answers: BTreeMap<u16, u64>,
}

impl Router {
    /// Sums the counters of all shards. `direct` is the traffic that they do not see.
    pub(super) fn of(
        stats: &NodeStats,
        direct: Traffic,
        http_responses: BTreeMap<u16, u64>,
    ) -> Self {
        let mut router = Self {
            delivered: direct.deliveries,
            acknowledged: direct.acks,
            http_answers: http_responses,
            ..Self::default()
        };
        for shard in &stats.shards {
            router.add(&shard.counters);
            router.add_lookups(shard.lookups);
        }
        router
    }

    fn add(&mut self, counters: &Counters) {
        self.published += counters.published;
        self.published_bytes += counters.published_bytes;
        self.appended_batches += counters.appended_batches;
        self.duplicates += counters.duplicates;
        self.fetched += counters.fetched;
        self.delivered += counters.delivered;
        self.redelivered += counters.redelivered;
        self.acknowledged += counters.acknowledged;
        self.given_back += counters.given_back;
        self.extended += counters.extended;
        self.expired += counters.expired;
        self.filtered += counters.filtered;
        self.pulls_throttled += counters.pulls_throttled;
        self.dead_lettered += counters.dead_lettered;
        self.dead_letter_failures += counters.dead_letter_failures;
        self.trimmed += counters.trimmed;
        self.retention_blocked += counters.retention_blocked;
        self.unreadable += counters.unreadable;
        self.queued += counters.queued;
        self.shed += counters.shed;
        self.refused += counters.refused;
        self.unknown += counters.unknown;
        self.forwarded += counters.forwarded;
        self.calls += counters.calls;
        self.call_retries += counters.call_retries;
        self.asked += counters.asked;
        self.breakers_opened += counters.breakers_opened;
    }

    fn add_lookups(&mut self, lookups: Lookups) {
        self.route_hits += lookups.hits;
        self.route_misses += lookups.misses;
        self.redirects += lookups.redirects;
    }
}

impl MetricWriter {
    pub(super) fn router(&mut self, router: &Router) {
        self.counter("sprawl_published", "Messages committed", router.published);
        self.counter("sprawl_published_bytes", "Payload bytes committed", router.published_bytes);
        let help = "Atomic batches committed";
        self.counter("sprawl_appended_batches", help, router.appended_batches);
        self.counter("sprawl_duplicates", "Publishes recognized as duplicates", router.duplicates);
        self.counter("sprawl_fetched", "Messages read without a subscription", router.fetched);
        let help = "Messages delivered to consumers, including redeliveries";
        self.counter("sprawl_delivered", help, router.delivered);
        let help = "Deliveries after the first attempt";
        self.counter("sprawl_redelivered", help, router.redelivered);
        self.counter("sprawl_acknowledged", "Messages acknowledged", router.acknowledged);
        self.counter("sprawl_given_back", "Messages nacked by subscribers", router.given_back);
        self.counter("sprawl_extended", "Ack deadlines extended", router.extended);
        let help = "Messages skipped because their TTL expired";
        self.counter("sprawl_expired", help, router.expired);
        let help = "Messages skipped by a subscription filter";
        self.counter("sprawl_filtered", help, router.filtered);
        let help = "Pulls cut short by a limit on unacknowledged messages";
        self.counter("sprawl_pulls_throttled", help, router.pulls_throttled);
        let help = "Messages moved to a dead-letter topic";
        self.counter("sprawl_dead_lettered", help, router.dead_lettered);
        let help = "Failed attempts to store a dead letter";
        self.counter("sprawl_dead_letter_failures", help, router.dead_letter_failures);
        self.counter("sprawl_trimmed", "Messages deleted by retention or a purge", router.trimmed);
        let help = "Times that size-based retention stopped at a delayed message that it must keep";
        self.counter("sprawl_retention_blocked", help, router.retention_blocked);
        let help = "Reads that hit a corrupt entry";
        self.counter("sprawl_unreadable", help, router.unreadable);
        let help = "Publishes that waited in the admission queue";
        self.counter("sprawl_queued", help, router.queued);
        self.counter("sprawl_shed", "Publishes rejected because of overload", router.shed);
        self.counter("sprawl_refused", "Requests rejected", router.refused);
        let help = "Requests that ended with an unknown outcome";
        self.counter("sprawl_unknown", help, router.unknown);
        self.counter("sprawl_forwarded", "Requests forwarded between shards", router.forwarded);
        let help = "Attempts to forward a request to another node";
        self.counter("sprawl_calls", help, router.calls);
        let help = "Retries after a failed call to another node";
        self.counter("sprawl_call_retries", help, router.call_retries);
        self.counter("sprawl_asked", "Requests received from other nodes", router.asked);
        self.counter("sprawl_route_hits", "Route cache hits", router.route_hits);
        self.counter("sprawl_route_misses", "Route cache misses", router.route_misses);
        let help = "Responses that redirected to a newer leader";
        self.counter("sprawl_redirects", help, router.redirects);
        let opened = router.breakers_opened;
        let help = "Circuit breakers opened for unreachable nodes";
        self.counter("sprawl_breakers_opened", help, opened);
    }
}
