//! Authorization: the one place that decides whether a caller may perform an operation.

use sprawl_core::cluster::access::{Action, ClusterAccess, Permissions};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::zoo::{Bug, planted};

use super::audit::{AuditEvent, AuditOutcome};
use super::{Caller, Service, ServiceError};

/// The permission that an operation needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need<'a> {
    /// At least this access to the cluster. [`ClusterAccess::None`] needs only a valid credential.
    Cluster(ClusterAccess),
    /// An action on a topic, or on all topics that a pattern can match.
    Topics(Action, &'a str),
    /// An action on a subscription or consumer group.
    Group(Action, &'a str),
}

impl Service {
    /// Returns the caller's current permissions, or `None` if authentication is off.
    pub(crate) fn permissions(&self, caller: &Caller) -> Result<Option<Permissions>, ServiceError> {
        if !self.0.security.requires_authentication() {
            return Ok(None);
        }
        let rejected = |why: &str| ServiceError::Unauthenticated(why.to_owned());
        let identity =
            caller.identity.as_ref().ok_or_else(|| rejected("credentials are needed"))?;
        let permissions = self.view().access().permissions(identity, self.now());
        permissions.map(Some).ok_or_else(|| rejected("the credential has expired or was revoked"))
    }

    /// Checks a permission against this node's view.
    pub(crate) fn authorize(&self, caller: &Caller, need: Need<'_>) -> Result<(), ServiceError> {
        let Some(permissions) = self.permissions(caller)? else { return Ok(()) };
        let (is_allowed, action, resource) = match need {
            Need::Cluster(access) => (permissions.cluster() >= access, access.name(), None),
            Need::Topics(action, topics)
                if planted(Bug::WildcardGrantMatchesOnlyExistingTopics)
                    && topics.contains(['*', '>']) =>
            {
                let (view, pattern) = (self.view(), topics.parse::<TopicPattern>());
                let mut matched = view
                    .topics
                    .keys()
                    .filter(|name| pattern.as_ref().is_ok_and(|pattern| pattern.matches(name)));
                let is_allowed =
                    matched.all(|name| permissions.allows_topics(action, name.as_str()));
                (is_allowed, action.name(), Some(("topic", topics)))
            }
            Need::Topics(action, topics) => {
                (permissions.allows_topics(action, topics), action.name(), Some(("topic", topics)))
            }
            Need::Group(action, id) => {
                (permissions.allows_group(action, id), action.name(), Some(("group", id)))
            }
        };
        if is_allowed {
            return Ok(());
        }
        let resource =
            resource.map_or("cluster".to_owned(), |(kind, name)| format!("{kind} {name}"));
        let detail =
            format!("{} lacks the permission {action} on {resource}", permissions.principal());
        self.audit(caller, AuditEvent::new(action, resource, AuditOutcome::Denied));
        Err(ServiceError::Denied(detail))
    }
}
