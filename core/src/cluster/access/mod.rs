//! Access control: principals, roles, credentials and quotas, as the cluster metadata holds them.
//!
//! The metadata holds only hashes and verifiers of secrets. Each node authenticates and authorizes
//! against its own view, through [`AccessPolicy`].

mod acl;
mod actor;
mod change;
mod credential;
mod name;
mod owner;
mod patch;
mod pattern;
mod permissions;
mod policy;
mod quota;
mod role;
mod rotation;

pub use acl::{Acl, AclSet, Operation, PatternType, ResourceType};
pub use actor::{Actor, Allowance, Traffic};
pub use change::{
    AccessChange, AccessEdit, AccessKey, AccessRecord, PRINCIPAL_SESSIONS_MAX, QUOTAS_MAX,
    ROLES_MAX, SESSIONS_MAX, TOKENS_MAX, USERS_MAX,
};
pub use credential::{
    ClientIdentity, Credential, PasswordVerifiers, ScramVerifier, SecretHash, Token, TokenId,
    TokenKind, User,
};
pub use name::{AccessName, Principal, PrincipalKind, Selector};
pub use owner::{Owner, Suspension};
pub use patch::{RolePatch, StaleEdit, TokenPatch, UserPatch};
pub use pattern::{BadMqttPattern, GrantPattern};
pub use permissions::Permissions;
pub use policy::AccessPolicy;
pub use quota::{Quota, QuotaLimits};
pub use role::{ADMIN_ROLE, Action, ClusterAccess, Grant, Role};
pub use rotation::{PREVIOUS_SECRETS_MAX, RotationError, Rotations};
