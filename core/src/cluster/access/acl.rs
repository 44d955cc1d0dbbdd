//! Access control lists with Kafka's meaning. These are stored forms: append new variants at the
//! end.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::name::Selector;
use super::role::Action;
use crate::cluster::group_names::escape_name;
use crate::cluster::pattern::TopicPattern;
use crate::ids::TopicName;

/// The first levels of the broker's own topics. An ACL allows one only if it spells that out.
const BROKER_TOPICS: [&str; 3] = ["_audit", "_dead", "_events"];

/// The type of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ResourceType {
    /// A topic.
    Topic,
    /// A consumer group or a subscription.
    Group,
    /// The cluster, whose name is [`Acl::CLUSTER_NAME`].
    Cluster,
    /// A transactional id.
    TransactionalId,
}

/// The way in which an ACL's name selects resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PatternType {
    /// The resource of that name, or all for [`Acl::WILDCARD`].
    Literal,
    /// The resources whose names start with it.
    Prefixed,
}

/// An operation on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Operation {
    /// Every operation.
    All,
    /// Consume from a topic, or as a member of a group.
    Read,
    /// Publish to a topic, or in transactions.
    Write,
    /// Create topics.
    Create,
    /// Delete a topic, a group, records or offsets.
    Delete,
    /// Add partitions to a topic, or change the cluster's ACLs and users.
    Alter,
    /// List and describe.
    Describe,
    /// Act as a broker.
    ClusterAction,
    /// Read configs.
    DescribeConfigs,
    /// Change configs.
    AlterConfigs,
    /// Get a producer id.
    IdempotentWrite,
}

/// The permission or prohibition of one operation on some resources.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Acl {
    /// The principal as the ACL's creator spelled it, such as `User:ann`.
    pub principal: String,
    /// The type of the resources.
    pub resource: ResourceType,
    /// The meaning of `name`.
    pub pattern: PatternType,
    /// The name or prefix of the resources.
    pub name: String,
    /// The operation.
    pub operation: Operation,
    /// The client's IP address, or [`Self::WILDCARD`].
    pub host: String,
    /// The bits of `host` as an IPv6 address, to which an IPv4 one is mapped.
    pub address: Option<u128>,
    /// Whether this is a `DENY`, which overrides grants and other ACLs.
    pub is_denial: bool,
}

/// The ACLs of one principal, of one group of principals, or of everyone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AclSet {
    /// The clients to which the ACLs apply.
    pub member: Selector,
    /// The ACLs.
    pub acls: BTreeSet<Acl>,
}

impl AclSet {
    /// Creates an empty set.
    #[must_use]
    pub fn new(member: Selector) -> Self {
        Self { member, acls: BTreeSet::new() }
    }
}

impl Operation {
    /// Returns the action that includes this operation; `None` if every action does.
    #[must_use]
    pub fn action(self) -> Option<Action> {
        match self {
            Self::Describe | Self::DescribeConfigs => None,
            Self::Read => Some(Action::Consume),
            Self::Write | Self::IdempotentWrite => Some(Action::Publish),
            Self::Create | Self::Delete | Self::Alter | Self::AlterConfigs => Some(Action::Manage),
            Self::All | Self::ClusterAction => Some(Action::Admin),
        }
    }
}

impl Acl {
    /// The literal name that stands for every resource, and the host that stands for every address.
    pub const WILDCARD: &str = "*";
    /// The name of the only resource of the type [`ResourceType::Cluster`].
    pub const CLUSTER_NAME: &str = "kafka-cluster";

    /// Creates an ACL that allows an operation from every address.
    #[must_use]
    pub fn allow(
        principal: &str,
        operation: Operation,
        (resource, pattern, name): (ResourceType, PatternType, &str),
    ) -> Self {
        let [principal, name, host] = [principal, name, Self::WILDCARD].map(str::to_owned);
        Self {
            principal,
            resource,
            pattern,
            name,
            operation,
            host,
            address: None,
            is_denial: false,
        }
    }

    /// Returns whether the ACL's pattern selects a name.
    #[must_use]
    pub fn selects(&self, name: &str) -> bool {
        match self.pattern {
            PatternType::Literal => self.name == Self::WILDCARD || self.name == name,
            PatternType::Prefixed => name.starts_with(&self.name),
        }
    }

    /// As in Kafka, some permissions imply others, but a denial implies none.
    pub(super) fn includes(&self, wanted: Operation) -> bool {
        use Operation as O;
        let is_implied = matches!(
            (self.operation, wanted),
            (O::Read | O::Write | O::Delete | O::Alter, O::Describe)
                | (O::AlterConfigs, O::DescribeConfigs)
        );
        self.operation == wanted || self.operation == O::All || is_implied && !self.is_denial
    }

    /// Returns whether the ACL decides about a topic or a topic pattern. A permission must cover
    /// every topic that the pattern can match; for a denial, one is enough.
    pub(super) fn reaches_topics(&self, topics: &str) -> bool {
        if self.is_denial {
            // Dead letters are copies of their topic's messages.
            return self.overlaps(topics)
                || topics.strip_prefix("_dead.").is_some_and(|source| self.overlaps(source));
        }
        let first = topics.split('.').next().unwrap_or_default();
        let is_hidden = BROKER_TOPICS.contains(&first) && !self.name.starts_with(first);
        let is_covered = match (topics.split_once(['*', '>']), self.pattern) {
            (None, _) => self.selects(topics),
            (Some(_), PatternType::Literal) => self.name == Self::WILDCARD,
            (Some((start, _)), PatternType::Prefixed) => self.selects(start),
        };
        is_covered && !is_hidden && first != "_sys"
    }

    /// Returns whether the ACL decides about a shortened name, of whose id only `start` is known.
    /// A longer prefix may or may not match the id, so it can deny but not allow.
    pub(super) fn reaches_shortened(&self, name: &str, start: &str) -> bool {
        match self.pattern {
            PatternType::Literal => {
                self.name == Self::WILDCARD
                    || escape_name(&self.name).is_some_and(|own| own.as_str() == name)
            }
            PatternType::Prefixed => {
                self.selects(start) || self.is_denial && self.name.starts_with(start)
            }
        }
    }

    fn overlaps(&self, topics: &str) -> bool {
        let Some((start, _)) = topics.split_once(['*', '>']) else { return self.selects(topics) };
        match self.pattern {
            PatternType::Literal => {
                let both =
                    topics.parse::<TopicPattern>().ok().zip(TopicName::parse_any(&self.name).ok());
                self.name == Self::WILDCARD || both.is_some_and(|(all, one)| all.matches(&one))
            }
            PatternType::Prefixed => self.selects(start) || self.name.starts_with(start),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PatternType::{Literal, Prefixed};
    use super::*;
    use crate::cluster::group_names::start_of_shortened;

    #[test]
    fn shortened_id_keeps_its_denials_and_gains_no_permission() {
        let id = "team/".repeat(60);
        let name = escape_name(&id).expect("is shortened");
        let start = start_of_shortened(name.as_str()).expect("is recognized");
        for (pattern, selected, allows, denies) in [
            (Literal, id.as_str(), true, true),
            (Literal, "*", true, true),
            (Literal, start.as_str(), false, false),
            (Prefixed, "team/", true, true),
            (Prefixed, "other/", false, false),
            (Prefixed, &id[..290], false, true),
        ] {
            let resources = (ResourceType::Group, pattern, selected);
            let mut acl = Acl::allow("User:ann", Operation::Read, resources);
            assert_eq!(acl.reaches_shortened(name.as_str(), &start), allows, "{selected}");
            acl.is_denial = true;
            assert_eq!(acl.reaches_shortened(name.as_str(), &start), denies, "{selected}");
        }
    }

    #[test]
    fn permission_covers_a_whole_pattern_and_a_denial_any_part_of_it() {
        for (pattern, name, topics, allows, denies) in [
            (Literal, "a.b", "a.b", true, true),
            (Literal, "a.b", "a.>", false, true),
            (Literal, "a.b", "*.c", false, false),
            (Literal, "a.>", "a.>", false, false),
            (Literal, "a.b", "_dead.a.b", false, true),
            (Literal, "*", ">", true, true),
            (Literal, "*", "_schemas", true, true),
            (Literal, "*", "_audit", false, true),
            (Prefixed, "_", "_dead.>", false, true),
            (Prefixed, "_dead.a", "_dead.ab", true, true),
            (Prefixed, "_sys", "_sys.groups", false, true),
            (Prefixed, "app-", "app-1.*", true, true),
            (Prefixed, "app-", "*.x", false, true),
            (Prefixed, "app-", "b.>", false, false),
        ] {
            let acl = Acl::allow("User:a", Operation::Read, (ResourceType::Topic, pattern, name));
            assert_eq!(acl.reaches_topics(topics), allows, "{name} allows {topics}");
            let denial = Acl { is_denial: true, ..acl };
            assert_eq!(denial.reaches_topics(topics), denies, "{name} denies {topics}");
        }
    }
}
