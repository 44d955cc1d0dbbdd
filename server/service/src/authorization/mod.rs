//! Authorization: the one place that decides whether a caller may perform an operation.
//!
//! Every operation calls [`Access::authorize`] before it looks anything up, so that a denial does
//! not reveal whether a name exists. The rules for each [`Need`] are in `rules`.

mod edits;
mod indirect;
mod private_id;
mod revocation;
mod rules;
mod visibility;

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use sprawl_core::cluster::access::{
    Acl, Action, ClusterAccess, Operation, Permissions, ResourceType,
};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{SubscriptionId, TopicName};

use crate::audit::{AuditEvent, AuditOutcome};
use crate::{Caller, Service, ServiceError};
pub use revocation::AccessWatch;
pub(crate) use rules::uses_group;
use rules::{Denial, Rules};
pub use visibility::{HIDDEN_NAME, Visibility};

/// The permission that an operation needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need<'a> {
    /// At least this access to the cluster. [`ClusterAccess::None`] needs only a valid credential.
    Cluster(ClusterAccess),
    /// An action on a topic, or on all topics that a pattern can match.
    Topics(Action, &'a str),
    /// An action on a subscription or consumer group.
    Group(Action, &'a str),
    /// Any grant on a topic.
    DescribeTopic(&'a str),
    /// Any grant on a subscription or consumer group.
    DescribeGroup(&'a str),
    /// An action on at least one topic or group. Rejects a request early, before its names are
    /// known; it never authorizes an operation.
    AnyGrant(Action),
    /// Publish on a topic, and manage too if publishing would create it.
    Publish(&'a TopicName),
    /// Manage on a topic, if naming it in a subscription would create it.
    AutoCreate(&'a TopicName),
    /// An action on a subscription, group or member and, if it exists, on each of its patterns.
    Subscription(Action, &'a SubscriptionId),
    /// An action on a topic or pattern of a subscription. Consume also satisfies manage.
    SubscribedTopics(Action, &'a str),
    /// The deletion of a subscription or group, or the removal of a member.
    Unsubscribe(&'a SubscriptionId),
    /// One of Kafka's operations, which an ACL can allow without the rest of its action.
    Operation(Operation, ResourceType, &'a str),
    /// Full access to the cluster, or an ACL for this operation on it.
    Policy(Operation),
}

impl<'a> Need<'a> {
    /// Read access to the status, metrics and settings of the cluster.
    pub const MONITOR: Self = Self::Cluster(ClusterAccess::Monitor);
    /// Full access to the cluster.
    pub const ADMIN: Self = Self::Cluster(ClusterAccess::Admin);

    /// An operation on a topic.
    #[must_use]
    pub fn on_topic(operation: Operation, topic: &'a TopicName) -> Self {
        Self::Operation(operation, ResourceType::Topic, topic.as_str())
    }

    /// An operation on a subscription or consumer group.
    #[must_use]
    pub fn on_group(operation: Operation, id: &'a SubscriptionId) -> Self {
        Self::Operation(operation, ResourceType::Group, id.as_str())
    }

    /// An operation on the cluster.
    #[must_use]
    pub fn on_cluster(operation: Operation) -> Self {
        Self::Operation(operation, ResourceType::Cluster, Acl::CLUSTER_NAME)
    }
}

/// The counts of this node's authorization decisions since its start.
#[derive(Debug, Default)]
pub struct AuthorizationCounters {
    /// Operations that were denied.
    pub denials: AtomicU64,
    /// Streams that were ended because their caller lost access.
    pub revoked_streams: AtomicU64,
}

/// The state of authorization on one node.
#[derive(Debug, Default)]
pub(crate) struct AccessState {
    counters: AuthorizationCounters,
    /// Held during a change of the policy.
    edits: tokio::sync::Mutex<()>,
}

/// Authorization, and changes of the access policy.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a> {
    service: &'a Service,
    state: &'a AccessState,
}

impl<'a> Access<'a> {
    pub(crate) fn new(service: &'a Service, state: &'a AccessState) -> Self {
        Self { service, state }
    }

    /// Returns whether this node checks permissions, which it does if authentication is on.
    pub fn checks_permissions(self) -> bool {
        self.service.security().requires_authentication()
    }

    /// Returns the caller's current permissions, or `None` if authentication is off.
    pub fn permissions(self, caller: &Caller) -> Result<Option<Permissions>, ServiceError> {
        if !self.checks_permissions() {
            return Ok(None);
        }
        self.permissions_in(&self.service.view(), caller).map(Some)
    }

    /// Checks a permission against this node's view. A denial is counted and audited.
    pub fn authorize(self, caller: &Caller, need: Need<'_>) -> Result<(), ServiceError> {
        self.enforce(caller, |rules| rules.check(need))
    }

    /// Like [`Self::authorize`], for a permission on a topic that the request has not named. If the
    /// caller may not see the topic, a denial calls it `description`. The audit log has its name.
    pub fn authorize_unnamed(
        self,
        caller: &Caller,
        need: Need<'_>,
        topic: &str,
        description: &str,
    ) -> Result<(), ServiceError> {
        let result = self.authorize(caller, need);
        if let Err(ServiceError::Denied(detail)) = &result
            && !self.permits(caller, Need::DescribeTopic(topic))
        {
            let detail = detail.replace(&format!("on topic {topic}"), &format!("on {description}"));
            return Err(ServiceError::Denied(detail));
        }
        result
    }

    /// Like [`Self::authorize`], but a denial is neither counted nor audited.
    pub fn permits(self, caller: &Caller, need: Need<'_>) -> bool {
        let mut is_allowed = true;
        let checked = self.enforce(caller, |rules| {
            is_allowed = rules.check(need).is_ok();
            Ok(())
        });
        checked.is_ok() && is_allowed
    }

    /// Like [`Self::authorize`], for a rule of the schema registry. `remedy` ends the denial.
    pub(crate) fn authorize_if(
        self,
        caller: &Caller,
        action: Action,
        resource: String,
        remedy: &'static str,
        is_allowed: impl FnOnce(&View, &Permissions) -> bool,
    ) -> Result<(), ServiceError> {
        let denial = Denial { action: action.name(), resource, reason: Some(remedy) };
        self.enforce(caller, |rules| {
            if is_allowed(rules.view, rules.permissions) { Ok(()) } else { Err(denial) }
        })
    }

    /// Returns the counts since the node started.
    pub fn counters(self) -> &'a AuthorizationCounters {
        &self.state.counters
    }

    /// Runs several checks against one version of the view and of the caller's permissions.
    fn enforce(
        self,
        caller: &Caller,
        check: impl FnOnce(&Rules<'_>) -> Result<(), Denial>,
    ) -> Result<(), ServiceError> {
        if !self.checks_permissions() {
            return Ok(());
        }
        let view = self.service.view();
        let permissions = self.permissions_in(&view, caller)?;
        let auto_create = self.service.creation_policy().auto_create_topics;
        let rules = Rules { permissions: &permissions, view: &view, auto_create };
        let Err(Denial { action, resource, reason }) = check(&rules) else { return Ok(()) };
        let principal = permissions.principal();
        let mut detail = format!("{principal} lacks the permission {action} on {resource}");
        if let Some(reason) = reason {
            detail = format!("{detail}: {reason}");
        }
        self.state.counters.denials.fetch_add(1, Ordering::Relaxed);
        let mut event = AuditEvent::new(action, resource, AuditOutcome::Denied);
        event.detail = reason.map(str::to_owned);
        self.service.audit().record(caller, event);
        Err(ServiceError::Denied(detail))
    }

    fn permissions_in(self, view: &View, caller: &Caller) -> Result<Permissions, ServiceError> {
        let rejected = |why: &str| ServiceError::Unauthenticated(why.to_owned());
        let identity =
            caller.identity.as_ref().ok_or_else(|| rejected("credentials are needed"))?;
        let permissions = view.settings.access().permissions(identity, self.service.now());
        let permissions = permissions.map(|granted| granted.at(address_bits(caller.address)));
        let own =
            permissions.ok_or_else(|| rejected("the credential has expired or was revoked"))?;
        Ok(caller.lent.iter().cloned().fold(own, Permissions::with_grants_of))
    }
}

/// Returns an address in the form that ACLs compare.
#[must_use]
pub fn address_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}
