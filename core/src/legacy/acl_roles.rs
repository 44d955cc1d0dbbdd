//! The Kafka ACLs that were stored below feature level 9, as one role for each principal.
//!
//! Only the role's grants authorize. Several ACLs can have the same grant, so the description lists
//! them: `User:ann; Read Topic Literal orders; Write Topic Prefixed shop.` An ACL whose grant was
//! removed through another API no longer exists.
//!
//! These ACLs are listed and deleted in place, because storing them as ACLs would change access.
//! The grant for `Create` also allows `Delete` and `Alter`, `Describe` has no grant and so allows
//! nothing, and an admin may have given the role to other principals.

use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};
use sha2::{Digest as _, Sha256};

use crate::cluster::access::{
    AccessEdit, AccessKey, AccessName, AccessPolicy, AccessRecord, Acl, Action, ClusterAccess,
    Grant, GrantPattern, Operation, PatternType, ResourceType, Role,
};
use crate::cluster::group_names::escape_name;

/// The start of the name of each role that holds ACLs.
const ROLE_PREFIX: &str = "kafka-acls";
/// The separator of the principal and the ACLs in a description.
const SEPARATOR: &str = "; ";

/// Returns the ACLs that a role holds.
pub(crate) fn acls_in(role: &Role) -> impl Iterator<Item = Acl> {
    entries(role).into_iter().flatten().map(|(_, acl)| acl)
}

/// Returns the edit that removes an ACL, if a role holds it.
pub(crate) fn removal(policy: &AccessPolicy, acl: &Acl) -> Option<AccessEdit> {
    let stored = policy.role(role_name(&acl.principal).as_str())?;
    let mut kept = entries(stored)?;
    let place = kept.iter().position(|(_, held)| held == acl)?;
    kept.remove(place);

    let mut role = Role::clone(stored);
    let removed = grant(acl);
    if kept.iter().all(|(_, other)| grant(other) != removed) {
        role.grants.retain(|held| Some(held) != removed.as_ref());
    }
    if kept.is_empty() && role.grants.is_empty() && role.cluster == ClusterAccess::None {
        return Some(AccessEdit::Remove(AccessKey::Role(role.name)));
    }
    let principal = stored.description.split(SEPARATOR).take(1);
    let parts: Vec<&str> = principal.chain(kept.iter().map(|(text, _)| *text)).collect();
    role.description = parts.join(SEPARATOR);
    Some(AccessRecord::Role(role).into())
}

/// Returns the ACLs of a role, each with its text in the description; `None` for any other role.
fn entries(role: &Role) -> Option<Vec<(&str, Acl)>> {
    if !role.name.as_str().starts_with(ROLE_PREFIX) {
        return None;
    }
    let mut parts = role.description.split(SEPARATOR);
    let principal = unescape(parts.next()?)?;
    if role_name(&principal) != role.name {
        return None;
    }
    let mut entries = Vec::new();
    for text in parts {
        let acl = parse_acl(&principal, text)?;
        if grant(&acl).is_none_or(|grant| role.grants.contains(&grant)) {
            entries.push((text, acl));
        }
    }
    Some(entries)
}

/// Returns the name of a principal's role: the local user's name if it fits, or else a hash.
fn role_name(principal: &str) -> AccessName {
    let user = principal.strip_prefix("User:");
    user.and_then(|user| format!("{ROLE_PREFIX}.{user}").parse().ok()).unwrap_or_else(|| {
        let hash = Sha256::digest(principal.as_bytes());
        let number = hash.iter().take(16).fold(0_u128, |sum, byte| sum << 8 | u128::from(*byte));
        format!("{ROLE_PREFIX}-{number:032x}").parse().expect("a valid name")
    })
}

fn parse_acl(principal: &str, text: &str) -> Option<Acl> {
    let mut words = text.splitn(4, ' ');
    let operation = variant(words.next()?)?;
    let resource = variant(words.next()?)?;
    let pattern = variant(words.next()?)?;
    let name = unescape(words.next()?)?;
    Some(Acl::allow(principal, operation, (resource, pattern, &name)))
}

fn variant<'a, T: Deserialize<'a>>(name: &str) -> Option<T> {
    T::deserialize(StrDeserializer::<Error>::new(name)).ok()
}

/// Restores `%`, `;` and control characters, which are stored as `%` and two hexadecimal digits.
///
/// This is not the percent-encoding of URLs, which escapes UTF-8 bytes: U+0085 is stored as `%85`.
fn unescape(text: &str) -> Option<String> {
    let mut pieces = text.split('%');
    let mut plain = pieces.next()?.to_owned();
    for piece in pieces {
        let (code, rest) = piece.split_at_checked(2)?;
        plain.push(u8::from_str_radix(code, 16).ok()?.into());
        plain.push_str(rest);
    }
    Some(plain)
}

/// Returns the grant that stands for an ACL. One that only describes has none.
fn grant(acl: &Acl) -> Option<Grant> {
    let actions = match (acl.resource, acl.operation) {
        (ResourceType::Cluster, _) => return None,
        (ResourceType::Group, Operation::All) => [Action::Consume, Action::Manage].into(),
        (ResourceType::TransactionalId, Operation::All) => [Action::Publish].into(),
        (_, operation) => [operation.action()?].into(),
    };
    let patterns = vec![grant_pattern(acl)?];
    Some(if acl.resource == ResourceType::Topic {
        Grant { actions, topics: patterns, groups: Vec::new() }
    } else {
        Grant { actions, topics: Vec::new(), groups: patterns }
    })
}

fn grant_pattern(acl: &Acl) -> Option<GrantPattern> {
    let pattern = match acl.name.as_str() {
        prefix if acl.pattern == PatternType::Prefixed => format!("{prefix}>"),
        Acl::WILDCARD => ">".to_owned(),
        name if acl.resource == ResourceType::Topic => name.to_owned(),
        name => escape_name(name)?.to_string(),
    };
    pattern.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::Action::{Admin, Consume, Manage, Publish};
    use super::*;

    /// Returns a role as release `f0cfa51` stored it.
    fn role(description: &str, grants: Vec<Grant>) -> Role {
        Role {
            name: "kafka-acls.ann".parse().expect("a name"),
            description: description.to_owned(),
            cluster: ClusterAccess::None,
            grants,
            members: ["user:ann".parse().expect("a selector")].into(),
        }
    }

    fn on_topics(action: Action, pattern: &str) -> Grant {
        let topics = vec![pattern.parse().expect("a pattern")];
        Grant { actions: [action].into(), topics, groups: Vec::new() }
    }

    fn on_groups(actions: &[Action], pattern: &str) -> Grant {
        let groups = vec![pattern.parse().expect("a pattern")];
        Grant { actions: actions.iter().copied().collect(), topics: Vec::new(), groups }
    }

    fn without_first(role: &Role) -> Option<AccessEdit> {
        let mut policy = AccessPolicy::default();
        policy.insert(&AccessRecord::Role(role.clone()));
        let first = policy.all_acls().next().expect("an ACL");
        removal(&policy, &first)
    }

    #[test]
    fn removal_of_an_acl_revokes_its_grant_and_no_other() {
        let other = on_topics(Consume, "other");
        let rest = role("User:ann; Read Topic Literal other", vec![other.clone()]);
        for (text, grant) in [
            ("Read Topic Literal orders", Some(on_topics(Consume, "orders"))),
            ("Write Topic Prefixed orders.", Some(on_topics(Publish, "orders.>"))),
            ("All Topic Literal *", Some(on_topics(Admin, ">"))),
            ("All Group Literal billing", Some(on_groups(&[Consume, Manage], "billing"))),
            ("All TransactionalId Prefixed app.", Some(on_groups(&[Publish], "app.>"))),
            ("Describe Topic Literal orders", None),
            ("IdempotentWrite Cluster Literal kafka-cluster", None),
        ] {
            let description = format!("User:ann; {text}; Read Topic Literal other");
            let both = role(&description, grant.into_iter().chain([other.clone()]).collect());
            let expected = AccessRecord::Role(rest.clone()).into();
            assert_eq!(without_first(&both), Some(expected), "{text}");
        }
    }

    #[test]
    fn shared_grant_lasts_until_its_last_acl_is_removed() {
        let grants = vec![on_topics(Manage, "a")];
        let both = role("User:ann; Create Topic Literal a; Delete Topic Literal a", grants.clone());
        let rest = role("User:ann; Delete Topic Literal a", grants);
        assert_eq!(without_first(&both), Some(AccessRecord::Role(rest.clone()).into()));
        assert_eq!(without_first(&rest), Some(AccessEdit::Remove(AccessKey::Role(both.name))));
    }

    #[test]
    fn acl_ends_with_its_grant() {
        assert_eq!(acls_in(&role("User:ann; Read Topic Literal a", Vec::new())).count(), 0);
    }

    #[test]
    fn role_with_another_description_holds_no_acls() {
        for description in ["User:ann; reads everything", "User:bob; Describe Topic Literal a"] {
            assert_eq!(acls_in(&role(description, Vec::new())).count(), 0, "{description}");
        }
    }

    #[test]
    fn escaped_names_are_read_from_a_role_that_is_named_by_a_hash() {
        let description = "cert:x%3B y; Describe Group Literal a b%3B 5%25%0A%85é";
        let name = "kafka-acls-1fa8e95150d948cfaf32d06169f4379a".parse().expect("a name");
        let hashed = Role { name, ..role(description, Vec::new()) };
        let resources = (ResourceType::Group, PatternType::Literal, "a b; 5%\n\u{85}é");
        let expected = Acl::allow("cert:x; y", Operation::Describe, resources);
        assert_eq!(acls_in(&hashed).collect::<Vec<_>>(), [expected]);
    }
}
