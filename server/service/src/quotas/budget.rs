//! The selection of the quotas that apply to a client, and of the topics that they count.

use std::sync::Arc;

use sprawl_core::cluster::access::{AccessName, GrantPattern, Principal, Quota, QuotaLimits};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::topic::DEAD_LETTERS;
use sprawl_core::ids::{IdHash, TopicName};

use super::kafka::KafkaQuota;
use crate::Caller;

/// The principal's name while authentication is off.
const ANONYMOUS: &str = "anonymous";
/// The level of a pattern that stands for the name of the principal.
const PRINCIPAL_LEVEL: &str = "{principal}";

/// One of the limits of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    PublishMessages,
    PublishBytes,
    ConsumeMessages,
    ConsumeBytes,
    Connections,
    Topics,
    StoredBytes,
}

impl Limit {
    pub(super) const ALL: [Self; 7] = [
        Self::PublishMessages,
        Self::PublishBytes,
        Self::ConsumeMessages,
        Self::ConsumeBytes,
        Self::Connections,
        Self::Topics,
        Self::StoredBytes,
    ];

    /// Returns the name by which clients know the limit.
    pub fn name(self) -> &'static str {
        match self {
            Self::PublishMessages => "publish_messages_per_second",
            Self::PublishBytes => "publish_bytes_per_second",
            Self::ConsumeMessages => "consume_messages_per_second",
            Self::ConsumeBytes => "consume_bytes_per_second",
            Self::Connections => "max_connections",
            Self::Topics => "max_topics",
            Self::StoredBytes => "max_stored_bytes",
        }
    }

    /// Returns the value of this limit, if it is set.
    pub(super) fn of(self, limits: &QuotaLimits) -> Option<u64> {
        match self {
            Self::PublishMessages => limits.publish_message_rate,
            Self::PublishBytes => limits.publish_byte_rate,
            Self::ConsumeMessages => limits.consume_message_rate,
            Self::ConsumeBytes => limits.consume_byte_rate,
            Self::Connections => limits.connections,
            Self::Topics => limits.topics,
            Self::StoredBytes => limits.stored_bytes,
        }
    }

    pub(super) fn is_rate(self) -> bool {
        !matches!(self, Self::Connections | Self::Topics | Self::StoredBytes)
    }
}

/// The key under which usage is counted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BudgetKey {
    pub(super) quota: AccessName,
    /// `None` for a shared quota, and while authentication is off.
    pub(super) owner: Option<Principal>,
    /// The hash of the client id, if each id has its own budget.
    pub(super) client: Option<u64>,
}

/// A quota, as it applies to one client.
#[derive(Clone, Debug)]
pub(super) struct Budget {
    pub(super) quota: Arc<Quota>,
    principal: Option<Principal>,
    client: Option<u64>,
    /// Whether `>` also matches the names that start with `_`, as a quota of Kafka does.
    is_from_kafka: bool,
}

impl Budget {
    pub(super) fn new(quota: Arc<Quota>, principal: Option<Principal>) -> Self {
        Self { quota, principal, client: None, is_from_kafka: false }
    }

    /// Returns the quotas that select a client, and set at least one of `limits`.
    pub(super) fn select(view: &View, caller: &Caller, limits: &[Limit]) -> Vec<Self> {
        let quotas = &view.settings.access().quotas;
        if quotas.is_empty() {
            return Vec::new();
        }
        let identity = caller.identity.as_deref();
        let sets_limit =
            |quota: &&Arc<Quota>| limits.iter().any(|limit| limit.of(&quota.limits).is_some());
        let client_id = caller.client_id.as_deref();
        let mut selected = Vec::new();
        // Of Kafka's quotas, only the most specific one of each rate applies.
        let mut of_kafka: [Option<(u8, Self)>; 2] = [None, None];
        for quota in quotas.values().filter(sets_limit) {
            let kafka = KafkaQuota::parse(quota.name.as_str());
            let is_selected = match identity {
                Some(identity) => identity.is_selected_by(&quota.principal),
                None => quota.principal.matches(ANONYMOUS),
            };
            if !is_selected && !kafka.as_ref().is_some_and(|it| it.names(caller.principal())) {
                continue;
            }
            let mut budget = Self::new(quota.clone(), caller.principal().cloned());
            let Some(kafka) = kafka else {
                selected.push(budget);
                continue;
            };
            budget.is_from_kafka = true;
            let best = &mut of_kafka[kafka.rate];
            if kafka.selects(client_id)
                && best.as_ref().is_none_or(|(rank, _)| kafka.rank() > *rank)
            {
                let counted = if kafka.client.is_some() { client_id } else { None };
                budget.client = counted.map(|id| IdHash::of(id.as_bytes()).slot());
                *best = Some((kafka.rank(), budget));
            }
        }
        selected.extend(of_kafka.into_iter().flatten().map(|(_, budget)| budget));
        selected
    }

    pub(super) fn key(&self) -> BudgetKey {
        let owner = if self.quota.is_shared { None } else { self.principal.clone() };
        BudgetKey { quota: self.quota.name.clone(), owner, client: self.client }
    }

    pub(super) fn limit(&self, limit: Limit) -> Option<u64> {
        limit.of(&self.quota.limits)
    }

    /// Returns whether the quota applies to the client's use of a topic.
    pub(super) fn covers(&self, topic: &TopicName) -> bool {
        let mut patterns = self.quota.topics.iter();
        patterns.any(|pattern| {
            self.is_from_kafka && pattern.as_str() == ">"
                || pattern.covers_topics(topic.as_str(), self.principal_name())
        })
    }

    /// Returns the topics whose number and size count towards this budget.
    pub(super) fn scope(&self) -> TopicScope {
        let name = self.principal_name();
        if self.quota.is_shared {
            TopicScope::of(&self.quota)
        } else {
            TopicScope::own(self.quota.topics.iter(), name)
        }
    }

    /// Describes a limit that the client has reached, for the start of an error.
    pub(super) fn describe(&self, limit: Limit) -> String {
        let principal = self.principal.as_ref().map_or(ANONYMOUS, Principal::as_str);
        let kind = if self.quota.is_shared { "shared quota" } else { "quota" };
        let quota = &self.quota.name;
        let value = self.limit(limit).unwrap_or_default();
        format!("{principal} has reached {} = {value} of {kind} '{quota}'", limit.name())
    }

    fn principal_name(&self) -> &str {
        self.principal.as_ref().map_or(ANONYMOUS, Principal::name)
    }
}

/// The patterns of a quota, with the principal's level filled in.
pub(crate) struct TopicScope(Vec<TopicPattern>);

impl TopicScope {
    /// Returns the topics that a quota covers for any principal.
    pub(super) fn of(quota: &Quota) -> Self {
        Self::expand(quota.topics.iter(), Some("*"))
    }

    /// Returns the topics that patterns cover for the principal with this name.
    pub(crate) fn own<'a>(patterns: impl Iterator<Item = &'a GrantPattern>, name: &str) -> Self {
        Self::expand(patterns, (!name.contains(['.', '*', '>'])).then_some(name))
    }

    /// Fills in `level`. A pattern that needs a valid level and gets none matches nothing.
    fn expand<'a>(patterns: impl Iterator<Item = &'a GrantPattern>, level: Option<&str>) -> Self {
        let level = level.unwrap_or(PRINCIPAL_LEVEL);
        let patterns = patterns.map(|one| one.as_str().replace(PRINCIPAL_LEVEL, level));
        Self(patterns.filter_map(|pattern| pattern.parse().ok()).collect())
    }

    /// Returns the default dead-letter topics of the scope, also those of deleted topics.
    pub(super) fn dead_letters(&self) -> Self {
        let patterns = self.0.iter().map(|one| format!("{DEAD_LETTERS}.{}", one.as_str()));
        Self(patterns.filter_map(|pattern| pattern.parse().ok()).collect())
    }

    pub(super) fn contains(&self, topic: &TopicName) -> bool {
        self.0.iter().any(|pattern| pattern.matches(topic))
    }

    /// Returns each existing topic of the scope once. Visits only the names that start like a
    /// pattern.
    pub(crate) fn topics<'a>(&'a self, view: &'a View) -> impl Iterator<Item = &'a TopicName> {
        self.0.iter().enumerate().flat_map(move |(at, pattern)| {
            let prefix = pattern.as_str().split(['*', '>']).next().unwrap_or_default();
            let first: Option<TopicName> = prefix.trim_end_matches('.').parse().ok();
            let names = match first {
                Some(first) => view.topics.range(first..),
                None => view.topics.range::<_, TopicName>(..),
            };
            let names = names.map(|(name, _)| name).skip_while(move |name| name.as_str() < prefix);
            names.take_while(move |name| name.as_str().starts_with(prefix)).filter(move |name| {
                pattern.matches(name) && !self.0[..at].iter().any(|earlier| earlier.matches(name))
            })
        })
    }
}
