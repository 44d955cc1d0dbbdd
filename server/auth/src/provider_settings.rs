//! The settings of an OpenID Connect provider and of an LDAP directory.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::sign_on::OidcClient;

/// The issuer of Google, whose tokens may also name it without the scheme.
const GOOGLE_ISSUER: &str = "https://accounts.google.com";

/// One of the OpenID Connect providers that a node trusts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcProvider {
    /// The name that qualifies its users and groups. At most one provider has none.
    pub name: Option<String>,
    /// The issuer URL, exactly as tokens and the discovery document have it.
    pub issuer: String,
    /// The audiences, separated by commas. A token must name one of them.
    pub audience: String,
    /// The PEM file of the CAs to trust; `None` means the system's.
    pub ca: Option<PathBuf>,
    /// The claim that names the principal.
    pub username_claim: String,
    /// The claim that lists the groups.
    pub groups_claim: String,
    /// The claim that lists role names, if the provider may assign roles.
    pub roles_claim: Option<String>,
    /// The claim that names the audience.
    pub audience_claim: String,
    /// The location of the signing keys.
    pub keys: KeySource,
    /// The file with the bearer token that fetches the keys.
    pub token_file: Option<PathBuf>,
    /// Whether to accept a token whose groups the provider has left out.
    pub allows_group_overage: bool,
    /// The client for single sign-on, if that is on.
    pub client: Option<OidcClient>,
}

impl OidcProvider {
    /// Returns the text before the names of its users and groups. It starts with a symbol, so that
    /// a selector such as `oidc:team*` does not reach a provider named `team`.
    #[must_use]
    pub fn prefix(&self) -> Option<String> {
        self.name.as_ref().map(|name| format!("@{name}/"))
    }

    /// Returns the first provider with the name or the issuer of an earlier one. Each token, and
    /// each principal, must belong to only one provider.
    #[must_use]
    pub fn first_duplicate(providers: &[Self]) -> Option<&Self> {
        providers.iter().enumerate().find_map(|(at, one)| {
            let is_same = |other: &Self| other.name == one.name || other.has_issuer(&one.issuer);
            providers[..at].iter().any(is_same).then_some(one)
        })
    }

    /// Returns whether a token's `iss` claim names this provider.
    #[must_use]
    pub fn has_issuer(&self, claim: &str) -> bool {
        let issuer = &self.issuer;
        claim == issuer
            || (issuer == GOOGLE_ISSUER && issuer.strip_prefix("https://") == Some(claim))
    }

    /// Returns whether tokens for this audience are accepted.
    #[must_use]
    pub fn has_audience(&self, claim: &str) -> bool {
        // The whole text counts too, because a single audience may contain commas.
        let all = &self.audience;
        !claim.is_empty() && (claim == all || all.split(',').any(|one| one.trim() == claim))
    }
}

/// The location of a provider's JSON Web Key Set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// The URL in the issuer's discovery document.
    Discovery,
    /// A fixed URL.
    Url(String),
    /// A local file.
    File(PathBuf),
}

/// The address and layout of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LdapSettings {
    /// The `ldap://` or `ldaps://` URLs of the servers, separated by commas.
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
    /// The time that one address has for a whole login, and a name for its resolution.
    pub timeout: Duration,
    /// The name, such as `{user}@example.org`, with which a user binds before the search.
    pub logon_name: Option<String>,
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
