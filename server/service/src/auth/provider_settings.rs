//! The settings of an OpenID Connect provider and of an LDAP directory.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

/// The settings of an OpenID Connect provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcSettings {
    /// The issuer URL, exactly as tokens and the discovery document have it.
    pub issuer: String,
    /// The value that a token's `aud` claim must contain.
    pub audience: String,
    /// The PEM file of the CAs to trust; `None` means the system's.
    pub ca: Option<PathBuf>,
    /// The claim that names the principal.
    pub username_claim: String,
    /// The claim that lists the groups.
    pub groups_claim: String,
    /// The claim that lists role names, if the provider may assign roles.
    pub roles_claim: Option<String>,
}

/// The address and layout of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LdapSettings {
    /// The `ldap://` or `ldaps://` URL, which must have a host.
    pub url: String,
    /// Whether to upgrade an `ldap://` connection to TLS before any bind.
    pub starttls: bool,
    /// The PEM file of the CAs to trust; `None` means the system's.
    pub ca: Option<PathBuf>,
    /// The account that searches. Without one, users are searched anonymously, and groups as the
    /// user.
    pub account: Option<ServiceAccount>,
    /// The way to find a user's entry.
    pub users: UserLookup,
    /// The attribute of that entry which names the principal.
    pub username_attribute: String,
    /// The search for a user's groups; `None` reads the entry's `memberOf` attribute.
    pub groups: Option<GroupSearch>,
}

/// The account with which the node searches the directory.
#[derive(Clone, PartialEq, Eq)]
pub struct ServiceAccount {
    /// The distinguished name.
    pub dn: String,
    /// The password, which must not be empty.
    pub password: String,
}

impl fmt::Debug for ServiceAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceAccount").field("dn", &self.dn).finish_non_exhaustive()
    }
}

/// The way from a login name to an entry. `{user}` stands for the escaped name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserLookup {
    /// The entry's DN follows this template.
    Template(String),
    /// The entry is the only match of a subtree search.
    Search {
        /// The DN below which users are.
        base: String,
        /// The filter.
        filter: String,
    },
}

/// A subtree search for the groups of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSearch {
    /// The DN below which groups are.
    pub base: String,
    /// The filter, in which `{dn}` stands for the user's DN and `{user}` for the user's name.
    pub filter: String,
}

/// Returns the first attribute that a DN or filter template compares with the whole user name.
#[must_use]
pub fn user_attribute(template: &str) -> Option<&str> {
    let before = template.match_indices("={user}").find_map(|(at, found)| {
        template[at + found.len()..].starts_with([',', ')']).then(|| &template[..at])
    })?;
    let mut words = before.rsplit(|one: char| !one.is_ascii_alphanumeric() && one != '-');
    words.next().filter(|attribute| !attribute.is_empty())
}

/// Returns whether the host of a URL is this machine, so that its traffic crosses no network.
#[must_use]
pub fn is_loopback(host: Option<&str>) -> bool {
    let host = host.unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}
