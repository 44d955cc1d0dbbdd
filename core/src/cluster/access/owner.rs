//! The owner of something that acts after the request that created it. This is a stored form.

use serde::{Deserialize, Serialize};

use super::credential::{ClientIdentity, Credential, TokenId};
use super::name::{AccessName, Principal, PrincipalKind};
use super::permissions::Permissions;
use super::policy::AccessPolicy;
use super::role::Action;
use crate::ids::TopicName;
use crate::time::WallTime;

/// A principal, apart from the secret, session or certificate with which it authenticated.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Owner {
    principal: Principal,
    account: Account,
}

/// The record behind a principal. A later token or user of the same name may be someone else's,
/// so it inherits nothing. Append new variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Account {
    AdminToken,
    Token(TokenId),
    User {
        created: WallTime,
    },
    /// The claims of an identity provider, which cannot be asked without the client.
    External {
        groups: Vec<String>,
        roles: Vec<AccessName>,
    },
}

/// The reason why an actor waits. It continues by itself once the cause is gone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Suspension {
    /// The owner's token or user is gone.
    #[error("its owner {0} was deleted or has expired; take over its ownership")]
    OwnerGone(Principal),
    /// The owner lacks an action on a topic.
    #[error("its owner {} lacks the permission {} on topic {}", .0, .1.name(), .2)]
    Denied(Principal, Action, TopicName),
    /// The owner lacks an action on a topic that the reader of the report may not see.
    #[error("its owner {0} lacks a permission on another topic")]
    DeniedElsewhere(Principal),
    /// The owner is no longer a cluster admin.
    #[error("its owner {0} lacks the permission admin on cluster")]
    NotAdmin(Principal),
    /// The owner has reached the limit that the text describes.
    #[error("{0}")]
    Quota(String),
    /// The actor and its owner are stored separately, and only one of them was changed.
    #[error("its latest change is incomplete; repeat that change")]
    IncompleteChange,
}

impl Owner {
    /// Returns the owner of whatever a client creates; `None` if its token or user is gone.
    #[must_use]
    pub fn of(identity: &ClientIdentity, policy: &AccessPolicy) -> Option<Self> {
        let principal = identity.principal.clone();
        let token = identity.credential.token_id().and_then(|id| policy.tokens.get(&id));
        let account = match principal.kind() {
            PrincipalKind::Admin => Account::AdminToken,
            PrincipalKind::Token => Account::Token(token?.id),
            PrincipalKind::User => {
                Account::User { created: policy.users.get(principal.name())?.created }
            }
            PrincipalKind::Certificate | PrincipalKind::Oidc | PrincipalKind::Ldap => {
                let of_session = token.into_iter().flat_map(|session| &session.roles);
                let roles = identity.roles.iter().chain(of_session).cloned().collect();
                Account::External { groups: identity.groups.clone(), roles }
            }
        };
        Some(Self { principal, account })
    }

    /// Returns the principal.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Returns whether both are the same account, even if its external groups have changed.
    #[must_use]
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.principal == other.principal
            && (self.account == other.account || matches!(self.account, Account::External { .. }))
    }

    /// Returns the identity with which the owner acts; `None` if its token or user is gone.
    #[must_use]
    pub fn identity(&self, policy: &AccessPolicy) -> Option<ClientIdentity> {
        let with = |credential| ClientIdentity::new(self.principal.clone(), credential);
        match &self.account {
            Account::AdminToken => Some(with(Credential::AdminToken)),
            Account::Token(id) => policy.tokens.get(id).map(|token| token.identity()),
            Account::User { created } => {
                let user = policy.users.get(self.principal.name())?;
                let credential = Credential::Password(user.password.version());
                (user.created == *created).then(|| with(credential))
            }
            Account::External { groups, roles } => {
                let groups = groups.clone();
                let roles = roles.clone();
                Some(ClientIdentity { groups, roles, ..with(Credential::External) })
            }
        }
    }

    /// Returns the owner's current permissions.
    ///
    /// # Errors
    ///
    /// [`Suspension::OwnerGone`] if its token or user was deleted or has expired.
    pub fn permissions(
        &self,
        policy: &AccessPolicy,
        now: WallTime,
    ) -> Result<Permissions, Suspension> {
        let granted = self.identity(policy).and_then(|identity| policy.permissions(&identity, now));
        granted.ok_or_else(|| Suspension::OwnerGone(self.principal.clone()))
    }
}

impl Suspension {
    /// Returns the stable name of the cause.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::OwnerGone(_) | Self::IncompleteChange => "owner_gone",
            Self::Denied(..) | Self::DeniedElsewhere(_) | Self::NotAdmin(_) => "permission",
            Self::Quota(_) => "quota",
        }
    }

    /// Removes the owner's quotas, and a topic that is not visible, for another principal.
    #[must_use]
    pub fn redact(self, is_visible: impl Fn(&TopicName) -> bool) -> Self {
        match self {
            Self::Denied(owner, _, topic) if !is_visible(&topic) => Self::DeniedElsewhere(owner),
            Self::Quota(_) => Self::Quota("its owner has exhausted a quota".to_owned()),
            kept @ (Self::OwnerGone(_)
            | Self::IncompleteChange
            | Self::Denied(..)
            | Self::DeniedElsewhere(_)
            | Self::NotAdmin(_)) => kept,
        }
    }
}
