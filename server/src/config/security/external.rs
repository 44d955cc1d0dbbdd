//! The options of OpenID Connect and LDAP.

use reqwest::Url;

use super::security_option;
use crate::auth::provider_settings::{
    GroupSearch, LdapSettings, OidcSettings, ServiceAccount, UserLookup, is_loopback,
    user_attribute,
};
use crate::config::options::{OptionId, OptionSpec, ValueKind};
use crate::config::{Config, ConfigError, RawOptions, boolean, path, secret};
use crate::providers::ldap::check_filter;

const USER_FILTER_DEFAULT: &str = "(uid={user})";
const GROUP_FILTER_DEFAULT: &str = "(|(member={dn})(uniqueMember={dn}))";

const ISSUER: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-issuer", "SPRAWL_OIDC_ISSUER", "oidc_issuer"],
    "URL",
    "Accept tokens of this OpenID Connect provider; needs --admin-token [default: none]",
);
const AUDIENCE: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-audience", "SPRAWL_OIDC_AUDIENCE", "oidc_audience"],
    "NAME",
    "Value that the aud claim of a token must contain; required with --oidc-issuer",
);
const OIDC_CA: OptionSpec = security_option(
    ValueKind::Path,
    ["oidc-ca", "SPRAWL_OIDC_CA", "oidc_ca"],
    "FILE",
    "PEM file of the CAs to trust for the provider [default: the system's]",
);
const USERNAME_CLAIM: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-username-claim", "SPRAWL_OIDC_USERNAME_CLAIM", "oidc_username_claim"],
    "CLAIM",
    "Claim that names the principal [default: sub]",
);
const GROUPS_CLAIM: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-groups-claim", "SPRAWL_OIDC_GROUPS_CLAIM", "oidc_groups_claim"],
    "CLAIM",
    "Claim that lists the groups; dots select nested claims [default: groups]",
);
const ROLES_CLAIM: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-roles-claim", "SPRAWL_OIDC_ROLES_CLAIM", "oidc_roles_claim"],
    "CLAIM",
    "Claim whose values are role names, which lets the provider assign any role [default: \
     none]",
);
const LDAP_URL: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-url", "SPRAWL_LDAP_URL", "ldap_url"],
    "URL",
    "Verify passwords with this ldaps:// or ldap:// server; needs --admin-token [default: \
     none]",
);
const STARTTLS: OptionSpec = OptionSpec {
    is_switch: true,
    ..security_option(
        ValueKind::Text,
        ["ldap-starttls", "SPRAWL_LDAP_STARTTLS", "ldap_starttls"],
        "BOOL",
        "Upgrade ldap:// connections to TLS [default: false]",
    )
};
const PLAINTEXT: OptionSpec = OptionSpec {
    is_switch: true,
    ..security_option(
        ValueKind::Text,
        ["ldap-allow-plaintext", "SPRAWL_LDAP_ALLOW_PLAINTEXT", "ldap_allow_plaintext"],
        "BOOL",
        "Allow ldap:// without TLS beyond loopback, which exposes passwords to the network \
     [default: false]",
    )
};
const LDAP_CA: OptionSpec = security_option(
    ValueKind::Path,
    ["ldap-ca", "SPRAWL_LDAP_CA", "ldap_ca"],
    "FILE",
    "PEM file of the CAs to trust for the directory [default: the system's]",
);
const USER_DN: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-user-dn", "SPRAWL_LDAP_USER_DN", "ldap_user_dn"],
    "TEMPLATE",
    "DN to bind as, such as uid={user},ou=people,dc=example,dc=org [default: none]",
);
const USER_BASE: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-user-base", "SPRAWL_LDAP_USER_BASE", "ldap_user_base"],
    "DN",
    "Search for users below this DN, instead of using --ldap-user-dn [default: none]",
);
const USER_FILTER: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-user-filter", "SPRAWL_LDAP_USER_FILTER", "ldap_user_filter"],
    "FILTER",
    "Filter that finds a user [default: (uid={user})]",
);
const USERNAME_ATTRIBUTE: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-username-attribute", "SPRAWL_LDAP_USERNAME_ATTRIBUTE", "ldap_username_attribute"],
    "NAME",
    "Attribute that names the principal [default: the first one that is compared with {user}]",
);
const BIND_DN: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-bind-dn", "SPRAWL_LDAP_BIND_DN", "ldap_bind_dn"],
    "DN",
    "Service account that searches the directory [default: none]",
);
const BIND_PASSWORD: OptionSpec = security_option(
    ValueKind::Secret,
    ["ldap-bind-password", "SPRAWL_LDAP_BIND_PASSWORD", "ldap_bind_password"],
    "PASSWORD",
    "Password of the service account; prefer the variable, which does not appear in the \
     process list [default: none]",
);
const GROUP_BASE: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-group-base", "SPRAWL_LDAP_GROUP_BASE", "ldap_group_base"],
    "DN",
    "Search for groups below this DN [default: read the user's memberOf]",
);
const GROUP_FILTER: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-group-filter", "SPRAWL_LDAP_GROUP_FILTER", "ldap_group_filter"],
    "FILTER",
    "Filter that finds a user's groups, by {dn} or {user} [default: \
     (|(member={dn})(uniqueMember={dn}))]",
);

pub(super) const OPTIONS: &[OptionSpec] = &[
    ISSUER,
    AUDIENCE,
    OIDC_CA,
    USERNAME_CLAIM,
    GROUPS_CLAIM,
    ROLES_CLAIM,
    LDAP_URL,
    STARTTLS,
    PLAINTEXT,
    LDAP_CA,
    USER_DN,
    USER_BASE,
    USER_FILTER,
    USERNAME_ATTRIBUTE,
    BIND_DN,
    BIND_PASSWORD,
    GROUP_BASE,
    GROUP_FILTER,
];

/// Pairs of an option and another one without which it is useless or unsafe.
const REQUIREMENTS: &[(OptionSpec, OptionSpec)] = &[
    (ISSUER, AUDIENCE),
    (USER_FILTER, USER_BASE),
    (GROUP_FILTER, GROUP_BASE),
    (BIND_DN, BIND_PASSWORD),
    (BIND_PASSWORD, BIND_DN),
];

/// The validated options of OpenID Connect and LDAP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalIdentityConfig {
    /// The OpenID Connect provider, if any.
    pub oidc: Option<OidcSettings>,
    /// The LDAP directory, if any.
    pub ldap: Option<LdapSettings>,
}

impl RawOptions {
    pub(super) fn validate_external_identity(
        &self,
        config: &mut Config,
    ) -> Result<(), ConfigError> {
        for option in OPTIONS {
            let provider = if option.flag.starts_with("oidc") { &ISSUER } else { &LDAP_URL };
            check_requirement(self, option, provider)?;
        }
        for (option, required) in REQUIREMENTS {
            check_requirement(self, option, required)?;
        }
        let (oidc, ldap) = (oidc(self)?, ldap(self, &mut config.warnings)?);
        let is_admin_token = |key: &OptionId| {
            matches!(key, OptionId::Security("admin-token" | "admin-token-file", _))
        };
        if !self.0.keys().any(is_admin_token) {
            for provider in [&ISSUER, &LDAP_URL] {
                reject(self, provider, "requires --admin-token, with which roles are assigned")?;
            }
        }
        config.security.external = ExternalIdentityConfig { oidc, ldap };
        Ok(())
    }
}

fn oidc(raw: &RawOptions) -> Result<Option<OidcSettings>, ConfigError> {
    let issuer = raw.parsed(ISSUER.key, issuer)?;
    let Some((issuer, audience)) = issuer.zip(raw.parsed(AUDIENCE.key, text)?) else {
        return Ok(None);
    };
    if !issuer.to_ascii_lowercase().starts_with("https:") {
        reject(raw, &OIDC_CA, "requires an https:// issuer")?;
    }
    Ok(Some(OidcSettings {
        issuer,
        audience,
        ca: raw.parsed(OIDC_CA.key, path)?,
        username_claim: raw.parsed(USERNAME_CLAIM.key, text)?.unwrap_or_else(|| "sub".to_owned()),
        groups_claim: raw.parsed(GROUPS_CLAIM.key, text)?.unwrap_or_else(|| "groups".to_owned()),
        roles_claim: raw.parsed(ROLES_CLAIM.key, text)?,
    }))
}

fn ldap(raw: &RawOptions, warnings: &mut Vec<String>) -> Result<Option<LdapSettings>, ConfigError> {
    let Some(url) = raw.parsed(LDAP_URL.key, ldap_url)? else { return Ok(None) };
    let starttls = raw.parsed(STARTTLS.key, boolean)?.unwrap_or(false);
    let allows_plaintext = raw.parsed(PLAINTEXT.key, boolean)?.unwrap_or(false);
    if url.scheme() == "ldaps" && starttls {
        reject(raw, &STARTTLS, "requires an ldap:// URL; ldaps:// already uses TLS")?;
    }
    if url.scheme() == "ldap" && !starttls {
        reject(raw, &LDAP_CA, "requires an ldaps:// URL or --ldap-starttls")?;
        let exposure = "passwords cross the network unencrypted; use ldaps:// or --ldap-starttls";
        match (is_loopback(url.host_str()), allows_plaintext) {
            (true, _) => {}
            (false, true) => warnings.push(format!("LDAP {exposure}")),
            (false, false) => {
                reject(raw, &LDAP_URL, &format!("{exposure}, or set --ldap-allow-plaintext"))?;
            }
        }
    }
    let users = user_lookup(raw)?;
    let (UserLookup::Template(template) | UserLookup::Search { filter: template, .. }) = &users;
    let attribute = raw.parsed(USERNAME_ATTRIBUTE.key, text)?;
    let attribute = attribute.or_else(|| user_attribute(template).map(str::to_owned));
    let username_attribute = attribute.ok_or_else(|| {
        let why = "no attribute is compared with {user} alone; set --ldap-username-attribute";
        ConfigError::CommandLine(why.to_owned())
    })?;
    let account = raw.parsed(BIND_DN.key, text)?.zip(raw.parsed(BIND_PASSWORD.key, secret)?);
    let filter = raw.parsed(GROUP_FILTER.key, group_filter)?;
    let filter = filter.unwrap_or_else(|| GROUP_FILTER_DEFAULT.to_owned());
    Ok(Some(LdapSettings {
        url: url.into(),
        starttls,
        ca: raw.parsed(LDAP_CA.key, path)?,
        account: account.map(|(dn, password)| ServiceAccount { dn, password: password.0 }),
        users,
        username_attribute,
        groups: raw.parsed(GROUP_BASE.key, dn)?.map(|base| GroupSearch { base, filter }),
    }))
}

fn user_lookup(raw: &RawOptions) -> Result<UserLookup, ConfigError> {
    if let Some(template) = raw.parsed(USER_DN.key, user_dn)? {
        reject(raw, &USER_BASE, "cannot be combined with --ldap-user-dn")?;
        return Ok(UserLookup::Template(template));
    }
    let base = raw.parsed(USER_BASE.key, dn)?.ok_or_else(|| {
        let why = "--ldap-url requires --ldap-user-dn or --ldap-user-base";
        ConfigError::CommandLine(why.to_owned())
    })?;
    let filter = raw.parsed(USER_FILTER.key, user_filter)?;
    let filter = filter.unwrap_or_else(|| USER_FILTER_DEFAULT.to_owned());
    Ok(UserLookup::Search { base, filter })
}

fn check_requirement(
    raw: &RawOptions,
    option: &OptionSpec,
    required: &OptionSpec,
) -> Result<(), ConfigError> {
    if raw.0.contains_key(&required.key) {
        return Ok(());
    }
    reject(raw, option, &format!("requires --{}", required.flag))
}

/// Fails if `option` is set.
fn reject(raw: &RawOptions, option: &OptionSpec, why: &str) -> Result<(), ConfigError> {
    let source = raw.0.get(&option.key).map(|(source, _)| source.clone());
    source.map_or(Ok(()), |source| Err(ConfigError::Value(source, why.to_owned())))
}

fn text(value: &str) -> Result<String, &'static str> {
    if value.is_empty() || value.contains(char::is_control) {
        return Err("must not be empty or have control characters");
    }
    Ok(value.to_owned())
}

/// Parses a URL that has a host, and no credentials, query or fragment.
fn server_url(value: &str) -> Option<Url> {
    let url = Url::parse(value).ok()?;
    let is_bare = url.username().is_empty() && url.password().is_none();
    let is_bare = is_bare && url.query().is_none() && url.fragment().is_none();
    (is_bare && url.host_str().is_some_and(|host| !host.is_empty())).then_some(url)
}

/// Returns the issuer as written, because tokens must have the same text.
fn issuer(value: &str) -> Result<String, &'static str> {
    let invalid = "must be an https:// URL without a user, query or fragment";
    let url = server_url(value).ok_or(invalid)?;
    if url.path().ends_with("/.well-known/openid-configuration") {
        return Err("must be the issuer, without /.well-known/openid-configuration");
    }
    match url.scheme() {
        "https" => text(value),
        "http" if is_loopback(url.host_str()) => text(value),
        "http" => Err("must use https, unless the provider is on loopback"),
        _ => Err(invalid),
    }
}

fn ldap_url(value: &str) -> Result<Url, &'static str> {
    let is_ldap = |url: &Url| matches!(url.scheme(), "ldap" | "ldaps") && url.path().len() <= 1;
    server_url(value).filter(is_ldap).ok_or("must be ldaps://HOST[:PORT] or ldap://HOST[:PORT]")
}

fn dn(value: &str) -> Result<String, &'static str> {
    if value.contains('=') { text(value) } else { Err("must be a DN, such as dc=example,dc=org") }
}

fn user_dn(value: &str) -> Result<String, &'static str> {
    if !value.contains("{user}") || !value.contains('=') {
        return Err("must be a DN with {user}, such as uid={user},ou=people,dc=example,dc=org");
    }
    text(value)
}

fn user_filter(value: &str) -> Result<String, &'static str> {
    if !value.contains("{user}") || value.contains("{dn}") {
        return Err("must contain {user}, and not {dn}");
    }
    check_filter(value).and_then(|()| text(value))
}

fn group_filter(value: &str) -> Result<String, &'static str> {
    if !value.contains("{user}") && !value.contains("{dn}") {
        return Err("must contain {dn} or {user}, or every user would be in every group");
    }
    check_filter(value).and_then(|()| text(value))
}
