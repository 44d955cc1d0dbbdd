//! Kafka's ACLs, kept as one ordinary role for each principal.
//!
//! Several bindings can have the same grant, so the role's description lists the bindings. Only the
//! grants authorize. A binding whose grant was removed through another API no longer exists.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};
use sprawl_core::cluster::access::{
    AccessEdit, AccessKey, AccessName, AccessPolicy, AccessRecord, ClusterAccess, Role,
};
use sprawl_server_service::audit::{AuditEvent, AuditOutcome};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};

use super::acl_binding::{AclBinding, AclRule, member};
use crate::Kafka;

/// The maximum number of bindings of one principal.
const PRINCIPAL_ACLS_MAX: usize = 250;
/// The start of the name of each role that holds bindings.
const ROLE_PREFIX: &str = "kafka-acls";

/// A test that selects bindings.
pub(crate) type AclPredicate<'a> = &'a (dyn Fn(&AclBinding) -> bool + Sync);

/// The bindings of one principal, as the description of its role holds them.
struct RoleAcls {
    principal: String,
    acls: Vec<AclRule>,
}

impl Kafka {
    /// Returns all bindings.
    pub(crate) async fn list_acls(&self, caller: &Caller) -> Result<Vec<AclBinding>, ServiceError> {
        self.service.authorize(caller, Need::ADMIN)?;
        self.service.catch_up_view().await;
        let view = self.service.view();
        let roles = view.access().roles.values().filter_map(|role| RoleAcls::of(role));
        Ok(roles.flat_map(RoleAcls::into_bindings).collect())
    }

    /// Adds a binding, unless it exists.
    pub(crate) async fn create_acl(
        &self,
        caller: &Caller,
        binding: &AclBinding,
    ) -> Result<(), ServiceError> {
        self.service.authorize(caller, Need::ADMIN)?;
        let result =
            self.service.edit_as_admin(caller, |policy| Ok((add(policy, binding)?, ()))).await;
        self.audit_acl(caller, "CreateAcls", binding, result.as_ref().err());
        result
    }

    /// Removes the selected bindings, and returns each with the error of its removal, if any.
    pub(crate) async fn delete_acls(
        &self,
        caller: &Caller,
        selects: AclPredicate<'_>,
    ) -> Result<Vec<(AclBinding, Option<ServiceError>)>, ServiceError> {
        let mut bindings = self.list_acls(caller).await?;
        bindings.retain(|binding| selects(binding));
        let principals: BTreeSet<_> = bindings.iter().map(|one| one.principal.clone()).collect();
        let mut outcomes = Vec::new();
        for principal in principals {
            let own: Vec<_> = bindings.extract_if(.., |one| one.principal == principal).collect();
            let removal = self
                .service
                .edit_as_admin(caller, |policy| Ok((remove(policy, &principal, &own)?, ())));
            let error = removal.await.err();
            for binding in own {
                self.audit_acl(caller, "DeleteAcls", &binding, error.as_ref());
                outcomes.push((binding, error.clone()));
            }
        }
        Ok(outcomes)
    }

    fn audit_acl(
        &self,
        caller: &Caller,
        action: &str,
        binding: &AclBinding,
        error: Option<&ServiceError>,
    ) {
        let AclRule { operation, resource, pattern, name } = &binding.rule;
        let rule = format!("{operation:?} on {resource:?} {pattern:?} {name}");
        let (outcome, detail) = match error {
            None => (AuditOutcome::Success, rule),
            Some(error) => (AuditOutcome::Failure, format!("{rule}: {error}")),
        };
        let event = AuditEvent::new(action, format!("ACLs of {}", binding.principal), outcome);
        let may_have_effect = error.is_none_or(ServiceError::may_be_stored);
        self.service.audit(caller, AuditEvent { detail: Some(detail), may_have_effect, ..event });
    }
}

impl RoleAcls {
    /// Returns the bindings that a role holds, or `None` if it is not the role of a principal.
    fn of(role: &Role) -> Option<Self> {
        let description = role.name.as_str().starts_with(ROLE_PREFIX).then_some(&role.description);
        let (principal, acls) = super::acl_description::parse(description?)?;
        let mut own = Self { principal, acls };
        own.acls.retain(|rule| {
            rule.grant().is_ok_and(|grant| grant.is_none_or(|grant| role.grants.contains(&grant)))
        });
        (role_name(&own.principal) == role.name).then_some(own)
    }

    fn into_bindings(self) -> Vec<AclBinding> {
        let Self { principal, acls } = self;
        acls.into_iter().map(|rule| AclBinding { principal: principal.clone(), rule }).collect()
    }
}

fn add(policy: &AccessPolicy, binding: &AclBinding) -> Result<AccessEdit, ServiceError> {
    binding.rule.grant().map_err(invalid)?;
    let (role, mut own) = load(policy, &binding.principal)?;
    // Other members would get the grant too.
    if role.members != BTreeSet::from([member(&binding.principal).map_err(invalid)?]) {
        let detail = format!("the members of role '{}' were changed", role.name);
        return Err(ServiceError::Conflict(detail));
    }
    if !own.acls.contains(&binding.rule) {
        own.acls.push(binding.rule.clone());
    }
    if own.acls.len() > PRINCIPAL_ACLS_MAX {
        return Err(invalid(&format!("a principal can have at most {PRINCIPAL_ACLS_MAX} ACLs")));
    }
    Ok(store(role, &own))
}

fn remove(
    policy: &AccessPolicy,
    principal: &str,
    bindings: &[AclBinding],
) -> Result<AccessEdit, ServiceError> {
    let (role, mut own) = load(policy, principal)?;
    own.acls.retain(|rule| bindings.iter().all(|binding| binding.rule != *rule));
    Ok(store(role, &own))
}

/// Returns a principal's role without the grants of its bindings, and those bindings.
fn load(policy: &AccessPolicy, principal: &str) -> Result<(Role, RoleAcls), ServiceError> {
    let name = role_name(principal);
    let Some(stored) = policy.role(name.as_str()) else {
        let members = BTreeSet::from([member(principal).map_err(invalid)?]);
        let (description, cluster) = (String::new(), ClusterAccess::None);
        let role = Role { name, description, cluster, grants: Vec::new(), members };
        return Ok((role, RoleAcls { principal: principal.to_owned(), acls: Vec::new() }));
    };
    let own = RoleAcls::of(stored).ok_or_else(|| {
        ServiceError::Conflict(format!("role '{name}' exists, and does not hold ACLs"))
    })?;
    let derived: Vec<_> = own.acls.iter().filter_map(|rule| rule.grant().ok()?).collect();
    let mut role = Role::clone(stored);
    role.grants.retain(|grant| !derived.contains(grant));
    Ok((role, own))
}

/// Returns the edit that stores a role with these bindings, or removes it if nothing is left.
fn store(mut role: Role, own: &RoleAcls) -> AccessEdit {
    if own.acls.is_empty() && role.grants.is_empty() && role.cluster == ClusterAccess::None {
        return AccessEdit::Remove(AccessKey::Role(role.name));
    }
    for grant in own.acls.iter().filter_map(|rule| rule.grant().ok()?) {
        if !role.grants.contains(&grant) {
            role.grants.push(grant);
        }
    }
    role.description = super::acl_description::format(&own.principal, &own.acls);
    AccessRecord::Role(role).into()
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

fn invalid(reason: &str) -> ServiceError {
    ServiceError::Invalid(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::service::acl_binding::{Operation, PatternType, ResourceType};

    fn binding(operation: Operation) -> AclBinding {
        let (resource, pattern) = (ResourceType::Topic, PatternType::Literal);
        let rule = AclRule { operation, resource, pattern, name: "orders".to_owned() };
        AclBinding { principal: "User:ann".to_owned(), rule }
    }

    fn stored(edit: Result<AccessEdit, ServiceError>) -> Role {
        let Ok(AccessEdit::Put(record)) = edit else { panic!("not a put") };
        let AccessRecord::Role(role) = *record else { panic!("not a role") };
        role
    }

    fn policy(role: &Role) -> AccessPolicy {
        let mut policy = AccessPolicy::default();
        policy.roles.insert(role.name.clone(), Arc::new(role.clone()));
        policy
    }

    fn bindings(role: &Role) -> Vec<AclBinding> {
        RoleAcls::of(role).expect("a role with ACLs").into_bindings()
    }

    #[test]
    fn shared_grant_lasts_until_its_last_binding_is_removed() {
        let both = [binding(Operation::Create), binding(Operation::Delete)];
        let role = stored(add(&AccessPolicy::default(), &both[0]));
        let role = stored(add(&policy(&role), &both[1]));
        assert_eq!(stored(add(&policy(&role), &both[1])), role, "a repeat changes nothing");
        assert_eq!((bindings(&role), role.grants.len()), (both.to_vec(), 1));
        let role = stored(remove(&policy(&role), "User:ann", &both[..1]));
        assert_eq!((bindings(&role), role.grants.len()), (both[1..].to_vec(), 1));
        let removal = remove(&policy(&role), "User:ann", &both[1..]);
        assert_eq!(removal, Ok(AccessEdit::Remove(AccessKey::Role(role.name))));
    }

    #[test]
    fn edits_of_the_role_through_other_apis_are_respected() {
        let read = binding(Operation::Read);
        let role = stored(add(&AccessPolicy::default(), &read));
        assert!(bindings(&Role { grants: Vec::new(), ..role.clone() }).is_empty());
        let members = BTreeSet::from([member("User:*").expect("valid")]);
        for edited in [Role { members, ..role.clone() }, Role { description: "x".into(), ..role }] {
            assert!(matches!(add(&policy(&edited), &read), Err(ServiceError::Conflict(_))));
        }
    }
}
