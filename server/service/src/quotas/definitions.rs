//! Creating, describing, changing and deleting quotas.

use std::collections::BTreeSet;
use std::sync::Arc;

use sprawl_core::cluster::access::{
    AccessEdit, AccessKey, AccessName, AccessPolicy, AccessRecord, ClusterAccess, GrantPattern,
    Quota, QuotaLimits, Selector,
};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::NUMBER_MAX;

use super::Quotas;
use super::budget::{Limit, TopicScope};
use super::storage::{partitions_in, total_bytes};
use crate::access::selector::check_single;
use crate::authorization::Need;
use crate::{Caller, ServiceError};

/// The maximum number of topic patterns of a quota.
pub const QUOTA_TOPICS_MAX: usize = 100;

/// A quota as a client sent it, before validation. An existing quota keeps what is `None`.
pub struct QuotaSettings {
    /// The selector of principals; by default, all.
    pub principal: Option<String>,
    /// The topic patterns; by default, all topics except system topics.
    pub topics: Option<Vec<String>>,
    /// Whether all that it matches share one budget.
    pub is_shared: Option<bool>,
    /// The limits to enforce.
    pub limits: LimitSettings,
}

/// The [`QuotaLimits`] in a request. `None` omits a limit, and `Some(None)` removes it.
pub struct LimitSettings {
    /// Published messages per second.
    pub publish_message_rate: Option<Option<u64>>,
    /// Published bytes per second.
    pub publish_byte_rate: Option<Option<u64>>,
    /// Consumed messages per second.
    pub consume_message_rate: Option<Option<u64>>,
    /// Consumed bytes per second.
    pub consume_byte_rate: Option<Option<u64>>,
    /// Open connections.
    pub connections: Option<Option<u64>>,
    /// Topics that match the quota's patterns.
    pub topics: Option<Option<u64>>,
    /// Bytes stored in the topics that match the quota's patterns.
    pub stored_bytes: Option<Option<u64>>,
}

/// A quota, and its usage by all principals together.
#[derive(Debug)]
pub struct QuotaInfo {
    /// The stored definition.
    pub quota: Arc<Quota>,
    /// The number of matching topics in the cluster.
    pub topics: u64,
    /// The bytes in those topics; `None` if a partition's size is unknown.
    pub stored_bytes: Option<u64>,
    /// The connections to this node that count towards the quota.
    pub connections: u64,
    /// The rejections and stream pauses on this node, by each limit that is or was set.
    pub throttled: Vec<(Limit, u64)>,
}

impl Quotas<'_> {
    /// Describes all quotas, ordered by name.
    pub async fn list(self, caller: &Caller) -> Result<Vec<QuotaInfo>, ServiceError> {
        self.service.access().authorize(caller, Need::Cluster(ClusterAccess::Monitor))?;
        let quotas = self.service.view().settings.access().quotas.values().cloned().collect();
        Ok(self.measure_quotas(quotas).await)
    }

    /// Describes one quota.
    pub async fn describe(
        self,
        caller: &Caller,
        name: &AccessName,
    ) -> Result<QuotaInfo, ServiceError> {
        self.service.access().authorize(caller, Need::Cluster(ClusterAccess::Monitor))?;
        // Another node may just have created the quota.
        let view =
            self.service.await_view(|view| view.settings.access().quotas.contains_key(name)).await;
        let quota = find(view.settings.access(), name)?.clone();
        Ok(self.measure_quota(quota).await)
    }

    /// Creates a quota. Fails if the name is taken.
    pub async fn create(
        self,
        caller: &Caller,
        name: AccessName,
        settings: QuotaSettings,
    ) -> Result<QuotaInfo, ServiceError> {
        self.service.access().authorize(caller, Need::Cluster(ClusterAccess::Admin))?;
        let quota = settings.validate(&name, None)?;
        self.store_quota(|policy| match find(policy, &name) {
            Ok(_) => Err(ServiceError::Conflict(format!("quota '{name}' already exists"))),
            Err(_) => Ok(quota.clone()),
        })
        .await
    }

    /// Changes an existing quota. A rate that changes starts with a full budget.
    pub async fn update(
        self,
        caller: &Caller,
        name: AccessName,
        settings: QuotaSettings,
    ) -> Result<QuotaInfo, ServiceError> {
        self.service.access().authorize(caller, Need::Cluster(ClusterAccess::Admin))?;
        self.store_quota(|policy| {
            let old: &Quota = find(policy, &name)?;
            settings.validate(&name, Some(old))
        })
        .await
    }

    /// Deletes a quota.
    pub async fn delete(self, caller: &Caller, name: &AccessName) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::Cluster(ClusterAccess::Admin))?;
        let removal = || (AccessEdit::Remove(AccessKey::Quota(name.clone())), ());
        self.service.access().edit(|policy| find(policy, name).map(|_| removal())).await?;
        self.lock_usage().0.ledger.retain(|other| other != name);
        Ok(())
    }

    /// Returns the usage of all quotas without asking other nodes. Stored bytes are those of the
    /// last measurement, which covers only the quotas that limit them.
    pub fn metrics(self) -> Vec<QuotaInfo> {
        let view = self.service.view();
        let quotas = &view.settings.access().quotas;
        let mut sizes = Default::default();
        if quotas.values().any(|quota| quota.limits.stored_bytes.is_some()) {
            let (mut usage, ..) = self.lock_usage();
            self.start_measuring(&mut usage.storage);
            sizes = usage.storage.sizes.clone();
        }
        let info = |quota: &Arc<Quota>| {
            let total = |_| total_bytes(&view, &TopicScope::of(quota), &sizes);
            self.quota_info(&view, quota.clone(), quota.limits.stored_bytes.map(total))
        };
        quotas.values().map(info).collect()
    }

    async fn store_quota(
        self,
        plan: impl Fn(&AccessPolicy) -> Result<Quota, ServiceError>,
    ) -> Result<QuotaInfo, ServiceError> {
        let put = |quota: Quota| (AccessEdit::from(AccessRecord::Quota(quota.clone())), quota);
        let quota = self.service.access().edit(|policy| plan(policy).map(put)).await?;
        if quota.limits.stored_bytes.is_some() {
            self.start_measuring(&mut self.lock_usage().0.storage);
        }
        Ok(self.measure_quota(Arc::new(quota)).await)
    }

    async fn measure_quota(self, quota: Arc<Quota>) -> QuotaInfo {
        self.measure_quotas(vec![quota]).await.pop().expect("one result per quota")
    }

    async fn measure_quotas(self, quotas: Vec<Arc<Quota>>) -> Vec<QuotaInfo> {
        let view = self.service.view();
        let scopes: Vec<TopicScope> = quotas.iter().map(|quota| TopicScope::of(quota)).collect();
        let mut partitions = BTreeSet::new();
        for scope in &scopes {
            partitions.extend(partitions_in(&view, scope));
        }
        // A quota must stay manageable while a shard does not respond.
        let sizes = self.partition_sizes(&partitions).await.unwrap_or_default();
        let infos = quotas.into_iter().zip(&scopes).map(|(quota, scope)| {
            let is_known = partitions_in(&view, scope).all(|id| sizes.contains_key(&id));
            self.quota_info(&view, quota, is_known.then(|| total_bytes(&view, scope, &sizes)))
        });
        infos.collect()
    }

    fn quota_info(self, view: &View, quota: Arc<Quota>, stored_bytes: Option<u64>) -> QuotaInfo {
        let topics = TopicScope::of(&quota).topics(view).count() as u64;
        let connections = self.state.connections.total(&quota.name);
        let (usage, ..) = self.lock_usage();
        let counts = Limit::ALL.map(|limit| (limit, usage.ledger.throttled(&quota.name, limit)));
        let matters =
            |(limit, count): &(Limit, u64)| *count > 0 || limit.of(&quota.limits).is_some();
        let throttled = counts.into_iter().filter(matters).collect();
        QuotaInfo { quota, topics, stored_bytes, connections, throttled }
    }
}

impl QuotaSettings {
    fn validate(&self, name: &AccessName, old: Option<&Quota>) -> Result<Quota, ServiceError> {
        let principal = match (&self.principal, old) {
            (Some(text), _) => {
                let selector: Selector =
                    text.parse().map_err(|error| ServiceError::invalid("principal", error))?;
                check_single("principal", &selector)?;
                selector
            }
            (None, Some(old)) => old.principal.clone(),
            (None, None) => Selector::everyone(),
        };
        let topics = match (&self.topics, old) {
            (Some(texts), _) => parse_topics(texts)?,
            (None, Some(old)) => old.topics.clone(),
            (None, None) => parse_topics(&[">".to_owned()])?,
        };
        let is_shared = self.is_shared.unwrap_or(old.is_some_and(|old| old.is_shared));
        let limits = self.limits.over(old.map(|old| old.limits).unwrap_or_default());
        for limit in Limit::ALL {
            let min = u64::from(limit.is_rate());
            if limit.of(&limits).is_some_and(|value| !(min..=NUMBER_MAX).contains(&value)) {
                let reason = format!("must be from {min} to {NUMBER_MAX}, or null for no limit");
                return Err(ServiceError::invalid(limit.name(), reason));
            }
        }
        Ok(Quota { name: name.clone(), principal, topics, is_shared, limits })
    }
}

impl LimitSettings {
    fn over(&self, old: QuotaLimits) -> QuotaLimits {
        QuotaLimits {
            publish_message_rate: self.publish_message_rate.unwrap_or(old.publish_message_rate),
            publish_byte_rate: self.publish_byte_rate.unwrap_or(old.publish_byte_rate),
            consume_message_rate: self.consume_message_rate.unwrap_or(old.consume_message_rate),
            consume_byte_rate: self.consume_byte_rate.unwrap_or(old.consume_byte_rate),
            connections: self.connections.unwrap_or(old.connections),
            topics: self.topics.unwrap_or(old.topics),
            stored_bytes: self.stored_bytes.unwrap_or(old.stored_bytes),
        }
    }
}

fn parse_topics(texts: &[String]) -> Result<Vec<GrantPattern>, ServiceError> {
    if !(1..=QUOTA_TOPICS_MAX).contains(&texts.len()) {
        let reason = format!("a quota needs 1 to {QUOTA_TOPICS_MAX} patterns");
        return Err(ServiceError::invalid("topics", reason));
    }
    let parse = |text: &String| {
        let invalid = |error| ServiceError::invalid("topics", format!("'{text}': {error}"));
        text.parse::<GrantPattern>().map_err(invalid)
    };
    texts.iter().map(parse).collect()
}

fn find<'a>(policy: &'a AccessPolicy, name: &AccessName) -> Result<&'a Arc<Quota>, ServiceError> {
    let missing = || ServiceError::NotFound(format!("quota '{name}' does not exist"));
    policy.quotas.get(name).ok_or_else(missing)
}
