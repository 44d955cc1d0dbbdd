//! The ACLs that earlier releases kept as one role for each principal. They keep the access of
//! their grants, and can be listed and deleted.
//!
//! Several ACLs can have the same grant, so the role's description lists them. An ACL whose grant
//! was removed through another API no longer exists.

use sha2::{Digest as _, Sha256};
use sprawl_core::cluster::access::{
    AccessEdit, AccessKey, AccessName, AccessPolicy, AccessRecord, Acl, ClusterAccess, Role,
};

use super::description;
use super::grants::AclRule;

/// The start of the name of each role that holds ACLs.
const ROLE_PREFIX: &str = "kafka-acls";

/// Returns the ACLs that a role holds.
pub(super) fn acls_in(role: &Role) -> Vec<Acl> {
    let (principal, rules) = rules_in(role).unwrap_or_default();
    rules.iter().map(|rule| rule.to_acl(&principal)).collect()
}

/// Returns the edit that removes an ACL, if a role holds it.
pub(super) fn remove(policy: &AccessPolicy, acl: &Acl) -> Option<AccessEdit> {
    let mut role = Role::clone(policy.role(role_name(&acl.principal).as_str())?);
    let (principal, mut rules) = rules_in(&role)?;
    let place = rules.iter().position(|rule| rule.to_acl(&principal) == *acl)?;
    let grant = rules.remove(place).grant();
    if rules.iter().all(|rule| rule.grant() != grant) {
        role.grants.retain(|kept| Some(kept) != grant.as_ref());
    }
    if rules.is_empty() && role.grants.is_empty() && role.cluster == ClusterAccess::None {
        return Some(AccessEdit::Remove(AccessKey::Role(role.name)));
    }
    role.description = description::format(&principal, &rules);
    Some(AccessRecord::Role(role).into())
}

fn rules_in(role: &Role) -> Option<(String, Vec<AclRule>)> {
    let text = role.name.as_str().starts_with(ROLE_PREFIX).then_some(&role.description);
    let (principal, mut rules) = description::parse(text?)?;
    rules.retain(|rule| rule.grant().is_none_or(|grant| role.grants.contains(&grant)));
    (role_name(&principal) == role.name).then_some((principal, rules))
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

#[cfg(test)]
mod tests {
    use sprawl_core::cluster::access::{Action, Grant};

    use super::*;

    fn role() -> Role {
        let topics = vec!["orders".parse().expect("a pattern")];
        Role {
            name: role_name("User:ann"),
            description: "User:ann; Create Topic Literal orders; Delete Topic Literal orders"
                .into(),
            cluster: ClusterAccess::None,
            grants: vec![Grant { actions: [Action::Manage].into(), topics, groups: Vec::new() }],
            members: ["user:ann".parse().expect("a selector")].into(),
        }
    }

    fn without_first(role: &Role) -> Option<AccessEdit> {
        let mut policy = AccessPolicy::default();
        policy.roles.insert(role.name.clone(), role.clone().into());
        remove(&policy, &acls_in(role)[0])
    }

    #[test]
    fn shared_grant_lasts_until_its_last_acl_is_removed() {
        let rest = Role { description: "User:ann; Delete Topic Literal orders".into(), ..role() };
        assert_eq!(without_first(&role()), Some(AccessRecord::Role(rest.clone()).into()));
        assert_eq!(without_first(&rest), Some(AccessEdit::Remove(AccessKey::Role(role().name))));
    }

    #[test]
    fn acl_ends_with_its_grant() {
        assert_eq!(acls_in(&role()).len(), 2);
        assert_eq!(acls_in(&Role { grants: Vec::new(), ..role() }), []);
    }
}
