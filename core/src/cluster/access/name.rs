//! Names of access records, principals, and selectors of principals.

use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::error::AccessError;

/// The maximum length of an [`AccessName`] in bytes.
const ACCESS_NAME_BYTES_MAX: usize = 128;
/// The maximum length of the name in a principal or selector, in bytes.
const PRINCIPAL_NAME_BYTES_MAX: usize = 512;
/// The kinds of groups that a selector can name.
const GROUP_KINDS: [&str; 2] = ["oidc-group", "ldap-group"];

/// Defines a validated string. The type must implement `FromStr`.
macro_rules! text_type {
    ($(#[$doc:meta])* $name:ident) => {
        text_type! { $(#[$doc])* $name, stored as "String" }
    };
    ($(#[$doc:meta])* $name:ident, stored as $stored:literal) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = $stored, into = "String")]
        pub struct $name(Arc<str>);

        $crate::ids::text_conversions!($name);

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
    };
}
pub(super) use text_type;

text_type! {
    /// The name of a role, user, API token or quota.
    AccessName
}

impl FromStr for AccessName {
    type Err = AccessError;

    fn from_str(text: &str) -> Result<Self, AccessError> {
        let is_valid = text.len() <= ACCESS_NAME_BYTES_MAX
            && text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-@+".contains(&byte));
        if is_valid { Ok(Self(text.into())) } else { Err(AccessError::BadName) }
    }
}

/// The source of a principal's name. Equal names of different kinds are unrelated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PrincipalKind {
    /// The holder of the admin token.
    Admin,
    /// An API token.
    Token,
    /// A user with a password.
    User,
    /// The subject of a client certificate.
    Certificate,
    /// The subject of an OpenID Connect token.
    Oidc,
    /// A user of an LDAP directory.
    Ldap,
}

impl PrincipalKind {
    /// All kinds.
    pub const ALL: [Self; 6] =
        [Self::Admin, Self::Token, Self::User, Self::Certificate, Self::Oidc, Self::Ldap];

    /// Returns the prefix of this kind's principals.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Token => "token",
            Self::User => "user",
            Self::Certificate => "cert",
            Self::Oidc => "oidc",
            Self::Ldap => "ldap",
        }
    }

    fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

text_type! {
    /// An authenticated client, written `KIND:NAME`.
    Principal
}

impl Principal {
    /// Creates a principal.
    ///
    /// # Errors
    ///
    /// Fails if the name is empty or too long, or has a control character.
    pub fn new(kind: PrincipalKind, name: &str) -> Result<Self, AccessError> {
        check_principal_name(name)?;
        Ok(Self(format!("{}:{name}", kind.name()).into()))
    }

    /// Returns the principal of the admin token.
    #[must_use]
    pub fn bootstrap_admin() -> Self {
        Self("admin:bootstrap".into())
    }

    /// Returns the kind.
    #[must_use]
    pub fn kind(&self) -> PrincipalKind {
        PrincipalKind::named(self.parts().0).expect("a principal has a valid kind")
    }

    /// Returns the name without the kind.
    #[must_use]
    pub fn name(&self) -> &str {
        self.parts().1
    }

    fn parts(&self) -> (&str, &str) {
        self.0.split_once(':').expect("a principal has a colon")
    }
}

impl FromStr for Principal {
    type Err = AccessError;

    fn from_str(text: &str) -> Result<Self, AccessError> {
        let (kind, name) = text.split_once(':').ok_or(AccessError::BadPrincipal)?;
        Self::new(PrincipalKind::named(kind).ok_or(AccessError::BadPrincipal)?, name)
    }
}

text_type! {
    /// A set of principals: `KIND:NAME`, `oidc-group:NAME` or `ldap-group:NAME`. A final `*` stands
    /// for any text, and `*` alone for every principal.
    Selector
}

impl Selector {
    /// Returns the selector of every principal.
    #[must_use]
    pub fn everyone() -> Self {
        Self("*".into())
    }

    /// Returns the text before the final `*`, if there is one.
    #[must_use]
    pub fn prefix(&self) -> Option<&str> {
        self.0.strip_suffix('*')
    }

    /// Returns whether this selects a principal or group, given as `KIND:NAME`.
    #[must_use]
    pub fn matches(&self, member: &str) -> bool {
        self.prefix().map_or(self.as_str() == member, |prefix| member.starts_with(prefix))
    }
}

impl FromStr for Selector {
    type Err = AccessError;

    fn from_str(text: &str) -> Result<Self, AccessError> {
        if text != "*" {
            let (kind, name) = text.split_once(':').ok_or(AccessError::BadPrincipal)?;
            if PrincipalKind::named(kind).is_none() && !GROUP_KINDS.contains(&kind) {
                return Err(AccessError::BadPrincipal);
            }
            check_principal_name(name)?;
        }
        Ok(Self(text.into()))
    }
}

fn check_principal_name(name: &str) -> Result<(), AccessError> {
    let is_valid =
        (1..=PRINCIPAL_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    if is_valid { Ok(()) } else { Err(AccessError::BadPrincipal) }
}
