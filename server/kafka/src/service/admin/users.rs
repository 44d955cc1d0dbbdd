//! The SCRAM credentials of local users, which Kafka clients set for one mechanism at a time.

use std::collections::BTreeSet;
use std::sync::Arc;

use sprawl_core::cluster::access::{
    AccessEdit, AccessKey, AccessName, AccessPolicy, AccessRecord, ClusterAccess, Operation,
    PasswordVerifiers, Role, ScramVerifier, User,
};
use sprawl_server_service::auth::scram::Mechanism;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};

use crate::Kafka;

/// The permission to change credentials.
pub(crate) const ALTER_USERS: Need<'static> = Need::Policy(Operation::Alter);

const NO_PASSWORD: PasswordVerifiers =
    PasswordVerifiers { sha256: ScramVerifier::ABSENT, sha512: ScramVerifier::ABSENT };

impl Kafka {
    /// Returns the users that have a credential, sorted by name.
    pub(crate) async fn scram_users(
        &self,
        caller: &Caller,
    ) -> Result<Vec<Arc<User>>, ServiceError> {
        self.service.access().authorize(caller, Need::Policy(Operation::Describe))?;
        self.service.catch_up_view().await;
        let view = self.service.view();
        Ok(view
            .settings
            .access()
            .users
            .values()
            .filter(|user| user.password != NO_PASSWORD)
            .cloned()
            .collect())
    }

    /// Sets or removes credentials. The first one creates the user. A user without roles is deleted
    /// with the last one.
    pub(crate) async fn alter_credentials(
        &self,
        caller: &Caller,
        name: &AccessName,
        changes: &[(Mechanism, ScramVerifier)],
    ) -> Result<(), ServiceError> {
        let decide = |policy: &AccessPolicy| {
            let roles = BTreeSet::new();
            let password = NO_PASSWORD;
            let created = self.service.now();
            let new = User { name: name.clone(), roles, password, created };
            let mut user = policy.users.get(name).map_or(new, |old| User::clone(old));
            // Otherwise an ACL would be enough to become a cluster admin.
            if has_cluster_access(policy, &user) {
                self.service.access().authorize(caller, Need::ADMIN)?;
            }
            for (mechanism, verifier) in changes {
                let own = match mechanism {
                    Mechanism::Sha256 => &mut user.password.sha256,
                    Mechanism::Sha512 => &mut user.password.sha512,
                };
                if *verifier == ScramVerifier::ABSENT && own == verifier {
                    return Err(ServiceError::NotFound(format!(
                        "user '{name}' has no such credential"
                    )));
                }
                own.clone_from(verifier);
            }
            Ok(match user.password == NO_PASSWORD && user.roles.is_empty() {
                true => (AccessEdit::Remove(AccessKey::User(user.name)), ()),
                false => (AccessRecord::User(user).into(), ()),
            })
        };
        let result =
            self.service.authentication().edit_if_allowed(caller, ALTER_USERS, decide).await;
        self.audit_change(
            caller,
            "AlterUserScramCredentials",
            format!("user {name}"),
            None,
            &result,
        );
        result
    }
}

fn has_cluster_access(policy: &AccessPolicy, user: &User) -> bool {
    let member = format!("user:{}", user.name);
    let is_held = |role: &Arc<Role>| {
        role.cluster > ClusterAccess::None
            && (user.roles.contains(&role.name)
                || role.members.iter().any(|it| it.matches(&member)))
    };
    Role::built_in().any(is_held) || policy.roles.values().any(is_held)
}
