//! Changes of the access policy. These are stored forms: append new variants at the end.

use serde::{Deserialize, Serialize};

use super::acl::AclSet;
use super::credential::{Token, TokenId, User};
use super::name::{AccessName, Selector};
use super::pattern::GrantPattern;
use super::quota::Quota;
use super::role::Role;
use super::rotation::Rotations;
use crate::ids::ChangeIndex;
use crate::level::{KAFKA_4_LEVEL, MQTT_GRANTS_LEVEL, OWNERS_LEVEL, SECURITY_LEVEL, Versioned};

/// The maximum number of roles.
pub const ROLES_MAX: usize = 1_000;
/// The maximum number of users.
pub const USERS_MAX: usize = 10_000;
/// The maximum number of API tokens.
pub const TOKENS_MAX: usize = 10_000;
/// The maximum number of sessions. A further login ends the oldest one.
pub const SESSIONS_MAX: usize = 10_000;
/// The maximum number of sessions of one principal. A further login ends its oldest one.
pub const PRINCIPAL_SESSIONS_MAX: usize = 32;
/// The maximum number of quotas.
pub const QUOTAS_MAX: usize = 1_000;

/// One entry of the access policy.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AccessRecord {
    /// A role.
    Role(Role),
    /// A user.
    User(User),
    /// An API token or a session.
    Token(Token),
    /// A quota.
    Quota(Quota),
    /// An API token that has been rotated.
    RotatedToken(Token, Rotations),
    /// The ACLs of a principal.
    Acls(AclSet),
}

impl Versioned for AccessRecord {
    fn level(&self) -> u32 {
        let is_mqtt = |pattern: &GrantPattern| pattern.mqtt_filter().is_some();
        match self {
            Self::Role(role) if role.grants.iter().flat_map(|one| &one.topics).any(is_mqtt) => {
                MQTT_GRANTS_LEVEL
            }
            Self::Role(_) | Self::User(_) | Self::Token(_) | Self::Quota(_) => SECURITY_LEVEL,
            Self::RotatedToken(..) => OWNERS_LEVEL,
            Self::Acls(_) => KAFKA_4_LEVEL,
        }
    }
}

/// The identity of an [`AccessRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AccessKey {
    /// A role.
    Role(AccessName),
    /// A user.
    User(AccessName),
    /// An API token or a session.
    Token(TokenId),
    /// A quota.
    Quota(AccessName),
    /// The ACLs of a principal.
    Acls(Selector),
}

impl AccessRecord {
    /// Returns the key of the record.
    #[must_use]
    pub fn key(&self) -> AccessKey {
        match self {
            Self::Role(role) => AccessKey::Role(role.name.clone()),
            Self::User(user) => AccessKey::User(user.name.clone()),
            Self::Token(token) | Self::RotatedToken(token, _) => AccessKey::Token(token.id),
            Self::Quota(quota) => AccessKey::Quota(quota.name.clone()),
            Self::Acls(set) => AccessKey::Acls(set.member.clone()),
        }
    }
}

/// A write to the access policy.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AccessEdit {
    /// Creates or replaces a record. A new password ends the user's sessions, and a new session
    /// removes the expired ones.
    Put(Box<AccessRecord>),
    /// Removes a record. A role is also removed from all users and tokens, so that a later role of
    /// the same name is not theirs. A user's sessions end.
    Remove(AccessKey),
}

impl Versioned for AccessEdit {
    fn level(&self) -> u32 {
        match self {
            Self::Put(record) => record.level(),
            Self::Remove(AccessKey::Acls(_)) => KAFKA_4_LEVEL,
            Self::Remove(_) => SECURITY_LEVEL,
        }
    }
}

impl From<AccessRecord> for AccessEdit {
    fn from(record: AccessRecord) -> Self {
        Self::Put(Box::new(record))
    }
}

/// An edit, with the revision of the policy that it was decided on.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AccessChange {
    /// The change does nothing at any other revision. A proposal that is delayed or repeated
    /// therefore cannot bring back a revoked credential.
    pub revision: ChangeIndex,
    /// The write.
    pub edit: AccessEdit,
}
