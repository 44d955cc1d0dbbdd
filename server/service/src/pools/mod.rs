//! Fair shares of the pools that all principals use. [`FairShare`] is the rule.
//!
//! A pool whose size is Sprawl's own choice has its reserve above its limit. One whose size is
//! fixed from outside has it within, and keeps it only if several tenants share the cluster.

mod fixed;
mod ledger;

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};

use sprawl_core::fair_share::FairShare;

use crate::Service;
use crate::quotas::lock;
pub use ledger::{Ledger, Place};

/// A resource of a node or of the cluster that principals compete for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pool(&'static str);

impl Pool {
    /// The one-off queries of a node.
    pub const QUERIES: Self = Self("queries");
    /// The live queries of a node.
    pub const LIVE_QUERIES: Self = Self("live_queries");
    /// Those with a join or an aggregate.
    pub const LIVE_AGGREGATES: Self = Self("live_aggregates");
    /// The SQL jobs of the cluster.
    pub const JOBS: Self = Self("jobs");
    /// The streams of Server-Sent Events of a node.
    pub const EVENT_STREAMS: Self = Self("event_streams");
    pub(crate) const SCHEMAS: Self = Self("schemas");
    pub(crate) const GROUP_MEMBERS: Self = Self("group_members");
    const CONSUMERS: Self = Self("consumers");
    const CONNECTIONS: Self = Self("connections");
    const MQTT_CONNECTIONS: Self = Self("mqtt_connections");
    const UNAUTHENTICATED: Self = Self("unauthenticated_connections");
    const TOPICS: Self = Self("topics");
    const SUBSCRIPTIONS: Self = Self("subscriptions");
}

/// The pools of one node.
#[derive(Debug, Default)]
pub(crate) struct PoolState {
    /// The pools of a fixed size, by shard if each shard has one.
    ledgers: Mutex<BTreeMap<(Pool, u16), Ledger>>,
    rejections: Mutex<BTreeMap<&'static str, u64>>,
    mqtt_connections: OnceLock<FairShare>,
}

/// The fair shares of the pools that all principals use.
#[derive(Clone, Copy, Debug)]
pub struct Pools<'a> {
    service: &'a Service,
    state: &'a PoolState,
}

impl<'a> Pools<'a> {
    pub(crate) fn new(service: &'a Service, state: &'a PoolState) -> Self {
        Self { service, state }
    }

    /// Counts a request that got no share of a pool.
    pub fn count_rejection(self, pool: Pool) {
        *lock(&self.state.rejections).entry(pool.0).or_default() += 1;
    }

    /// Returns the rejections since the node started, by the name of the pool.
    pub fn rejections(self) -> BTreeMap<&'static str, u64> {
        lock(&self.state.rejections).clone()
    }

    /// Sets the size of the pool of MQTT connections. Only the first call counts.
    pub fn limit_mqtt_connections(self, limit: usize) {
        self.state.mqtt_connections.get_or_init(|| FairShare::within(limit));
    }
}
