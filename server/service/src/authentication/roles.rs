//! Creates, lists, changes and deletes roles, and lists the ACLs that apply besides them.

use std::sync::Arc;

use sprawl_core::cluster::access::{
    AccessEdit, AccessKey, AccessName, AccessPolicy, AccessRecord, AclSet, Grant, Role, RolePatch,
    Selector,
};

use super::{Authentication, check_description, not_found, stale_edit};
use crate::access::selector::check_single;
use crate::{Caller, ServiceError};

impl Authentication<'_> {
    /// Returns the built-in and stored roles, sorted by name.
    pub async fn list_roles(self, caller: &Caller) -> Result<Vec<Arc<Role>>, ServiceError> {
        let view = self.view_as_admin(caller).await?;
        let mut roles: Vec<_> = view.settings.access().roles.values().cloned().collect();
        roles.extend(Role::built_in().cloned());
        roles.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(roles)
    }

    /// Returns the ACLs, sorted by the clients to which they apply. Those that earlier releases
    /// stored are roles.
    pub async fn list_acls(self, caller: &Caller) -> Result<Vec<Arc<AclSet>>, ServiceError> {
        let view = self.view_as_admin(caller).await?;
        Ok(view.settings.access().acls.values().cloned().collect())
    }

    /// Returns a role.
    pub async fn describe_role(
        self,
        caller: &Caller,
        name: &AccessName,
    ) -> Result<Arc<Role>, ServiceError> {
        find(self.view_as_admin(caller).await?.settings.access(), name).cloned()
    }

    /// Creates a role whose name is unused.
    pub async fn create_role(self, caller: &Caller, role: &Role) -> Result<(), ServiceError> {
        self.edit_as_admin(caller, |policy| {
            validate(role)?;
            role.members.iter().try_for_each(|member| check_single("members", member))?;
            if policy.role(role.name.as_str()).is_some() {
                return Err(ServiceError::Conflict(format!("role '{}' exists", role.name)));
            }
            Ok((AccessRecord::Role(role.clone()).into(), ()))
        })
        .await
    }

    /// Creates or changes a role. Returns the role, and whether it is new.
    pub async fn put_role(
        self,
        caller: &Caller,
        name: &AccessName,
        patch: &RolePatch,
    ) -> Result<(Role, bool), ServiceError> {
        self.edit_as_admin(caller, |policy| {
            let current = policy.role(name.as_str()).map(|role| &**role);
            let role =
                patch.apply(name, current).map_err(|error| stale_edit("role", name, error))?;
            validate(&role)?;
            // A list that an earlier release stored must not block the removal of access.
            let is_new =
                |member: &&Selector| current.is_none_or(|it| !it.members.contains(*member));
            role.members.iter().filter(is_new).try_for_each(|one| check_single("members", one))?;
            Ok((AccessRecord::Role(role.clone()).into(), (role, current.is_none())))
        })
        .await
    }

    /// Deletes a role, and removes it from the users and tokens that list it.
    pub async fn delete_role(self, caller: &Caller, name: &AccessName) -> Result<(), ServiceError> {
        self.edit_as_admin(caller, |policy| {
            find(policy, name)?;
            Ok((AccessEdit::Remove(AccessKey::Role(name.clone())), ()))
        })
        .await
    }
}

fn find<'a>(policy: &'a AccessPolicy, name: &AccessName) -> Result<&'a Arc<Role>, ServiceError> {
    policy.role(name.as_str()).ok_or_else(|| not_found("role", name))
}

fn validate(role: &Role) -> Result<(), ServiceError> {
    check_description(&role.description)?;
    role.grants.iter().enumerate().try_for_each(|(at, grant)| {
        validate_grant(grant).map_err(|rule| ServiceError::invalid(&format!("grants[{at}]"), rule))
    })
}

/// Rejects a grant that would silently allow less than it seems to.
fn validate_grant(grant: &Grant) -> Result<(), &'static str> {
    if grant.actions.is_empty() {
        return Err("needs at least one action");
    }
    if grant.topics.is_empty() && grant.groups.is_empty() {
        return Err("needs a pattern in topics, groups or mqtt_topics; '>' matches every name");
    }
    if grant.topics.iter().any(|pattern| pattern.as_str().starts_with("_sys.")) {
        return Err("the topics below _sys are internal, and cannot be granted");
    }
    Ok(())
}
