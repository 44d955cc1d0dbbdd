//! Edits of roles, users and tokens.
//!
//! # Z5a. An edit keeps what it omits, and applies only to the version that it names
//!
//! A client that builds an edit from what it has read sends the record's version along. The edit
//! is refused if the record has changed since, or is gone. The node decides this on the revision
//! that its proposal names (Z5), so the check holds whichever nodes take the competing edits.
//!
//! A version is a digest of the record without its secrets. It needs no storage, and is the same
//! on every node.
//!
//! *Without it:* one admin opens a user's form, and another removes the user's role `admin`. The
//! first then adds a role to the list in the form, and the user is an admin again.

use std::collections::BTreeSet;

use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::credential::{PasswordVerifiers, Token, User};
use super::name::{AccessName, Selector};
use super::role::{ClusterAccess, Grant, Role};
use crate::time::WallTime;
use crate::wire;
use crate::zoo::is_planted;

/// The changes to a role. `None` keeps a field.
#[derive(Clone, Debug, Default)]
pub struct RolePatch {
    /// The [version](Role::version) that the client has read.
    pub version: Option<String>,
    /// Replaces the description.
    pub description: Option<String>,
    /// Replaces the access to the cluster.
    pub cluster: Option<ClusterAccess>,
    /// Replaces the grants.
    pub grants: Option<Vec<Grant>>,
    /// Replaces the members.
    pub members: Option<BTreeSet<Selector>>,
}

/// The changes to a user. `None` keeps a field.
#[derive(Clone, Debug, Default)]
pub struct UserPatch {
    /// The [version](User::version) that the client has read.
    pub version: Option<String>,
    /// Replaces the roles.
    pub roles: Option<BTreeSet<AccessName>>,
    /// Replaces the password.
    pub password: Option<PasswordVerifiers>,
}

/// The changes to an API token. `None` keeps a field.
#[derive(Clone, Debug, Default)]
pub struct TokenPatch {
    /// The [version](Token::version) that the client has read.
    pub version: Option<String>,
    /// Replaces the roles.
    pub roles: Option<BTreeSet<AccessName>>,
    /// Replaces the expiry. `Some(None)` means never.
    pub expires: Option<Option<WallTime>>,
}

/// The reason why an edit that names a version is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StaleEdit {
    /// The record has another version.
    #[error("has changed since it was read; read it again, and repeat the edit")]
    Changed,
    /// The record does not exist.
    #[error("does not exist; an edit with a version does not create it")]
    Deleted,
}

impl RolePatch {
    /// Returns a new role, whose omitted fields allow nothing. Ignores the version.
    #[must_use]
    pub fn create(&self, name: AccessName) -> Role {
        Role {
            name,
            description: self.description.clone().unwrap_or_default(),
            cluster: self.cluster.unwrap_or_default(),
            grants: self.grants.clone().unwrap_or_default(),
            members: self.members.clone().unwrap_or_default(),
        }
    }

    /// Returns the edited role, or a new one if there is no `current` one.
    ///
    /// # Errors
    ///
    /// Fails if the patch names a version that the role does not have.
    pub fn apply(&self, name: &AccessName, current: Option<&Role>) -> Result<Role, StaleEdit> {
        let Some(current) = current else {
            if self.version.is_some() && !is_planted("stale-edit-recreates-role") {
                return Err(StaleEdit::Deleted);
            }
            return Ok(self.create(name.clone()));
        };
        if is_planted("role-edit-resets-omitted-fields") {
            return Ok(self.create(name.clone()));
        }
        let edited = Role {
            name: name.clone(),
            description: self.description.as_ref().unwrap_or(&current.description).clone(),
            cluster: self.cluster.unwrap_or(current.cluster),
            grants: self.grants.as_ref().unwrap_or(&current.grants).clone(),
            members: self.members.as_ref().unwrap_or(&current.members).clone(),
        };
        check_version(self.version.as_deref(), &current.version(), edited == *current)?;
        Ok(edited)
    }
}

impl UserPatch {
    /// Returns the edited user.
    ///
    /// # Errors
    ///
    /// Fails if the patch names a version that the user does not have.
    pub fn apply(&self, current: &User) -> Result<User, StaleEdit> {
        let edited = User {
            roles: self.roles.as_ref().unwrap_or(&current.roles).clone(),
            password: self.password.as_ref().unwrap_or(&current.password).clone(),
            ..current.clone()
        };
        check_version(self.version.as_deref(), &current.version(), edited == *current)?;
        Ok(edited)
    }
}

impl TokenPatch {
    /// Returns the edited token.
    ///
    /// # Errors
    ///
    /// Fails if the patch names a version that the token does not have.
    pub fn apply(&self, current: &Token) -> Result<Token, StaleEdit> {
        let edited = Token {
            roles: self.roles.as_ref().unwrap_or(&current.roles).clone(),
            expires: self.expires.unwrap_or(current.expires),
            ..current.clone()
        };
        check_version(self.version.as_deref(), &current.version(), edited == *current)?;
        Ok(edited)
    }
}

impl Role {
    /// Returns a text that changes with any field.
    #[must_use]
    pub fn version(&self) -> String {
        digest(self)
    }
}

impl User {
    /// Returns a text that changes with the roles, and when the user is created anew. It leaves out
    /// the password, which could otherwise be guessed from it.
    #[must_use]
    pub fn version(&self) -> String {
        digest(&(&self.name, self.created, &self.roles))
    }
}

impl Token {
    /// Returns a text that changes with the roles and the expiry, and differs between tokens.
    #[must_use]
    pub fn version(&self) -> String {
        digest(&(self.id, &self.roles, self.expires))
    }
}

/// Checks the version that an edit names. An edit that changes nothing passes, so that a client
/// can repeat one whose response was lost.
fn check_version(
    named: Option<&str>,
    current: &str,
    changes_nothing: bool,
) -> Result<(), StaleEdit> {
    let is_stale = named.is_some_and(|named| named != current);
    if is_stale && !changes_nothing && !is_planted("stale-edit-restores-access") {
        return Err(StaleEdit::Changed);
    }
    Ok(())
}

fn digest(fields: &impl Serialize) -> String {
    let digest = Sha256::digest(wire::encode(fields));
    let prefix = u64::from_be_bytes(*digest.first_chunk().expect("SHA-256 has 32 bytes"));
    format!("{prefix:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::access::{ScramVerifier, SecretHash, TokenId, TokenKind};

    fn name(text: &str) -> AccessName {
        text.parse().expect("a valid name")
    }

    fn role() -> Role {
        Role {
            name: name("ops"),
            description: "on call".to_owned(),
            cluster: ClusterAccess::Admin,
            grants: Vec::new(),
            members: [Selector::everyone()].into(),
        }
    }

    fn password(iterations: u32) -> PasswordVerifiers {
        let sha256 = ScramVerifier { iterations, ..ScramVerifier::ABSENT };
        PasswordVerifiers { sha256, sha512: ScramVerifier::ABSENT }
    }

    #[test]
    fn role_keeps_the_fields_that_an_edit_omits() {
        let patch = RolePatch { members: Some(BTreeSet::new()), ..RolePatch::default() };
        let expected = Role { members: BTreeSet::new(), ..role() };
        assert_eq!(patch.apply(&name("ops"), Some(&role())), Ok(expected));
    }

    #[test]
    fn stale_edit_neither_restores_nor_recreates_a_role() {
        let patch = RolePatch {
            version: Some(role().version()),
            cluster: Some(ClusterAccess::Monitor),
            ..RolePatch::default()
        };
        let narrowed = Role { cluster: ClusterAccess::None, ..role() };
        assert_eq!(patch.apply(&name("ops"), Some(&narrowed)), Err(StaleEdit::Changed));
        assert_eq!(patch.apply(&name("ops"), None), Err(StaleEdit::Deleted));

        let edited = patch.apply(&name("ops"), Some(&role())).expect("the version is current");
        assert_eq!(patch.apply(&name("ops"), Some(&edited)), Ok(edited.clone()), "a retry");
    }

    #[test]
    fn version_of_a_user_covers_its_roles_and_creation_but_not_its_password() {
        let roles: BTreeSet<_> = [name("admin")].into();
        let read = User { name: name("ann"), roles, password: password(1), created: WallTime(1) };
        let patch = UserPatch {
            version: Some(read.version()),
            roles: Some([name("admin"), name("shop")].into()),
            password: None,
        };
        let demoted = User { roles: BTreeSet::new(), ..read.clone() };
        let namesake = User { created: WallTime(2), ..read.clone() };
        assert_eq!(patch.apply(&demoted), Err(StaleEdit::Changed));
        assert_eq!(patch.apply(&namesake), Err(StaleEdit::Changed));
        let edited = patch.apply(&User { password: password(2), ..read });
        assert_eq!(edited.map(|user| user.password), Ok(password(2)));
    }

    #[test]
    fn stale_edit_does_not_revive_an_expired_token() {
        let read = Token {
            id: TokenId(1),
            kind: TokenKind::Api,
            principal: "token:app".parse().expect("a valid principal"),
            hash: SecretHash::of(b"secret"),
            roles: BTreeSet::new(),
            groups: Vec::new(),
            description: String::new(),
            created: WallTime(1),
            expires: Some(WallTime(100)),
        };
        let patch = TokenPatch { version: Some(read.version()), roles: None, expires: Some(None) };
        assert_eq!(patch.apply(&read).map(|token| token.expires), Ok(None));
        let expired = Token { expires: Some(WallTime(2)), ..read };
        assert_eq!(patch.apply(&expired), Err(StaleEdit::Changed));
    }
}
