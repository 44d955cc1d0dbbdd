//! The options of OpenID Connect.

use std::collections::BTreeMap;

use reqwest::Url;
use sprawl_server_service::auth::provider_settings::{KeySource, OidcProvider, is_loopback};
use sprawl_server_service::auth::sign_on::OidcClient;

use super::{check_requirement, reject, server_url, text};
use crate::config::options::{OptionSpec, ValueKind};
use crate::config::security::security_option;
use crate::config::{ConfigError, RawOptions, Source, boolean, path};

/// The maximum length of a provider's name in bytes.
const NAME_BYTES_MAX: usize = 32;

pub(super) const ISSUER: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-issuer", "SPRAWL_OIDC_ISSUER"],
    "URL",
    "Accept tokens of this OpenID Connect provider; needs --admin-token [default: none]",
);
const AUDIENCE: OptionSpec = security_option(
    ValueKind::List,
    ["oidc-audience", "SPRAWL_OIDC_AUDIENCE"],
    "NAMES",
    "Audiences, of which a token must name one; required with --oidc-issuer",
);
const AUDIENCE_CLAIM: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-audience-claim", "SPRAWL_OIDC_AUDIENCE_CLAIM"],
    "CLAIM",
    "Claim that names the audience, such as client_id [default: aud]",
);
const OIDC_CA: OptionSpec = security_option(
    ValueKind::Path,
    ["oidc-ca", "SPRAWL_OIDC_CA"],
    "FILE",
    "PEM file of the CAs to trust for the provider [default: the system's]",
);
const USERNAME_CLAIM: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-username-claim", "SPRAWL_OIDC_USERNAME_CLAIM"],
    "CLAIM",
    "Claim that names the principal [default: sub]",
);
const GROUPS_CLAIM: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-groups-claim", "SPRAWL_OIDC_GROUPS_CLAIM"],
    "CLAIM",
    "Claim that lists the groups; dots select nested claims [default: groups]",
);
const ROLES_CLAIM: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-roles-claim", "SPRAWL_OIDC_ROLES_CLAIM"],
    "CLAIM",
    "Claim whose values are role names, which lets the provider assign any role [default: \
     none]",
);
const GROUP_OVERAGE: OptionSpec = OptionSpec {
    is_switch: true,
    ..security_option(
        ValueKind::Text,
        ["oidc-allow-group-overage", "SPRAWL_OIDC_ALLOW_GROUP_OVERAGE"],
        "BOOL",
        "Accept a user without groups if the provider left them out of the token, or its UserInfo \
         fails. Such a user escapes the denials of groups [default: false]",
    )
};
const JWKS_URL: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-jwks-url", "SPRAWL_OIDC_JWKS_URL"],
    "URL",
    "Fetch the signing keys from this URL [default: use discovery]",
);
const JWKS_FILE: OptionSpec = security_option(
    ValueKind::Path,
    ["oidc-jwks-file", "SPRAWL_OIDC_JWKS_FILE"],
    "FILE",
    "Read the signing keys from this file [default: use discovery]",
);
const TOKEN_FILE: OptionSpec = security_option(
    ValueKind::Path,
    ["oidc-token-file", "SPRAWL_OIDC_TOKEN_FILE"],
    "FILE",
    "File with a bearer token for discovery and for the signing keys [default: none]",
);
const CLIENT_ID: OptionSpec = security_option(
    ValueKind::Text,
    ["oidc-client-id", "SPRAWL_OIDC_CLIENT_ID"],
    "ID",
    "Offer single sign-on in the console, as this client of the provider [default: none]",
);
const CLIENT_SECRET_FILE: OptionSpec = security_option(
    ValueKind::Path,
    ["oidc-client-secret-file", "SPRAWL_OIDC_CLIENT_SECRET_FILE"],
    "FILE",
    "File with the secret of that client, unless it is a public client [default: none]",
);
const SCOPES: OptionSpec = security_option(
    ValueKind::List,
    ["oidc-scopes", "SPRAWL_OIDC_SCOPES"],
    "SCOPES",
    "Scopes that single sign-on requests besides openid [default: profile,email]",
);
pub(super) const PROVIDER: OptionSpec = security_option(
    ValueKind::List,
    ["oidc-provider", "SPRAWL_OIDC_PROVIDER"],
    "PROVIDERS",
    "Further providers, each as 'NAME issuer=URL audience=NAME', with any other --oidc-* option \
     as KEY=VALUE [default: none]",
);

pub(in crate::config::security) const OPTIONS: &[OptionSpec] = &[
    ISSUER,
    AUDIENCE,
    AUDIENCE_CLAIM,
    OIDC_CA,
    USERNAME_CLAIM,
    GROUPS_CLAIM,
    ROLES_CLAIM,
    GROUP_OVERAGE,
    JWKS_URL,
    JWKS_FILE,
    TOKEN_FILE,
    CLIENT_ID,
    CLIENT_SECRET_FILE,
    SCOPES,
    PROVIDER,
];

/// A mistake in one item of `--oidc-provider`.
#[derive(Debug, thiserror::Error)]
enum ItemError {
    #[error(
        "must be 'NAME issuer=URL audience=NAME [KEY=VALUE ...]', and the name must have 1 to \
         {NAME_BYTES_MAX} lower-case letters, digits and '-'; repeat audience= for more audiences"
    )]
    Form,
    #[error("unknown key {0:?}; the keys are the --oidc-* options without that prefix")]
    UnknownKey(String),
    #[error("the key {0:?} is given twice")]
    RepeatedKey(String),
    #[error(transparent)]
    Value(#[from] ConfigError),
}

/// Returns the provider of `--oidc-issuer`, and then the named ones.
pub(super) fn providers(raw: &RawOptions) -> Result<Vec<OidcProvider>, ConfigError> {
    let mut all: Vec<_> = provider(raw)?.into_iter().collect();
    let Some((source, items)) = raw.0.get(&PROVIDER.key) else { return Ok(all) };
    let invalid = |why: String| ConfigError::Value(source.clone(), why);
    for (number, item) in (1..).zip(items.split_terminator(',')) {
        all.push(named_provider(item).map_err(|error| invalid(format!("item {number}: {error}")))?);
    }
    if let Some(duplicate) = OidcProvider::first_duplicate(&all) {
        let issuer = &duplicate.issuer;
        return Err(invalid(format!("{issuer} has the name or the issuer of another provider")));
    }
    Ok(all)
}

/// Returns the options that describe one provider.
fn provider_options() -> impl Iterator<Item = &'static OptionSpec> {
    OPTIONS.iter().filter(|option| option.key != PROVIDER.key)
}

fn named_provider(item: &str) -> Result<OidcProvider, ItemError> {
    let is_name = |name: &&str| {
        name.len() <= NAME_BYTES_MAX
            && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    let mut words = item.split_whitespace();
    let name = words.next().filter(is_name).ok_or(ItemError::Form)?;
    let mut raw = RawOptions(BTreeMap::new());
    for word in words {
        let (key, value) = word.split_once('=').ok_or(ItemError::Form)?;
        let flag = format!("oidc-{}", key.replace('_', "-"));
        let option = provider_options().find(|option| option.flag == flag);
        let option = option.ok_or_else(|| ItemError::UnknownKey(key.to_owned()))?;
        match raw.0.get_mut(&option.key) {
            None => raw.set_if_absent(option.key, Source::Flag(option.flag), value.to_owned()),
            Some((_, list)) if [AUDIENCE.key, SCOPES.key].contains(&option.key) => {
                list.extend([",", value]);
            }
            Some(_) => return Err(ItemError::RepeatedKey(key.to_owned())),
        }
    }
    let mut provider = provider(&raw)?.ok_or(ItemError::Form)?;
    provider.name = Some(name.to_owned());
    Ok(provider)
}

fn provider(raw: &RawOptions) -> Result<Option<OidcProvider>, ConfigError> {
    provider_options().try_for_each(|option| check_requirement(raw, option, &ISSUER))?;
    check_requirement(raw, &ISSUER, &AUDIENCE)?;
    let issuer = raw.parsed(ISSUER.key, issuer)?;
    let Some((issuer, audience)) = issuer.zip(raw.parsed(AUDIENCE.key, audiences)?) else {
        return Ok(None);
    };
    let keys = key_source(raw, &issuer)?;
    Ok(Some(OidcProvider {
        name: None,
        issuer,
        audience,
        ca: raw.parsed(OIDC_CA.key, path)?,
        username_claim: raw.parsed(USERNAME_CLAIM.key, text)?.unwrap_or_else(|| "sub".to_owned()),
        groups_claim: raw.parsed(GROUPS_CLAIM.key, text)?.unwrap_or_else(|| "groups".to_owned()),
        roles_claim: raw.parsed(ROLES_CLAIM.key, text)?,
        keys,
        client: client(raw)?,
        token_file: raw.parsed(TOKEN_FILE.key, path)?,
        allows_group_overage: raw.parsed(GROUP_OVERAGE.key, boolean)?.unwrap_or(false),
        audience_claim: raw.parsed(AUDIENCE_CLAIM.key, text)?.unwrap_or_else(|| "aud".to_owned()),
    }))
}

fn client(raw: &RawOptions) -> Result<Option<OidcClient>, ConfigError> {
    check_requirement(raw, &CLIENT_SECRET_FILE, &CLIENT_ID)?;
    check_requirement(raw, &SCOPES, &CLIENT_ID)?;
    let Some(id) = raw.parsed(CLIENT_ID.key, text)? else { return Ok(None) };
    let secret_file = raw.parsed(CLIENT_SECRET_FILE.key, path)?;
    let list = raw.parsed(SCOPES.key, text)?.unwrap_or_else(|| "profile,email".to_owned());
    let scopes = list.split([',', ' ']).filter(|scope| !["", "openid"].contains(scope));
    Ok(Some(OidcClient { id, secret_file, scopes: scopes.map(str::to_owned).collect() }))
}

fn key_source(raw: &RawOptions, issuer: &str) -> Result<KeySource, ConfigError> {
    if let Some(file) = raw.parsed(JWKS_FILE.key, path)? {
        for option in [&JWKS_URL, &TOKEN_FILE, &OIDC_CA] {
            reject(raw, option, "cannot be combined with --oidc-jwks-file")?;
        }
        return Ok(KeySource::File(file));
    }
    let url = raw.parsed(JWKS_URL.key, jwks_url)?;
    if !url.as_deref().unwrap_or(issuer).to_ascii_lowercase().starts_with("https:") {
        reject(raw, &OIDC_CA, "requires an https:// issuer or --oidc-jwks-url")?;
    }
    Ok(url.map_or(KeySource::Discovery, KeySource::Url))
}

fn audiences(value: &str) -> Result<String, &'static str> {
    value.split(',').try_for_each(|one| text(one.trim()).map(drop))?;
    Ok(value.to_owned())
}

/// Returns the issuer as written, because tokens must have the same text.
fn issuer(value: &str) -> Result<String, &'static str> {
    if value.split(',').skip(1).any(|rest| rest.contains("://")) {
        return Err("must be one URL; add further issuers with --oidc-provider");
    }
    let url =
        server_url(value).ok_or("must be an https:// URL without a user, query or fragment")?;
    if url.path().ends_with("/.well-known/openid-configuration") {
        return Err("must be the issuer, without /.well-known/openid-configuration");
    }
    check_scheme(&url).and_then(|()| text(value))
}

fn jwks_url(value: &str) -> Result<String, &'static str> {
    // Some providers select the keys by a query.
    let url = server_url(value.split_once('?').map_or(value, |(url, _)| url));
    check_scheme(&url.ok_or("must be an https:// URL without a user or fragment")?)?;
    text(value)
}

fn check_scheme(url: &Url) -> Result<(), &'static str> {
    match url.scheme() {
        "https" => Ok(()),
        "http" if is_loopback(url.host_str()) => Ok(()),
        _ => Err("must use https, unless the provider is on loopback"),
    }
}
