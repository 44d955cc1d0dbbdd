//! The pools whose size is fixed by a flag, by the operating system or by a shard.
//!
//! This file only keeps their reserves. Each pool enforces its whole limit itself.

use std::net::IpAddr;
use std::time::Duration;

use sprawl_core::broker::routing::PULLS_MAX;
use sprawl_core::cluster::access::{ADMIN_ROLE, Action, ClusterAccess, Permissions, Principal};
use sprawl_core::cluster::metadata::View;
use sprawl_core::fair_share::FairShare;
use sprawl_core::ids::SubscriptionId;

use super::{Ledger, Place, Pool, Pools};
use crate::authorization::uses_group;
use crate::memory::{Pressure, pressure};
use crate::monitor::blocking;
use crate::quotas::{CAPACITY_RETRY_AFTER, TopicScope, lock};
use crate::{Caller, Protocol, ServiceError};

/// A place, or `None` while authentication is off.
type Claim = Result<Option<Place>, ServiceError>;

impl Pools<'_> {
    /// Takes a place in a pool of this node that has `limit` places.
    pub fn claim_place(self, caller: &Caller, pool: Pool, limit: usize) -> Claim {
        self.claim(caller, pool, 0, FairShare::within(limit))
    }

    /// Returns whether a new connection may stay while `used` of `limit` slots are taken. Until it
    /// authenticates, only its address tells it from those of other teams.
    pub fn admit_connection(self, address: IpAddr, used: usize, limit: usize) -> bool {
        let held = || self.service.client_quotas().unauthenticated(address);
        let is_admitted = !self.service.authentication().requires_authentication()
            || FairShare::within(limit).admits(used, 1, held);
        if !is_admitted {
            self.count_rejection(Pool::UNAUTHENTICATED);
        }
        is_admitted
    }

    /// Takes the place of a connection.
    pub(crate) fn claim_connection_place(self, caller: &Caller) -> Claim {
        if caller.protocol == Protocol::Mqtt
            && let Some(share) = self.state.mqtt_connections.get()
        {
            return self.claim(caller, Pool::MQTT_CONNECTIONS, 0, *share);
        }
        self.claim_place(caller, Pool::CONNECTIONS, self.service.limits().connections_max)
    }

    /// Takes the place of a pull or a stream, in the shard in which its pulls wait.
    pub(crate) fn claim_consumer_place(self, caller: &Caller, id: &SubscriptionId) -> Claim {
        if caller.principal().is_none() {
            return Ok(None);
        }
        let view = self.service.view();
        let subscription = view.subscriptions.get(&id.without_member());
        let first = subscription.and_then(|one| view.partitions_of(one).next());
        let shard = first.map_or(0, |partition| self.service.node().shard_of(partition.id).0);
        self.claim(caller, Pool::CONSUMERS, shard, FairShare::within(PULLS_MAX.normal()))
    }

    /// Returns whether `wanted` new topics could reach the reserve, or lack memory. This is cheap.
    pub(crate) fn are_topics_scarce(self, caller: &Caller, wanted: usize) -> bool {
        if pressure() > Pressure::Normal {
            return true;
        }
        let share = FairShare::within(self.service.creation_policy().topics_max);
        caller.principal().is_some() && self.service.view().topics.len() + wanted > share.open()
    }

    /// Checks that the caller may add topics. It holds those that it may manage.
    pub(crate) fn check_topic_share(
        self,
        caller: &Caller,
        wanted: usize,
    ) -> Result<(), ServiceError> {
        if wanted > 0 {
            self.service.memory().check_for_state()?;
        }
        let is_scarce = wanted > 0 && self.are_topics_scarce(caller, wanted);
        if !is_scarce {
            return Ok(());
        }
        let Some(tenant) = self.tenant(caller) else { return Ok(()) };
        let view = self.service.view();
        let share = FairShare::within(self.service.creation_policy().topics_max);
        let grants = tenant.grants().filter(|grant| grant.includes(Action::Manage));
        let scope = TopicScope::own(grants.flat_map(|one| &one.topics), tenant.principal().name());
        let used = view.public_topic_count();
        let held = || scope.topics(&view).take(share.capacity() - used).count();
        if used >= share.capacity() || share.admits(used, wanted, held) {
            return Ok(());
        }
        Err(self.over_share(tenant.principal(), Pool::TOPICS, CAPACITY_RETRY_AFTER))
    }

    /// Checks that the caller may add a subscription or group. It holds those that it may use.
    pub async fn check_subscription_share(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<(), ServiceError> {
        let view = self.service.view();
        let limit = self.service.creation_policy().subscriptions_max;
        if !view.subscriptions.contains_key(id) {
            self.service.memory().check_for_state()?;
        }
        let used = view.subscriptions.len();
        let share = FairShare::within(limit);
        let is_scarce =
            (share.open()..limit).contains(&used) && !view.subscriptions.contains_key(id);
        if !is_scarce {
            return Ok(());
        }
        let Some(tenant) = self.tenant(caller) else { return Ok(()) };
        let principal = tenant.principal().clone();
        let is_admitted = blocking(move || {
            let own = view.subscriptions.keys().filter(|id| uses_group(&tenant, id.as_str()));
            share.admits(used, 1, || own.take(limit - used).count())
        });
        if is_admitted.await == Some(true) {
            return Ok(());
        }
        Err(self.over_share(&principal, Pool::SUBSCRIPTIONS, CAPACITY_RETRY_AFTER))
    }

    fn claim(self, caller: &Caller, pool: Pool, shard: u16, share: FairShare) -> Claim {
        let Some(principal) = caller.principal() else { return Ok(None) };
        let new = || Ledger::new(share);
        let ledger = lock(&self.state.ledgers).entry((pool, shard)).or_insert_with(new).clone();
        match ledger.try_take(Some(principal)) {
            Some(place) => Ok(Some(place)),
            None if self.tenant(caller).is_none() => Ok(Some(ledger.force(principal))),
            None => Err(self.over_share(principal, pool, Duration::from_secs(1))),
        }
    }

    /// Returns the permissions of a caller that must leave room for others.
    fn tenant(self, caller: &Caller) -> Option<Permissions> {
        self.service.access().permissions(caller).ok().flatten().filter(|granted| {
            granted.cluster() != ClusterAccess::Admin
                && has_other_tenant(&self.service.view(), granted)
        })
    }

    fn over_share(self, principal: &Principal, pool: Pool, retry_after: Duration) -> ServiceError {
        self.count_rejection(pool);
        let detail = format!(
            "{principal} has used its fair share of {}; the rest is reserved for other \
             principals, so close or delete some first",
            pool.0.replace('_', " ")
        );
        ServiceError::QuotaExceeded { detail, retry_after }
    }
}

/// Returns whether another principal has grants, or can get them through a role's members.
fn has_other_tenant(view: &View, granted: &Permissions) -> bool {
    let policy = view.settings.access();
    let own = granted.principal().as_str();
    let tokens = policy.tokens.values().filter(|token| token.principal.as_str() != own);
    let users =
        policy.users.values().filter(|user| own.strip_prefix("user:") != Some(user.name.as_str()));
    let lists = tokens.map(|token| &token.roles).chain(users.map(|user| &user.roles));
    let lists = lists.filter(|roles| roles.iter().all(|role| role.as_str() != ADMIN_ROLE));
    let granting = policy.roles.values().filter(|role| !role.grants.is_empty());
    lists.flatten().any(|name| policy.roles.get(name).is_some_and(|role| !role.grants.is_empty()))
        || granting.flat_map(|role| &role.members).any(|member| member.as_str() != own)
}
