//! The options of LDAP.

use std::time::Duration;

use reqwest::Url;
use sprawl_server_service::auth::provider_settings::{
    GroupSearch, LdapSettings, ServiceAccount, UserLookup, is_loopback, user_attribute,
};

use super::{check_requirement, reject, server_url, text};
use crate::config::options::{OptionSpec, ValueKind};
use crate::config::security::security_option;
use crate::config::{ConfigError, RawOptions, boolean, path, secret};
use crate::providers::ldap::check_filter;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
const USER_FILTER_DEFAULT: &str = "(uid={user})";
const GROUP_FILTER_DEFAULT: &str = "(|(member={dn})(uniqueMember={dn}))";

pub(super) const LDAP_URL: OptionSpec = security_option(
    ValueKind::List,
    ["ldap-url", "SPRAWL_LDAP_URL"],
    "URLS",
    "Verify passwords with the first of these ldaps:// or ldap:// servers that works; needs \
     --admin-token [default: none]",
);
const TIMEOUT: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-timeout", "SPRAWL_LDAP_TIMEOUT"],
    "DURATION",
    "Try the next address or server if a login takes this long [default: 5s]",
);
const STARTTLS: OptionSpec = OptionSpec {
    is_switch: true,
    ..security_option(
        ValueKind::Text,
        ["ldap-starttls", "SPRAWL_LDAP_STARTTLS"],
        "BOOL",
        "Upgrade ldap:// connections to TLS [default: false]",
    )
};
const PLAINTEXT: OptionSpec = OptionSpec {
    is_switch: true,
    ..security_option(
        ValueKind::Text,
        ["ldap-allow-plaintext", "SPRAWL_LDAP_ALLOW_PLAINTEXT"],
        "BOOL",
        "Allow ldap:// without TLS beyond loopback, which exposes passwords to the network \
     [default: false]",
    )
};
const LDAP_CA: OptionSpec = security_option(
    ValueKind::Path,
    ["ldap-ca", "SPRAWL_LDAP_CA"],
    "FILE",
    "PEM file of the CAs to trust for the directory [default: the system's]",
);
const USER_DN: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-user-dn", "SPRAWL_LDAP_USER_DN"],
    "TEMPLATE",
    "DN to bind as, such as uid={user},ou=people,dc=example,dc=org; or {user}@DOMAIN, with \
     --ldap-user-base [default: none]",
);
const USER_BASE: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-user-base", "SPRAWL_LDAP_USER_BASE"],
    "DN",
    "Search for users below this DN [default: none]",
);
const USER_FILTER: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-user-filter", "SPRAWL_LDAP_USER_FILTER"],
    "FILTER",
    "Filter that finds a user [default: (uid={user})]",
);
const USERNAME_ATTRIBUTE: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-username-attribute", "SPRAWL_LDAP_USERNAME_ATTRIBUTE"],
    "NAME",
    "Attribute that names the principal [default: the first one that is compared with {user}]",
);
const BIND_DN: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-bind-dn", "SPRAWL_LDAP_BIND_DN"],
    "DN",
    "Service account that searches the directory [default: none]",
);
const BIND_PASSWORD: OptionSpec = security_option(
    ValueKind::Secret,
    ["ldap-bind-password", "SPRAWL_LDAP_BIND_PASSWORD"],
    "PASSWORD",
    "Password of the service account; prefer the variable, which does not appear in the \
     process list [default: none]",
);
const GROUP_BASE: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-group-base", "SPRAWL_LDAP_GROUP_BASE"],
    "DN",
    "Search for groups below this DN [default: read the user's memberOf]",
);
const GROUP_FILTER: OptionSpec = security_option(
    ValueKind::Text,
    ["ldap-group-filter", "SPRAWL_LDAP_GROUP_FILTER"],
    "FILTER",
    "Filter that finds a user's groups, by {dn} or {user} [default: \
     (|(member={dn})(uniqueMember={dn}))]",
);

pub(in crate::config::security) const OPTIONS: &[OptionSpec] = &[
    LDAP_URL,
    TIMEOUT,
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
    (USER_FILTER, USER_BASE),
    (GROUP_FILTER, GROUP_BASE),
    (BIND_DN, BIND_PASSWORD),
    (BIND_PASSWORD, BIND_DN),
];

pub(super) fn settings(
    raw: &RawOptions,
    warnings: &mut Vec<String>,
) -> Result<Option<LdapSettings>, ConfigError> {
    OPTIONS.iter().try_for_each(|option| check_requirement(raw, option, &LDAP_URL))?;
    for (option, required) in REQUIREMENTS {
        check_requirement(raw, option, required)?;
    }
    let Some(urls) = raw.parsed(LDAP_URL.key, ldap_urls)? else { return Ok(None) };
    let starttls = raw.parsed(STARTTLS.key, boolean)?.unwrap_or(false);
    let allows_plaintext = raw.parsed(PLAINTEXT.key, boolean)?.unwrap_or(false);
    let plain: Vec<_> = urls.iter().filter(|url| url.scheme() == "ldap").collect();
    if plain.is_empty() && starttls {
        reject(raw, &STARTTLS, "requires an ldap:// URL; ldaps:// already uses TLS")?;
    }
    if plain.len() == urls.len() && !starttls {
        reject(raw, &LDAP_CA, "requires an ldaps:// URL or --ldap-starttls")?;
    }
    if !starttls {
        let exposure = "passwords cross the network unencrypted; use ldaps:// or --ldap-starttls";
        match (plain.iter().all(|url| is_loopback(url.host_str())), allows_plaintext) {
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
        url: urls.iter().map(Url::as_str).collect::<Vec<_>>().join(","),
        starttls,
        ca: raw.parsed(LDAP_CA.key, path)?,
        account: account.map(|(dn, password)| ServiceAccount { dn, password: password.0 }),
        users,
        username_attribute,
        groups: raw.parsed(GROUP_BASE.key, dn)?.map(|base| GroupSearch { base, filter }),
        timeout: raw.parsed(TIMEOUT.key, timeout)?.unwrap_or(TIMEOUT_DEFAULT),
        logon_name: raw.parsed(USER_DN.key, user_dn)?.filter(|name| is_logon_name(name)),
    }))
}

fn user_lookup(raw: &RawOptions) -> Result<UserLookup, ConfigError> {
    let default = match raw.parsed(USER_DN.key, user_dn)? {
        Some(name) if is_logon_name(&name) => {
            check_requirement(raw, &USER_DN, &USER_BASE)?;
            match name.contains('@') {
                true => format!("(|(sAMAccountName={{user}})(userPrincipalName={name}))"),
                false => "(sAMAccountName={user})".to_owned(),
            }
        }
        Some(template) => {
            reject(raw, &USER_BASE, "cannot be combined with a DN in --ldap-user-dn")?;
            return Ok(UserLookup::Template(template));
        }
        None => USER_FILTER_DEFAULT.to_owned(),
    };
    let base = raw.parsed(USER_BASE.key, dn)?.ok_or_else(|| {
        let why = "--ldap-url requires --ldap-user-dn or --ldap-user-base";
        ConfigError::CommandLine(why.to_owned())
    })?;
    let filter = raw.parsed(USER_FILTER.key, user_filter)?.unwrap_or(default);
    Ok(UserLookup::Search { base, filter })
}

/// Returns whether a template is `{user}@DOMAIN` or `DOMAIN\{user}`, as Active Directory has them.
fn is_logon_name(template: &str) -> bool {
    let domain = template.strip_prefix("{user}@").or_else(|| template.strip_suffix("\\{user}"));
    let is_allowed = |one: char| one.is_alphanumeric() || ".-_".contains(one);
    domain.is_some_and(|domain| !domain.is_empty() && domain.chars().all(is_allowed))
}

fn timeout(value: &str) -> Result<Duration, &'static str> {
    let parsed = sprawl_server_formats::duration::parse(value).ok();
    let valid = parsed.filter(|timeout| !timeout.is_zero() && *timeout <= TIMEOUT_MAX);
    valid.ok_or("must be a duration above 0 and of at most 1m, such as 5s")
}

/// Parses a list. OpenLDAP's tools separate URLs by spaces, so that works too.
fn ldap_urls(value: &str) -> Result<Vec<Url>, &'static str> {
    let urls = value.split([',', ' ']).filter(|one| !one.is_empty()).map(ldap_url);
    let urls = urls.collect::<Result<Vec<_>, _>>()?;
    if urls.is_empty() { Err("must not be empty") } else { Ok(urls) }
}

fn ldap_url(value: &str) -> Result<Url, &'static str> {
    let is_ldap = |url: &Url| matches!(url.scheme(), "ldap" | "ldaps") && url.path().len() <= 1;
    server_url(value).filter(is_ldap).ok_or("must be ldaps://HOST[:PORT] or ldap://HOST[:PORT]")
}

fn dn(value: &str) -> Result<String, &'static str> {
    if value.contains('=') { text(value) } else { Err("must be a DN, such as dc=example,dc=org") }
}

fn user_dn(value: &str) -> Result<String, &'static str> {
    let is_dn = value.contains("{user}") && value.contains('=');
    if !is_dn && !is_logon_name(value) {
        return Err("must be a DN with {user}, such as uid={user},o=example, or {user}@DOMAIN");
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
