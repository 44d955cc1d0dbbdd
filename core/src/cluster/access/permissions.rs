//! The permissions of one client: what its roles or its ACLs allow, unless an ACL denies it.

use std::sync::Arc;

use super::acl::{Acl, AclSet, Operation, PatternType, ResourceType};
use super::name::Principal;
use super::role::{Action, ClusterAccess, Grant, Role};
use crate::cluster::group_names::{start_of_shortened, unescape_name};
use crate::ids::TopicName;
use crate::time::WallTime;

/// The operations that the actions on topics include.
const TOPIC_OPERATIONS: [Operation; 6] = [
    Operation::Read,
    Operation::Write,
    Operation::Create,
    Operation::Delete,
    Operation::Alter,
    Operation::AlterConfigs,
];
/// The operations that the actions on groups include.
const GROUP_OPERATIONS: [(ResourceType, Operation); 4] = [
    (ResourceType::Group, Operation::Read),
    (ResourceType::Group, Operation::Delete),
    (ResourceType::Group, Operation::AlterConfigs),
    (ResourceType::TransactionalId, Operation::Write),
];

/// The permissions of an authenticated client under one revision of the policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permissions {
    principal: Principal,
    roles: Vec<Arc<Role>>,
    acls: Vec<Arc<AclSet>>,
    /// Without an address, the ACLs that name a host do not apply.
    address: Option<u128>,
    cluster: ClusterAccess,
    expires: Option<WallTime>,
}

impl Permissions {
    pub(super) fn new(
        principal: Principal,
        mut roles: Vec<Arc<Role>>,
        acls: Vec<Arc<AclSet>>,
        expires: Option<WallTime>,
    ) -> Self {
        roles.sort_by(|one, other| one.name.cmp(&other.name));
        roles.dedup_by(|one, other| one.name == other.name);
        let cluster = roles.iter().map(|role| role.cluster).max().unwrap_or_default();
        Self { principal, roles, acls, address: None, cluster, expires }
    }

    /// Returns the permissions of the client when it connects from an [address](Acl::address).
    #[must_use]
    pub fn at(self, address: u128) -> Self {
        Self { address: Some(address), ..self }
    }

    /// Returns the permissions with the grants of one more role. ACLs can still deny them.
    #[must_use]
    pub fn with_grants_of(mut self, role: Arc<Role>) -> Self {
        self.roles.push(role);
        self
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
        let mut included = TOPIC_OPERATIONS.into_iter().filter(|one| is_part(*one, action));
        included.all(|operation| self.allows(operation, ResourceType::Topic, topics))
    }

    /// Returns whether a grant on MQTT topics allows an action on a name, or on every name that a
    /// filter matches, for the MQTT client with this id.
    #[must_use]
    pub fn allows_mqtt(&self, action: Action, requested: &str, client: &str) -> bool {
        let mut patterns = self.grants().filter(|it| it.includes(action)).flat_map(|it| &it.topics);
        patterns.any(|pattern| pattern.covers_mqtt(requested, &self.principal, client))
    }

    /// Returns whether a grant on MQTT topics allows a will, and no ACL denies its Sprawl topic.
    pub(crate) fn allows_will(&self, topic: &TopicName, name: &str, client: &str) -> bool {
        self.allows_mqtt(Action::Publish, name, client)
            && self.by_acls(Operation::Write, ResourceType::Topic, topic.as_str()) != Some(false)
    }

    /// Returns whether an action is allowed on a subscription or consumer group. The id of a member
    /// stands for its group.
    #[must_use]
    pub fn allows_group(&self, action: Action, id: &str) -> bool {
        let mut included = GROUP_OPERATIONS.into_iter().filter(|(_, one)| is_part(*one, action));
        included.all(|(resource, operation)| self.allows(operation, resource, id))
    }

    /// Returns whether the client may list and describe a topic: any grant on it allows that.
    #[must_use]
    pub fn sees_topic(&self, topic: &str) -> bool {
        self.allows(Operation::Describe, ResourceType::Topic, topic)
    }

    /// Returns whether the client may list and describe a subscription or consumer group.
    #[must_use]
    pub fn sees_group(&self, id: &str) -> bool {
        self.allows(Operation::Describe, ResourceType::Group, id)
    }

    /// Returns whether an action is allowed on anything. It never authorizes an operation.
    #[must_use]
    pub fn allows_any(&self, action: Action) -> bool {
        let has_action =
            |acl: &Acl| acl.operation == Operation::All || acl.operation.action() == Some(action);
        self.cluster == ClusterAccess::Admin
            || self.grants().any(|grant| grant.includes(action))
            || self.acls().any(|acl| !acl.is_denial && has_action(acl))
    }

    /// Returns whether one operation is allowed. The names of groups and transactional ids are
    /// escaped. No ACL takes away access to the cluster, as with Kafka's super users.
    #[must_use]
    pub fn allows(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        let needed = operation.action().map_or(ClusterAccess::Monitor, |_| ClusterAccess::Admin);
        let includes = |grant: &&Grant| match (operation.action(), resource) {
            (_, ResourceType::TransactionalId) => grant.includes(Action::Publish),
            (Some(action), _) => grant.includes(action),
            (None, _) => !grant.actions.is_empty(),
        };
        let is_granted = || {
            self.grants().filter(includes).any(|grant| match resource {
                ResourceType::Topic => self.has_topics(grant, name),
                ResourceType::Group | ResourceType::TransactionalId => self.has_group(grant, name),
                ResourceType::Cluster => operation == Operation::IdempotentWrite,
            })
        };
        self.cluster >= needed || self.by_acls(operation, resource, name).unwrap_or_else(is_granted)
    }

    /// Returns whether the client may read or change ACLs and credentials, which monitors may not.
    #[must_use]
    pub fn allows_policy(&self, operation: Operation) -> bool {
        self.cluster == ClusterAccess::Admin
            || self.by_acls(operation, ResourceType::Cluster, Acl::CLUSTER_NAME) == Some(true)
    }

    /// Returns whether an ACL allows writing to some topic.
    #[must_use]
    pub fn has_writable_topic(&self) -> bool {
        let writes = |is_denial| {
            let topics = self.acls().filter(|acl| acl.resource == ResourceType::Topic);
            topics.filter(move |acl| acl.is_denial == is_denial && acl.includes(Operation::Write))
        };
        writes(false).any(|allowed| {
            // No literal ACL has this name, so only a denial of the whole prefix selects it.
            let rest = if allowed.pattern == PatternType::Prefixed { " " } else { "" };
            !writes(true).any(|denied| denied.selects(&format!("{}{rest}", allowed.name)))
        })
    }

    /// Returns the decision of the ACLs, if any of them applies.
    fn by_acls(&self, operation: Operation, resource: ResourceType, name: &str) -> Option<bool> {
        let acls = self.acls().filter(|acl| acl.resource == resource && acl.includes(operation));
        if resource == ResourceType::Topic || self.acls.is_empty() {
            return acls.filter(|acl| acl.reaches_topics(name)).map(|acl| !acl.is_denial).min();
        }
        let group = name.split_once('~').map_or(name, |(group, _)| group);
        if let Some(start) = start_of_shortened(group) {
            let applying = acls.filter(|acl| acl.reaches_shortened(group, &start));
            return applying.map(|acl| !acl.is_denial).min();
        }
        let name = group.parse().map_or_else(|_| group.to_owned(), |id| unescape_name(&id));
        acls.filter(|acl| acl.selects(&name)).map(|acl| !acl.is_denial).min()
    }

    fn acls(&self) -> impl Iterator<Item = &Acl> {
        self.acls
            .iter()
            .flat_map(|set| &set.acls)
            .filter(|acl| acl.address.is_none() || acl.address == self.address)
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

fn is_part(operation: Operation, action: Action) -> bool {
    action == Action::Admin || operation.action() == Some(action)
}
