//! Listing, creating and deleting ACLs.

use sprawl_core::cluster::access::{
    AccessEdit, AccessName, AccessPolicy, Acl, Operation, ResourceType, Selector,
};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};

use crate::Kafka;

const ALTER: Need<'static> = Need::Policy(Operation::Alter);

impl Kafka {
    /// Returns all ACLs, to a caller that may perform `operation` on them.
    pub(crate) async fn list_acls(
        &self,
        caller: &Caller,
        operation: Operation,
    ) -> Result<Vec<Acl>, ServiceError> {
        self.service.access().authorize(caller, Need::Policy(operation))?;
        self.service.catch_up_view().await;
        let view = self.service.view();
        Ok(view.settings.access().all_acls().collect())
    }

    /// Adds an ACL, unless it exists.
    pub(crate) async fn create_acl(&self, caller: &Caller, acl: &Acl) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, ALTER)?;
        validate(acl).map_err(invalid)?;
        self.change_acl(caller, "CreateAcls", acl, AccessPolicy::acl_addition).await
    }

    /// Removes an ACL, if it exists.
    pub(crate) async fn delete_acl(&self, caller: &Caller, acl: &Acl) -> Result<(), ServiceError> {
        self.change_acl(caller, "DeleteAcls", acl, AccessPolicy::acl_removal).await
    }

    async fn change_acl(
        &self,
        caller: &Caller,
        api: &str,
        acl: &Acl,
        edit: fn(&AccessPolicy, &Selector, &Acl) -> AccessEdit,
    ) -> Result<(), ServiceError> {
        let decide = |policy: &AccessPolicy| -> Result<_, ServiceError> {
            let selector = member(&acl.principal).map_err(invalid)?;
            Ok((edit(policy, &selector, acl), ()))
        };
        let result = self.service.authentication().edit_if_allowed(caller, ALTER, decide).await;
        let Acl { principal, operation, resource, pattern, name, host, .. } = acl;
        let effect = if acl.is_denial { "Deny " } else { "" };
        let from = if host == Acl::WILDCARD { String::new() } else { format!(" from {host}") };
        let detail = format!("{effect}{operation:?} on {resource:?} {pattern:?} {name}{from}");
        self.audit_change(caller, api, format!("ACLs of {principal}"), Some(detail), &result);
        result
    }
}

fn validate(acl: &Acl) -> Result<(), &'static str> {
    if acl.name.is_empty() {
        Err("the resource name must not be empty")
    } else if acl.resource == ResourceType::Cluster && acl.name != Acl::CLUSTER_NAME {
        Err("the cluster's name is 'kafka-cluster'")
    } else if acl.resource == ResourceType::Topic && acl.name.starts_with("_sys.") {
        Err("the topics below _sys are internal, and cannot be granted")
    } else if acl.host != Acl::WILDCARD && acl.address.is_none() {
        Err("the host must be '*' or an IP address")
    } else {
        Ok(())
    }
}

/// Returns the selector of a principal: `User:NAME` is a local user, `User:*` is every
/// principal, and other principals have the spelling of a role's members.
fn member(principal: &str) -> Result<Selector, &'static str> {
    let selector: Option<Selector> = match principal.strip_prefix("User:") {
        Some(Acl::WILDCARD) => return Ok(Selector::everyone()),
        Some(name) if name.parse::<AccessName>().is_ok() => format!("user:{name}").parse().ok(),
        Some(_) => None,
        None => principal.parse().ok(),
    };
    selector.filter(|selector| selector.prefix().is_none()).ok_or(
        "the principal must be User:* or User:NAME for a local user, or else token:NAME, \
         cert:NAME, oidc:NAME, ldap:NAME, oidc-group:NAME or ldap-group:NAME",
    )
}

fn invalid(reason: &str) -> ServiceError {
    ServiceError::Invalid(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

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
