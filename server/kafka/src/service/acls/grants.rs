//! The grants that stand for ACLs in the roles of earlier releases.

use sprawl_core::cluster::access::{
    Acl, Action, Grant, GrantPattern, Operation, PatternType, ResourceType,
};
use sprawl_core::tasks::groups::escape_name;

/// The permission for one operation on some resources, from any host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AclRule {
    pub(super) operation: Operation,
    pub(super) resource: ResourceType,
    pub(super) pattern: PatternType,
    pub(super) name: String,
}

impl AclRule {
    /// Returns the rule's grant. A rule that only describes has none.
    pub(super) fn grant(&self) -> Option<Grant> {
        use Operation as O;
        use ResourceType as R;
        let actions: &[Action] = match (self.resource, self.operation) {
            (R::Cluster, _) => return None,
            (R::Group, O::All) => &[Action::Consume, Action::Manage],
            (R::TransactionalId, O::All) => &[Action::Publish],
            (_, operation) => &[operation.action()?],
        };
        let own = vec![self.grant_pattern()?];
        let none = Vec::new();
        let (topics, groups) = if self.resource == R::Topic { (own, none) } else { (none, own) };
        Some(Grant { actions: actions.iter().copied().collect(), topics, groups })
    }

    pub(super) fn to_acl(&self, principal: &str) -> Acl {
        Acl::allow(principal, self.operation, (self.resource, self.pattern, &self.name))
    }

    fn grant_pattern(&self) -> Option<GrantPattern> {
        let pattern = match self.name.as_str() {
            prefix if self.pattern == PatternType::Prefixed => format!("{prefix}>"),
            Acl::WILDCARD => ">".to_owned(),
            name if self.resource == ResourceType::Topic => name.to_owned(),
            name => escape_name(name)?.to_string(),
        };
        pattern.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::Operation::{All, Describe, IdempotentWrite, Read, Write};
    use super::PatternType::{Literal, Prefixed};
    use super::ResourceType::{Cluster, Group, Topic, TransactionalId};
    use super::*;

    #[test]
    fn rules_become_grants() {
        let cases = [
            (Read, Topic, Literal, "orders", "consume topic orders"),
            (Write, Topic, Prefixed, "orders.", "publish topic orders.>"),
            (All, Topic, Literal, "*", "admin topic >"),
            (All, Group, Literal, "billing", "consume manage group billing"),
            (All, TransactionalId, Prefixed, "app.", "publish group app.>"),
            (Describe, Topic, Literal, "orders", ""),
            (IdempotentWrite, Cluster, Literal, "kafka-cluster", ""),
        ];
        let words = |grant: Grant| {
            let actions = grant.actions.iter().map(|action| action.name().to_owned());
            let topics = grant.topics.iter().map(|pattern| format!("topic {pattern}"));
            let groups = grant.groups.iter().map(|pattern| format!("group {pattern}"));
            actions.chain(topics).chain(groups).collect::<Vec<_>>().join(" ")
        };
        for (operation, resource, pattern, name, expected) in cases {
            let rule = AclRule { operation, resource, pattern, name: name.to_owned() };
            let found = rule.grant().map(words).unwrap_or_default();
            assert_eq!(found, expected, "{rule:?}");
        }
    }
}
