//! The access policy: an index of the access records in the metadata.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::acl::{Acl, AclSet};
use super::change::{
    AccessEdit, AccessKey, AccessRecord, PRINCIPAL_SESSIONS_MAX, QUOTAS_MAX, ROLES_MAX,
    SESSIONS_MAX, TOKENS_MAX, USERS_MAX,
};
use super::credential::{ClientIdentity, Credential, Token, TokenId, TokenKind, User};
use super::name::{AccessName, Principal, PrincipalKind, Selector};
use super::permissions::Permissions;
use super::quota::Quota;
use super::role::{ADMIN_ROLE, Role};
use super::rotation::Rotations;
use crate::error::AccessError;
use crate::ids::ChangeIndex;
use crate::legacy::acl_roles;
use crate::time::WallTime;

/// The roles, users, tokens and quotas of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessPolicy {
    /// The index of the last change that was applied to the policy.
    pub revision: ChangeIndex,
    /// The roles, without the built-in ones.
    pub roles: OrdMap<AccessName, Arc<Role>>,
    /// The users.
    pub users: OrdMap<AccessName, Arc<User>>,
    /// The API tokens and sessions.
    pub tokens: OrdMap<TokenId, Arc<Token>>,
    /// The quotas.
    pub quotas: OrdMap<AccessName, Arc<Quota>>,
    /// The ACLs, by the clients to which they apply.
    pub acls: OrdMap<Selector, Arc<AclSet>>,
    /// The id of each API token, by its principal.
    api_tokens: OrdMap<Principal, TokenId>,
    /// The rotations of each token that has had any.
    rotations: OrdMap<TokenId, Arc<Rotations>>,
    /// The roles of each member that a role names exactly.
    members: OrdMap<Selector, OrdSet<AccessName>>,
    /// The members that end in `*`, each with its role.
    prefix_members: OrdSet<(Selector, AccessName)>,
}

impl AccessPolicy {
    /// Returns a built-in or stored role.
    #[must_use]
    pub fn role(&self, name: &str) -> Option<&Arc<Role>> {
        let built_in = Role::built_in().find(|role| role.name.as_str() == name);
        built_in.or_else(|| self.roles.get(name))
    }

    /// Returns the API token with this name.
    #[must_use]
    pub fn token_named(&self, name: &str) -> Option<&Arc<Token>> {
        let principal = Principal::new(PrincipalKind::Token, name).ok()?;
        self.tokens.get(self.api_tokens.get(&principal)?)
    }

    /// Returns the rotations of a token, if it has had any.
    #[must_use]
    pub fn rotations(&self, id: TokenId) -> Option<&Rotations> {
        self.rotations.get(&id).map(|rotations| &**rotations)
    }

    /// Returns all ACLs, including those that earlier releases stored as roles.
    pub fn all_acls(&self) -> impl Iterator<Item = Acl> {
        let in_roles = self.roles.values().flat_map(|role| acl_roles::acls_in(role));
        in_roles.chain(self.acls.values().flat_map(|set| set.acls.iter().cloned()))
    }

    /// Returns the edit that gives `member` an ACL, unless it exists.
    #[must_use]
    pub fn acl_addition(&self, member: &Selector, acl: &Acl) -> AccessEdit {
        let is_in_role = acl_roles::removal(self, acl).is_some();
        self.acl_edit(member, acl, !is_in_role)
    }

    /// Returns the edit that takes an ACL from `member`, if it exists.
    #[must_use]
    pub fn acl_removal(&self, member: &Selector, acl: &Acl) -> AccessEdit {
        acl_roles::removal(self, acl).unwrap_or_else(|| self.acl_edit(member, acl, false))
    }

    /// Returns a client's permissions, or `None` if its credential was revoked or has expired.
    #[must_use]
    pub fn permissions(&self, identity: &ClientIdentity, now: WallTime) -> Option<Permissions> {
        let principal = &identity.principal;
        let mut names: Vec<&str> = identity.roles.iter().map(AccessName::as_str).collect();
        let mut expires = identity.expires;
        match identity.credential {
            Credential::AdminToken => names.push(ADMIN_ROLE),
            Credential::Token(id) | Credential::TokenSecret(id, _) => {
                let token = self.tokens.get(&id).filter(|token| token.principal == *principal)?;
                names.extend(token.roles.iter().map(AccessName::as_str));
                expires = self.secret_expiry(token, identity.credential);
            }
            Credential::Password(version) => {
                let user = self.users.get(principal.name());
                user.filter(|user| user.password.version() == version)?;
            }
            Credential::External => {}
        }
        if expires.is_some_and(|expires| now >= expires) {
            return None;
        }
        if principal.kind() == PrincipalKind::User {
            names.extend(self.users.get(principal.name())?.roles.iter().map(AccessName::as_str));
        }
        let exact = identity.memberships().filter_map(|member| self.members.get(member));
        names.extend(exact.flatten().map(AccessName::as_str));
        let prefixed = self.prefix_members.iter().filter(|(by, _)| identity.is_selected_by(by));
        names.extend(prefixed.map(|(_, role)| role.as_str()));
        let roles = names.into_iter().filter_map(|name| self.role(name)).cloned().collect();
        let acls = identity.memberships().chain(["*"]).filter_map(|member| self.acls.get(member));
        Some(Permissions::new(principal.clone(), roles, acls.cloned().collect(), expires))
    }

    /// Returns all writes that an edit causes. `None` removes the key.
    ///
    /// # Errors
    ///
    /// Fails if the edit breaks a limit or refers to something that does not exist.
    pub fn plan(
        &self,
        edit: &AccessEdit,
    ) -> Result<Vec<(AccessKey, Option<AccessRecord>)>, AccessError> {
        let removal = |token: &Token| (AccessKey::Token(token.id), None);
        let (mut writes, write): (Vec<_>, _) = match edit {
            AccessEdit::Put(record) => {
                self.validate(record)?;
                let ended = self.sessions_ended_by(record).into_iter().map(removal).collect();
                (ended, (record.key(), Some((**record).clone())))
            }
            AccessEdit::Remove(key) => {
                let others = match key {
                    AccessKey::Role(name) => self.without_role(name)?,
                    AccessKey::User(name) => self.sessions_of_user(name).map(removal).collect(),
                    AccessKey::Token(_) | AccessKey::Quota(_) | AccessKey::Acls(_) => Vec::new(),
                };
                (others, (key.clone(), None))
            }
        };
        writes.push(write);
        Ok(writes)
    }

    /// Adds a record to the index. Its predecessor must have been removed.
    pub(crate) fn insert(&mut self, record: &AccessRecord) {
        match record.clone() {
            AccessRecord::Role(role) => {
                for member in role.members.iter().cloned() {
                    if member.prefix().is_some() {
                        self.prefix_members.insert((member, role.name.clone()));
                    } else {
                        self.members.entry(member).or_default().insert(role.name.clone());
                    }
                }
                self.roles.insert(role.name.clone(), Arc::new(role));
            }
            AccessRecord::User(user) => drop(self.users.insert(user.name.clone(), Arc::new(user))),
            AccessRecord::Token(token) => {
                if token.kind == TokenKind::Api {
                    self.api_tokens.insert(token.principal.clone(), token.id);
                }
                self.tokens.insert(token.id, Arc::new(token));
            }
            AccessRecord::RotatedToken(token, rotations) => {
                self.rotations.insert(token.id, Arc::new(rotations));
                self.insert(&AccessRecord::Token(token));
            }
            AccessRecord::Quota(quota) => {
                self.quotas.insert(quota.name.clone(), Arc::new(quota));
            }
            AccessRecord::Acls(set) => drop(self.acls.insert(set.member.clone(), Arc::new(set))),
        }
    }

    /// Removes a record from the index.
    pub(crate) fn remove(&mut self, record: &AccessRecord) {
        match record {
            AccessRecord::Role(role) => {
                for member in &role.members {
                    self.prefix_members.remove(&(member.clone(), role.name.clone()));
                    let rest = self.members.remove(member).map(|roles| roles.without(&role.name));
                    if let Some(rest) = rest.filter(|rest| !rest.is_empty()) {
                        self.members.insert(member.clone(), rest);
                    }
                }
                self.roles.remove(&role.name);
            }
            AccessRecord::User(user) => drop(self.users.remove(&user.name)),
            AccessRecord::Token(token) | AccessRecord::RotatedToken(token, _) => {
                self.rotations.remove(&token.id);
                if token.kind == TokenKind::Api {
                    self.api_tokens.remove(&token.principal);
                }
                self.tokens.remove(&token.id);
            }
            AccessRecord::Quota(quota) => drop(self.quotas.remove(&quota.name)),
            AccessRecord::Acls(set) => drop(self.acls.remove(&set.member)),
        }
    }

    /// Returns the edit after which the set of `member` has an ACL, or lacks it.
    fn acl_edit(&self, member: &Selector, acl: &Acl, is_present: bool) -> AccessEdit {
        let stored = self.acls.get(member);
        let mut set = stored.map_or_else(|| AclSet::new(member.clone()), |set| AclSet::clone(set));
        if is_present {
            set.acls.insert(acl.clone());
        } else {
            set.acls.remove(acl);
        }
        if set.acls.is_empty() {
            return AccessEdit::Remove(AccessKey::Acls(set.member));
        }
        AccessRecord::Acls(set).into()
    }

    fn validate(&self, record: &AccessRecord) -> Result<(), AccessError> {
        let check_count = |what, exists: bool, count, limit| match exists || count < limit {
            true => Ok(()),
            false => Err(AccessError::TooMany(what, limit)),
        };
        match record {
            AccessRecord::Role(Role { name, .. }) => {
                check_not_built_in(name)?;
                check_count("roles", self.roles.contains_key(name), self.roles.len(), ROLES_MAX)
            }
            AccessRecord::User(User { name, roles, .. }) => {
                self.check_roles(roles)?;
                check_count("users", self.users.contains_key(name), self.users.len(), USERS_MAX)
            }
            AccessRecord::Token(Token { id, kind: TokenKind::Api, principal, roles, .. })
            | AccessRecord::RotatedToken(Token { id, principal, roles, .. }, _) => {
                self.check_roles(roles)?;
                let holder = self.api_tokens.get(principal);
                if holder.is_some_and(|holder| holder != id) {
                    return Err(AccessError::TokenNameTaken(principal.name().to_owned()));
                }
                check_count("API tokens", holder.is_some(), self.api_tokens.len(), TOKENS_MAX)
            }
            AccessRecord::Token(Token { kind: TokenKind::Session, principal, .. }) => {
                let name = principal.name();
                match principal.kind() == PrincipalKind::User && !self.users.contains_key(name) {
                    true => Err(AccessError::NoUser(name.to_owned())),
                    false => Ok(()),
                }
            }
            AccessRecord::Quota(Quota { name, .. }) => {
                check_count("quotas", self.quotas.contains_key(name), self.quotas.len(), QUOTAS_MAX)
            }
            AccessRecord::Acls(AclSet { member, .. }) => {
                let exists = self.acls.contains_key(member);
                check_count("principals with ACLs", exists, self.acls.len(), USERS_MAX)
            }
        }
    }

    fn check_roles(&self, roles: &BTreeSet<AccessName>) -> Result<(), AccessError> {
        let missing = roles.iter().find(|name| self.role(name.as_str()).is_none());
        missing.map_or(Ok(()), |name| Err(AccessError::NoRole(name.to_string())))
    }

    fn sessions(&self) -> impl Iterator<Item = &Token> {
        self.tokens.values().map(|token| &**token).filter(|token| token.kind == TokenKind::Session)
    }

    fn sessions_of_user(&self, name: &AccessName) -> impl Iterator<Item = &Token> {
        self.sessions().filter(move |Token { principal, .. }| {
            principal.kind() == PrincipalKind::User && principal.name() == name.as_str()
        })
    }

    fn sessions_ended_by(&self, record: &AccessRecord) -> Vec<&Token> {
        match record {
            AccessRecord::User(user) => {
                let old = self.users.get(&user.name);
                match old.is_some_and(|old| old.password != user.password) {
                    true => self.sessions_of_user(&user.name).collect(),
                    false => Vec::new(),
                }
            }
            AccessRecord::Token(token) => {
                match token.kind == TokenKind::Session && !self.tokens.contains_key(&token.id) {
                    true => self.sessions_displaced_by(token),
                    false => Vec::new(),
                }
            }
            AccessRecord::Role(_)
            | AccessRecord::Quota(_)
            | AccessRecord::RotatedToken(..)
            | AccessRecord::Acls(_) => Vec::new(),
        }
    }

    /// Returns the expired sessions and, if a limit is reached, the oldest session under it.
    fn sessions_displaced_by(&self, new: &Token) -> Vec<&Token> {
        let (mut ended, live): (Vec<_>, Vec<_>) =
            self.sessions().partition(|session| session.is_expired(new.created));
        let own = live.iter().filter(|session| session.principal == new.principal);
        if own.clone().count() >= PRINCIPAL_SESSIONS_MAX {
            ended.extend(own.min_by_key(|session| session.created));
        } else if live.len() >= SESSIONS_MAX {
            ended.extend(live.iter().min_by_key(|session| session.created));
        }
        ended
    }

    /// Returns the users and tokens that list a role, without it.
    fn without_role(
        &self,
        name: &AccessName,
    ) -> Result<Vec<(AccessKey, Option<AccessRecord>)>, AccessError> {
        check_not_built_in(name)?;
        let rest =
            |roles: &BTreeSet<_>| roles.iter().filter(|role| *role != name).cloned().collect();
        let users = self.users.values().filter(|user| user.roles.contains(name));
        let users = users.map(|old| User { roles: rest(&old.roles), ..User::clone(old) });
        let tokens = self.tokens.values().filter(|token| token.roles.contains(name));
        let tokens = tokens.map(|old| Token { roles: rest(&old.roles), ..Token::clone(old) });
        let records =
            users.map(AccessRecord::User).chain(tokens.map(|token| self.token_record(token)));
        Ok(records.map(|record| (record.key(), Some(record))).collect())
    }
}

fn check_not_built_in(role: &AccessName) -> Result<(), AccessError> {
    match Role::is_built_in(role.as_str()) {
        true => Err(AccessError::BuiltIn(role.to_string())),
        false => Ok(()),
    }
}
