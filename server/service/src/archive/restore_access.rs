//! Restoring the ACLs, roles, credentials and quotas of a lost cluster from its metadata backup.

use sprawl_core::cluster::access::{AccessPolicy, AccessRecord, TokenKind};
use sprawl_core::ids::ClusterId;
use sprawl_core::time::WallTime;

use super::Archives;
use super::archives::read_backup;
use crate::authorization::Need;
use crate::{Caller, ServiceError};

impl Archives<'_> {
    /// Copies the access policy that `cluster` archived, without sessions and expired tokens, and
    /// returns its records. Changes nothing if this cluster uses one of the names differently.
    /// Repeating the request completes an interrupted one.
    pub async fn restore_access(
        self,
        caller: &Caller,
        cluster: ClusterId,
    ) -> Result<Vec<AccessRecord>, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        if self.service.view().cluster == Some(cluster) {
            let detail = "cluster_id: this is the id of this cluster, whose backup may still hold \
                 revoked credentials";
            return Err(ServiceError::Conflict(detail.to_owned()));
        }
        let backup = read_backup(self.client()?, cluster).await?;
        self.add_access(Some(caller), backup.settings.access()).await
    }

    /// Adds the records of another cluster's policy. Without a caller, it continues a restore that
    /// was authorized when it began.
    pub async fn add_access(
        self,
        caller: Option<&Caller>,
        policy: &AccessPolicy,
    ) -> Result<Vec<AccessRecord>, ServiceError> {
        let records = restorable(policy, self.service.now());
        self.service.catch_up_view().await;
        // An admin that was revoked during the read must not bring credentials back.
        let authorize =
            || caller.map_or(Ok(()), |caller| self.service.access().authorize(caller, Need::ADMIN));
        authorize()?;
        let view = self.service.view();
        let mut missing = Vec::new();
        for record in &records {
            missing.extend((!is_present(view.settings.access(), record)?).then_some(record));
        }
        for record in missing {
            self.service
                .access()
                .edit(|policy| {
                    authorize()?;
                    is_present(policy, record).map(|_| (record.clone().into(), ()))
                })
                .await?;
        }
        Ok(records)
    }
}

/// Returns the records to restore. ACLs come first, so that no role or credential works without the
/// denials that limit it. Roles follow, because users and tokens refer to them.
fn restorable(policy: &AccessPolicy, now: WallTime) -> Vec<AccessRecord> {
    let mut sets: Vec<_> = policy.acls.values().collect();
    // One set can deny what another allows, also to clients that need no restored credential.
    sets.sort_by_key(|set| !set.acls.iter().any(|acl| acl.is_denial));
    let acls = sets.into_iter().map(|set| AccessRecord::Acls((**set).clone()));
    let roles = policy.roles.values().map(|role| AccessRecord::Role((**role).clone()));
    let users = policy.users.values().map(|user| AccessRecord::User((**user).clone()));
    let tokens = (policy.tokens.values())
        .filter(|token| token.kind == TokenKind::Api && !token.is_expired(now))
        .map(|token| policy.token_record((**token).clone()));
    let quotas = policy.quotas.values().map(|quota| AccessRecord::Quota((**quota).clone()));
    acls.chain(roles).chain(users).chain(tokens).chain(quotas).collect()
}

/// Returns whether the policy has the record. Fails if it has a different one of that name.
fn is_present(policy: &AccessPolicy, record: &AccessRecord) -> Result<bool, ServiceError> {
    let (kind, name, is_equal) = match record {
        AccessRecord::Role(role) => {
            ("role", role.name.as_str(), policy.roles.get(&role.name).map(|own| **own == *role))
        }
        AccessRecord::User(user) => {
            ("user", user.name.as_str(), policy.users.get(&user.name).map(|own| **own == *user))
        }
        AccessRecord::Token(token) | AccessRecord::RotatedToken(token, _) => {
            let name = token.principal.name();
            ("token", name, policy.token_named(name).map(|own| **own == *token))
        }
        AccessRecord::Quota(quota) => {
            let is_equal = policy.quotas.get(&quota.name).map(|own| **own == *quota);
            ("quota", quota.name.as_str(), is_equal)
        }
        AccessRecord::Acls(set) => {
            let is_equal = policy.acls.get(&set.member).map(|own| **own == *set);
            ("set of ACLs for", set.member.as_str(), is_equal)
        }
    };
    if is_equal == Some(false) {
        let detail = format!("this cluster has a different {kind} '{name}'; delete it first");
        return Err(ServiceError::Conflict(detail));
    }
    Ok(is_equal.is_some())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sprawl_core::cluster::access::{Acl, AclSet, Operation, PatternType, ResourceType, Role};

    use super::*;

    fn acls_of(member: &str, is_denial: bool) -> AclSet {
        let orders = (ResourceType::Topic, PatternType::Literal, "orders");
        let mut acl = Acl::allow(member, Operation::Read, orders);
        acl.is_denial = is_denial;
        let mut set = AclSet::new(member.parse().expect("a selector"));
        set.acls.insert(acl);
        set
    }

    #[test]
    fn denials_are_restored_before_permissions() {
        let mut policy = AccessPolicy::default();
        for role in Role::built_in() {
            policy.roles.insert(role.name.clone(), Arc::clone(role));
        }
        let sets = [acls_of("user:ann", true), acls_of("*", false)];
        for set in &sets {
            policy.acls.insert(set.member.clone(), Arc::new(set.clone()));
        }
        let records = restorable(&policy, WallTime(0));
        assert_eq!(records[..2], sets.map(AccessRecord::Acls));
    }
}
