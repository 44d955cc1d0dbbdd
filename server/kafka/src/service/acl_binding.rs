//! Kafka's ACL bindings, and their translation to the members and grants of roles.

use serde::Deserialize;
use sprawl_core::cluster::access::{AccessName, Action, Grant, GrantPattern, Selector};
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::groups::escape_name;

/// The literal name that stands for every resource of a type.
pub(crate) const WILDCARD: &str = "*";
/// The name of the only resource of the type `Cluster`.
const CLUSTER_NAME: &str = "kafka-cluster";

/// The type of a resource. Roles store the names of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum ResourceType {
    Topic,
    Group,
    Cluster,
    TransactionalId,
}

/// The way in which a binding's name selects resources. Roles store the names of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum PatternType {
    Literal,
    Prefixed,
}

/// An operation on a resource. Roles store the names of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum Operation {
    All,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
}

/// The permission for one operation on some resources, from any host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AclRule {
    pub(crate) operation: Operation,
    pub(crate) resource: ResourceType,
    pub(crate) pattern: PatternType,
    pub(crate) name: String,
}

/// A rule and its principal, in Kafka's spelling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AclBinding {
    pub(crate) principal: String,
    pub(crate) rule: AclRule,
}

impl AclRule {
    /// Returns the rule's grant, or the reason why roles cannot express it. A rule that only
    /// describes has none: each action allows more, and includes describing.
    pub(super) fn grant(&self) -> Result<Option<Grant>, &'static str> {
        let actions = self.actions()?;
        let (topics, groups) = match self.resource {
            ResourceType::Topic => (vec![self.grant_pattern()?], Vec::new()),
            ResourceType::Group | ResourceType::TransactionalId => {
                (Vec::new(), vec![self.grant_pattern()?])
            }
            ResourceType::Cluster => {
                let is_named = self.pattern == PatternType::Literal && self.name == CLUSTER_NAME;
                return is_named.then_some(None).ok_or("the cluster's name is 'kafka-cluster'");
            }
        };
        let grant = Grant { actions: actions.iter().copied().collect(), topics, groups };
        Ok((!actions.is_empty()).then_some(grant))
    }

    fn actions(&self) -> Result<&'static [Action], &'static str> {
        use Operation as O;
        use ResourceType as R;
        match (self.resource, self.operation) {
            (_, O::Describe | O::DescribeConfigs) | (R::Cluster, O::IdempotentWrite) => Ok(&[]),
            (R::Cluster, _) => Err("no grant allows only this operation on the cluster; use an \
                 ACL on topics, or the role 'admin'"),
            (R::Topic, O::All) => Ok(&[Action::Admin]),
            // Publish on a group's name would allow the transactional id of that name.
            (R::Group, O::All) => Ok(&[Action::Consume, Action::Manage]),
            (R::Topic | R::Group, O::Read) => Ok(&[Action::Consume]),
            (R::Topic, O::Write) | (R::TransactionalId, O::Write | O::All) => {
                Ok(&[Action::Publish])
            }
            (R::Topic, O::Create | O::Alter)
            | (R::Topic | R::Group, O::Delete | O::AlterConfigs) => Ok(&[Action::Manage]),
            (R::Topic | R::Group | R::TransactionalId, _) => {
                Err("the operation does not apply to this type of resource")
            }
        }
    }

    fn grant_pattern(&self) -> Result<GrantPattern, &'static str> {
        const INVALID: &str = "no pattern of a role matches exactly this resource name";
        let (name, is_topic) = (self.name.as_str(), self.resource == ResourceType::Topic);
        if is_topic && name.starts_with("_sys.") {
            return Err("the topics below _sys are internal, and cannot be granted");
        }
        // A topic name has nothing that a pattern would take for a wildcard.
        let spell = |name: &str| {
            let own = if is_topic { name.to_owned() } else { escape_name(name)?.to_string() };
            own.parse::<TopicName>().is_ok().then_some(own)
        };
        let pattern = match self.pattern {
            PatternType::Literal if name == WILDCARD => ">".to_owned(),
            PatternType::Literal => spell(name).ok_or(INVALID)?,
            PatternType::Prefixed if name.ends_with('.') => {
                let example = format!("{name}x");
                spell(&example).filter(|own| *own == example).ok_or(INVALID)?;
                format!("{name}>")
            }
            PatternType::Prefixed => {
                return Err("a prefix must end with '.', because roles match whole levels");
            }
        };
        pattern.parse().map_err(|_| INVALID)
    }
}

/// Returns the role member for a principal: `User:NAME` is a local user, `User:*` is every
/// principal, and other principals have the spelling of members.
pub(super) fn member(principal: &str) -> Result<Selector, &'static str> {
    let selector: Option<Selector> = match principal.strip_prefix("User:") {
        Some(WILDCARD) => return Ok(Selector::everyone()),
        Some(name) if name.parse::<AccessName>().is_ok() => format!("user:{name}").parse().ok(),
        Some(_) => None,
        None => principal.parse().ok(),
    };
    selector.filter(|selector| selector.prefix().is_none()).ok_or(
        "the principal must be User:* or User:NAME for a local user, or else token:NAME, \
         cert:NAME, oidc:NAME, ldap:NAME, oidc-group:NAME or ldap-group:NAME",
    )
}

#[cfg(test)]
mod tests {
    use super::Operation::{All, Alter, Describe, IdempotentWrite, Read, Write};
    use super::PatternType::{Literal, Prefixed};
    use super::ResourceType::{Cluster, Group, Topic, TransactionalId};
    use super::*;

    #[test]
    fn rules_become_grants_or_are_rejected() {
        let cases = [
            (Read, Topic, Literal, "orders", Some("consume topic orders")),
            (Write, Topic, Prefixed, "orders.", Some("publish topic orders.>")),
            (All, Topic, Literal, "*", Some("admin topic >")),
            (All, Group, Literal, "billing", Some("consume manage group billing")),
            (All, TransactionalId, Prefixed, "app.", Some("publish group app.>")),
            (Describe, Topic, Literal, "orders", Some("")),
            (IdempotentWrite, Cluster, Literal, "kafka-cluster", Some("")),
            (Alter, Cluster, Literal, "kafka-cluster", None),
            (Write, Group, Literal, "billing", None),
            (Read, TransactionalId, Literal, "app", None),
            (Read, Topic, Prefixed, "orders", None),
            (Read, Topic, Prefixed, "*.", None),
            (Read, Topic, Prefixed, "_sys.", None),
            (Read, Topic, Literal, "orders.>", None),
            (Read, Topic, Literal, "{principal}", None),
        ];
        let words = |grant: Grant| {
            let actions = grant.actions.iter().map(|action| action.name().to_owned());
            let topics = grant.topics.iter().map(|pattern| format!("topic {pattern}"));
            let groups = grant.groups.iter().map(|pattern| format!("group {pattern}"));
            actions.chain(topics).chain(groups).collect::<Vec<_>>().join(" ")
        };
        for (operation, resource, pattern, name, expected) in cases {
            let rule = AclRule { operation, resource, pattern, name: name.to_owned() };
            let found = rule.grant().ok().map(|grant| grant.map(words).unwrap_or_default());
            assert_eq!(found.as_deref(), expected, "{rule:?}");
        }
    }

    #[test]
    fn only_the_wildcard_user_selects_several_principals() {
        for (principal, selector) in [("User:a", "user:a"), ("User:*", "*"), ("cert:a", "cert:a")] {
            assert_eq!(member(principal).expect("valid").as_str(), selector);
        }
        for invalid in ["*", "a", "User:", "User:a*", "User:CN=a", "token:*", "Group:a"] {
            assert!(member(invalid).is_err(), "{invalid}");
        }
    }
}
