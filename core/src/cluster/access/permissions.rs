//! The permissions of one client: the union of its roles. Whatever no role grants is denied.

use std::sync::Arc;

use super::name::Principal;
use super::role::{Action, ClusterAccess, Grant, Role};
use crate::time::WallTime;

/// The permissions of an authenticated client under one revision of the policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permissions {
    principal: Principal,
    roles: Vec<Arc<Role>>,
    cluster: ClusterAccess,
    expires: Option<WallTime>,
}

impl Permissions {
    pub(super) fn new(
        principal: Principal,
        mut roles: Vec<Arc<Role>>,
        expires: Option<WallTime>,
    ) -> Self {
        roles.sort_by(|one, other| one.name.cmp(&other.name));
        roles.dedup_by(|one, other| one.name == other.name);
        let cluster = roles.iter().map(|role| role.cluster).max().unwrap_or_default();
        Self { principal, roles, cluster, expires }
    }

    /// Returns the client.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Returns the roles, sorted by name.
    #[must_use]
    pub fn roles(&self) -> &[Arc<Role>] {
        &self.roles
    }

    /// Returns the access to the cluster as a whole.
    #[must_use]
    pub fn cluster(&self) -> ClusterAccess {
        self.cluster
    }

    /// Returns the time at which the credential expires.
    #[must_use]
    pub fn expires(&self) -> Option<WallTime> {
        self.expires
    }

    /// Returns the grants of all roles.
    pub fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.roles.iter().flat_map(|role| &role.grants)
    }

    /// Returns whether an action is allowed on a topic, or on every topic, present or future, that
    /// a pattern matches. No grant reaches an internal topic.
    #[must_use]
    pub fn allows_topics(&self, action: Action, topics: &str) -> bool {
        self.cluster == ClusterAccess::Admin
            || self.grants().any(|grant| grant.includes(action) && self.has_topics(grant, topics))
    }

    /// Returns whether an action is allowed on a subscription or consumer group. The id of a member
    /// stands for its group.
    #[must_use]
    pub fn allows_group(&self, action: Action, id: &str) -> bool {
        self.cluster == ClusterAccess::Admin
            || self.grants().any(|grant| grant.includes(action) && self.has_group(grant, id))
    }

    /// Returns whether the client may list and describe a topic: any grant on it allows that.
    #[must_use]
    pub fn sees_topic(&self, topic: &str) -> bool {
        self.cluster >= ClusterAccess::Monitor
            || self.grants().any(|grant| !grant.actions.is_empty() && self.has_topics(grant, topic))
    }

    /// Returns whether the client may list and describe a subscription or consumer group.
    #[must_use]
    pub fn sees_group(&self, id: &str) -> bool {
        self.cluster >= ClusterAccess::Monitor
            || self.grants().any(|grant| !grant.actions.is_empty() && self.has_group(grant, id))
    }

    fn has_topics(&self, grant: &Grant, topics: &str) -> bool {
        let name = self.principal.name();
        !topics.starts_with("_sys.")
            && grant.topics.iter().any(|pattern| pattern.covers_topics(topics, name))
    }

    fn has_group(&self, grant: &Grant, id: &str) -> bool {
        let group = id.split_once('~').map_or(id, |(group, _)| group);
        grant.groups.iter().any(|pattern| pattern.covers(group, self.principal.name()))
    }
}
