//! Creates, lists, changes and deletes local users.

use std::collections::BTreeSet;
use std::sync::Arc;

use sprawl_core::cluster::access::{
    AccessEdit, AccessKey, AccessName, AccessPolicy, AccessRecord, ClusterAccess, Credential,
    PrincipalKind, User, UserPatch,
};

use super::counters::Method;
use super::passwords::Freshness;
use super::{Authentication, not_found, stale_edit};
use crate::auth::password::Password;
use crate::authorization::Need;
use crate::{Caller, ServiceError};

/// The changes to a user. Omitted fields stay as they are.
#[derive(Clone, Debug)]
pub struct UserChange {
    /// Replaces the roles.
    pub roles: Option<BTreeSet<AccessName>>,
    /// Replaces the password.
    pub password: Option<Password>,
    /// The proof with which a user who is not an admin changes their own password.
    pub current_password: Option<Password>,
    /// The version that the caller has read. The change fails if the user has another.
    pub version: Option<String>,
}

impl Authentication<'_> {
    /// Returns the users, sorted by name.
    pub async fn list_users(self, caller: &Caller) -> Result<Vec<Arc<User>>, ServiceError> {
        Ok(self.view_as_admin(caller).await?.settings.access().users.values().cloned().collect())
    }

    /// Returns a user.
    pub async fn describe_user(
        self,
        caller: &Caller,
        name: &AccessName,
    ) -> Result<Arc<User>, ServiceError> {
        find(self.view_as_admin(caller).await?.settings.access(), name).cloned()
    }

    /// Creates a user whose name is unused.
    pub async fn create_user(
        self,
        caller: &Caller,
        name: AccessName,
        password: Password,
        roles: BTreeSet<AccessName>,
    ) -> Result<User, ServiceError> {
        self.authorize_admin(caller)?;
        let password = self.hash_password(password).await?;
        let user = User { name, roles, password, created: self.service.now() };
        self.edit_as_admin(caller, |policy| {
            if policy.users.contains_key(&user.name) {
                return Err(ServiceError::Conflict(format!("user '{}' exists", user.name)));
            }
            Ok((AccessRecord::User(user.clone()).into(), user.clone()))
        })
        .await
    }

    /// Checks that the caller is a cluster admin, or the user `name`.
    pub fn authorize_admin_or_user(
        self,
        caller: &Caller,
        name: &AccessName,
    ) -> Result<(), ServiceError> {
        let is_same = caller.identity.as_ref().is_some_and(|identity| {
            identity.principal.kind() == PrincipalKind::User
                && identity.principal.name() == name.as_str()
        });
        let access = if is_same { ClusterAccess::None } else { ClusterAccess::Admin };
        self.service.access().authorize(caller, Need::Cluster(access))
    }

    /// Changes a user. A new password ends the user's sessions.
    pub async fn update_user(
        self,
        caller: &Caller,
        name: &AccessName,
        change: UserChange,
    ) -> Result<User, ServiceError> {
        let UserChange { roles, password, current_password, version } = change;
        let needs_admin = roles.is_some() || current_password.is_none();
        let authorize = || match needs_admin {
            true => self.authorize_admin(caller),
            false => self.authorize_admin_or_user(caller, name),
        };
        authorize()?;
        self.service.catch_up_view().await;
        find(self.service.view().settings.access(), name)?;
        let proof = match (&current_password, &password) {
            (Some(current), Some(_)) => Some(self.prove_password(caller, name, current).await?),
            (Some(_), None) => {
                return Err(ServiceError::invalid("password", "required with current_password"));
            }
            (None, _) => None,
        };
        let password = match password {
            Some(password) => Some(self.hash_password(password).await?),
            None => None,
        };
        let patch = UserPatch { version, roles, password };
        self.service
            .access()
            .edit(|policy| {
                authorize()?;
                let old = find(policy, name)?;
                if proof.is_some_and(|proof| proof != Credential::Password(old.password.version()))
                {
                    return Err(wrong_current_password());
                }
                let user = patch.apply(old).map_err(|error| stale_edit("user", name, error))?;
                Ok((AccessRecord::User(user.clone()).into(), user))
            })
            .await
    }

    /// Deletes a user, and ends the user's sessions.
    pub async fn delete_user(self, caller: &Caller, name: &AccessName) -> Result<(), ServiceError> {
        self.edit_as_admin(caller, |policy| {
            find(policy, name)?;
            Ok((AccessEdit::Remove(AccessKey::User(name.clone())), ()))
        })
        .await
    }

    async fn prove_password(
        self,
        caller: &Caller,
        name: &AccessName,
        password: &Password,
    ) -> Result<Credential, ServiceError> {
        let verified =
            self.verify_password(caller, name.as_str(), password, Freshness::Fresh).await;
        self.state.counters.record(Method::Password, verified.as_ref().err());
        if let Err(error) = &verified {
            let claimed = self.password_principal(name.as_str());
            self.audit_failure(caller, "authenticate", Method::Password, claimed, error);
        }
        match verified {
            Ok(identity) => {
                self.admit_own_edit(&identity.principal, "password changes")?;
                Ok(identity.credential)
            }
            // The credential of the request itself is valid, so its client must not discard it.
            Err(ServiceError::Unauthenticated(_)) => Err(wrong_current_password()),
            Err(error) => Err(error),
        }
    }
}

fn find<'a>(policy: &'a AccessPolicy, name: &AccessName) -> Result<&'a Arc<User>, ServiceError> {
    policy.users.get(name).ok_or_else(|| not_found("user", name))
}

fn wrong_current_password() -> ServiceError {
    ServiceError::Denied("current_password: the password is wrong".to_owned())
}
