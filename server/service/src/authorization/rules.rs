//! The rules that decide each [`Need`], as a function of a client's permissions and the metadata.

use sprawl_core::cluster::access::{Action, ClusterAccess, Operation, Permissions, ResourceType};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::topic::DEAD_LETTERS;
use sprawl_core::ids::{SubscriptionId, TopicName};
use sprawl_core::zoo::is_planted;

use super::{Need, private_id};
use crate::audit::AUDIT_TOPIC;
use crate::groups::shares::share_of;

/// The dead letters of subscriptions to the audit log, which are copies of its events.
const AUDIT_DEAD_LETTERS: &str = "_dead._audit";
/// The action in a denial of [`Need::DescribeTopic`] or [`Need::DescribeGroup`].
const DESCRIBE: &str = "describe";

/// The inputs of a decision.
pub(super) struct Rules<'a> {
    pub(super) permissions: &'a Permissions,
    pub(super) view: &'a View,
    /// Whether this node creates a missing topic on a publish or subscribe.
    pub(super) auto_create: bool,
}

/// A missing permission.
pub(super) struct Denial {
    pub(super) action: &'static str,
    pub(super) resource: String,
    /// The reason why the permission is needed or cannot be had, unless that is obvious.
    pub(super) reason: Option<&'static str>,
}

impl Denial {
    /// Adds the reason why the permission is needed.
    pub(super) fn because(self, reason: &'static str) -> Self {
        Self { reason: self.reason.or(Some(reason)), ..self }
    }
}

impl Rules<'_> {
    /// Returns the first permission that the client lacks for `need`.
    pub(super) fn check(&self, need: Need<'_>) -> Result<(), Denial> {
        let granted = self.permissions;
        match need {
            Need::Cluster(access) => {
                require(granted.cluster() >= access, access.name(), || "cluster".to_owned())
            }
            Need::Topics(action, topics) => self.check_topics(action, topics),
            Need::Group(action, id) => self.check_group(action, id),
            Need::DescribeTopic(topic) => {
                require(granted.sees_topic(topic), DESCRIBE, || format!("topic {topic}"))
            }
            Need::DescribeGroup(id) => {
                require(sees_group(granted, id), DESCRIBE, || format!("group {id}"))
            }
            Need::AnyGrant(action) => require(granted.allows_any(action), action.name(), || {
                "any topic or group".to_owned()
            }),
            Need::Publish(topic) => {
                self.check_topics(Action::Publish, topic.as_str())?;
                self.check_auto_create(topic)
            }
            Need::AutoCreate(topic) => self.check_auto_create(topic),
            Need::Subscription(action, id) => self.check_subscription(action, id),
            Need::SubscribedTopics(Action::Manage, topics) => self
                .check_topics(Action::Manage, topics)
                .or_else(|_| self.check_topics(Action::Consume, topics)),
            Need::SubscribedTopics(action, topics) => self.check_topics(action, topics),
            Need::Unsubscribe(id) => {
                let is_member = id.split_member().is_some();
                let action = if is_member { Action::Consume } else { Action::Manage };
                self.check_group(action, id.as_str())
            }
            Need::Operation(operation, resource, name) => {
                self.check_operation(operation, resource, name)
            }
            Need::Policy(operation) => {
                require(granted.allows_policy(operation), ClusterAccess::Admin.name(), || {
                    "cluster".to_owned()
                })
            }
        }
    }

    /// A denial names the permission that a role would need.
    fn check_operation(
        &self,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Result<(), Denial> {
        let granted = self.permissions;
        let action = operation.action();
        let is_allowed = granted.allows(operation, resource, name);
        let needed = action.map_or(DESCRIBE, Action::name);
        if resource == ResourceType::Cluster {
            let access = action.map_or(ClusterAccess::Monitor, |_| ClusterAccess::Admin);
            require(is_allowed, access.name(), || "cluster".to_owned())
        } else if resource == ResourceType::Topic {
            let is_protected = name == AUDIT_TOPIC && action == Some(Action::Manage);
            require(is_allowed && (!is_protected || self.is_admin()), needed, || {
                format!("topic {name}")
            })
        } else {
            let is_reached = granted.cluster() >= ClusterAccess::Monitor && action.is_none()
                || reaches(granted, name);
            let is_own = private_id::is_owned_by(name, granted.principal());
            require(is_own || is_allowed && is_reached, needed, || format!("group {name}"))
        }
    }

    /// Checks that the client may cause a topic to be created, unless it exists.
    pub(super) fn check_creation(&self, topic: &TopicName) -> Result<(), Denial> {
        if self.view.topics.contains_key(topic) {
            return Ok(());
        }
        let created = self.check(Need::on_topic(Operation::Create, topic));
        created.map_err(|denial| denial.because("the topic does not exist, and would be created"))
    }

    fn is_admin(&self) -> bool {
        self.permissions.cluster() == ClusterAccess::Admin
    }

    fn check_topics(&self, action: Action, topics: &str) -> Result<(), Denial> {
        let require = |is_allowed| require(is_allowed, action.name(), || format!("topic {topics}"));
        if action == Action::Consume && topics.starts_with("_sys.") {
            return require(false)
                .map_err(|denial| denial.because("no client can read _sys topics"));
        }
        if is_planted("wildcard-grant-matches-only-existing-topics") && topics.contains(['*', '>'])
        {
            let pattern = topics.parse::<TopicPattern>();
            let names = self.view.topics.keys();
            let mut matched = names.filter(|name| pattern.as_ref().is_ok_and(|p| p.matches(name)));
            return require(
                matched.all(|name| self.permissions.allows_topics(action, name.as_str())),
            );
        }
        require(self.permissions.allows_topics(action, topics))?;
        match (action, topics) {
            (Action::Consume, AUDIT_DEAD_LETTERS) => self.check_topics(action, AUDIT_TOPIC),
            (Action::Manage | Action::Admin, AUDIT_TOPIC) => require(self.is_admin())
                .map_err(|denial| denial.because("only cluster admins manage the audit log")),
            (Action::Publish | Action::Consume | Action::Manage | Action::Admin, _) => Ok(()),
        }
    }

    fn check_group(&self, action: Action, id: &str) -> Result<(), Denial> {
        let id = share_of(self.view, id).map_or(id, |(group, _)| group);
        let is_allowed = private_id::is_owned_by(id, self.permissions.principal())
            || self.permissions.allows_group(action, id) && reaches(self.permissions, id);
        require(is_allowed, action.name(), || format!("group {id}"))
    }

    fn check_auto_create(&self, topic: &TopicName) -> Result<(), Denial> {
        let source = topic.as_str().strip_prefix(DEAD_LETTERS).and_then(|s| s.strip_prefix('.'));
        let is_created = match source {
            // The broker creates the dead-letter topic of an existing topic in any case.
            Some(source) => !TopicName::parse_any(source).is_ok_and(|name| self.has_topic(&name)),
            None => self.auto_create,
        };
        if is_created { self.check_creation(topic) } else { Ok(()) }
    }

    fn has_topic(&self, topic: &TopicName) -> bool {
        self.view.topics.contains_key(topic)
    }

    fn check_subscription(&self, action: Action, id: &SubscriptionId) -> Result<(), Denial> {
        self.check_group(action, id.as_str())?;
        let Some(found) = self.view.subscriptions.get(&id.without_member()) else { return Ok(()) };
        let allows = |topics: &str| self.check(Need::SubscribedTopics(action, topics)).is_ok();
        let is_covered = |pattern: &TopicPattern| {
            allows(pattern.as_str())
                || is_planted("wildcard-grant-matches-only-existing-topics")
                    && pattern.plain().is_none()
        };
        let has_audit_events = || {
            found.topics.iter().any(|pattern| pattern.as_str().starts_with(DEAD_LETTERS))
                && AUDIT_DEAD_LETTERS.parse().is_ok_and(|t: TopicName| found.matched.contains(&t))
        };
        let is_allowed = found.topics.iter().all(is_covered)
            && (!has_audit_events() || allows(AUDIT_DEAD_LETTERS));
        // The denial does not name the pattern, which the client may not be allowed to see.
        require(is_allowed, action.name(), || format!("the topics of group {}", found.id))
    }
}

/// Returns whether the client may consume from a subscription or consumer group.
pub(crate) fn uses_group(permissions: &Permissions, id: &str) -> bool {
    private_id::is_owned_by(id, permissions.principal())
        || permissions.allows_group(Action::Consume, id) && reaches(permissions, id)
}

/// Returns whether the client may list and describe a subscription or consumer group.
pub(super) fn sees_group(permissions: &Permissions, id: &str) -> bool {
    permissions.cluster() >= ClusterAccess::Monitor
        || private_id::is_owned_by(id, permissions.principal())
        || permissions.sees_group(id) && reaches(permissions, id)
}

/// Returns whether the client's grants apply to an id. Another principal's private id is out of
/// reach, except for its managers and for a grant that spells it out.
fn reaches(permissions: &Permissions, id: &str) -> bool {
    let group = id.split_once('~').map_or(id, |(group, _)| group);
    !private_id::is_private(group)
        || permissions.allows_group(Action::Manage, group)
        || permissions.grants().flat_map(|grant| &grant.groups).any(|one| one.as_str() == group)
}

fn require(
    is_allowed: bool,
    action: &'static str,
    resource: impl FnOnce() -> String,
) -> Result<(), Denial> {
    if is_allowed { Ok(()) } else { Err(Denial { action, resource: resource(), reason: None }) }
}
