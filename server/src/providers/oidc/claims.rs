//! Validation of a token's claims (RFC 7519), and the identity that they state.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use sprawl_core::cluster::access::{
    AccessName, ClientIdentity, Credential, Principal, PrincipalKind,
};
use sprawl_core::ids::NUMBER_MAX;
use sprawl_core::time::WallTime;
use sprawl_server_http::api::codec::decode;

use super::OidcProvider;
use super::token::MALFORMED;
use crate::providers::client::GROUPS_MAX;

/// The allowed difference between the clocks of the provider and the node, in milliseconds.
const LEEWAY_MILLIS: u64 = 60_000;

/// The claims about a token itself, which only its signature can vouch for.
const TOKEN_CLAIMS: [&str; 7] = ["iss", "aud", "azp", "exp", "nbf", "nonce", "cnf"];

const BAD_NAME: &str = "the token's user name is invalid";
const GROUP_OVERAGE: &str = "the provider left the groups out of the token (group overage); have \
     it send only the groups that are assigned to this application";

/// The fields of a JSON object, whose values are decoded only if they are needed.
type Claims<'a> = BTreeMap<String, &'a RawValue>;

pub(super) fn parse(json: &[u8]) -> Result<Claims<'_>, &'static str> {
    decode::parse(json).map_err(|_| MALFORMED)
}

/// Checks the claims of a provider's token, and returns the identity that they state. `prefixes`
/// are those of all named providers. An error quotes no claim, because the signature may not be
/// verified yet.
pub(super) fn identity(
    claims: &Claims<'_>,
    provider: &OidcProvider,
    prefixes: &[String],
    now: WallTime,
) -> Result<ClientIdentity, &'static str> {
    if !strings(claims, &provider.audience_claim).iter().any(|one| provider.has_audience(one)) {
        return Err("the token is for another audience");
    }
    let expires = check_lifetime(claims, now)?;
    if claims.contains_key("cnf") {
        return Err("the token is bound to a key of the client, so it is not a bearer token");
    }
    let prefix = provider.prefix();
    let qualify = |name: String| match &prefix {
        Some(prefix) => Ok(format!("{prefix}{name}")),
        None if prefixes.iter().any(|other| name.starts_with(other)) => {
            Err("the token names a user or group of another provider")
        }
        None => Ok(name),
    };
    let groups = groups(claims, provider)?.into_iter();
    let groups = groups.map(|group| qualify(group).map(|group| format!("oidc-group:{group}")));
    let name = qualify(user_name(claims, &provider.username_claim)?)?;
    let principal = Principal::new(PrincipalKind::Oidc, &name).map_err(|_| BAD_NAME)?;
    let roles = provider.roles_claim.as_deref().map(|claim| roles(claims, claim));
    Ok(ClientIdentity {
        groups: groups.collect::<Result<_, _>>()?,
        roles: roles.unwrap_or_default(),
        expires: Some(expires),
        ..ClientIdentity::new(principal, Credential::External)
    })
}

/// Returns whether a token has every claim from which the provider's identities are made.
pub(super) fn are_complete(claims: &Claims<'_>, provider: &OidcProvider) -> bool {
    let has = |path: &str| find(claims, path).is_some();
    has(&provider.username_claim)
        && has(&provider.groups_claim)
        && provider.roles_claim.as_deref().is_none_or(has)
}

/// Returns whether a token lacks the groups, without which its user must not sign in.
pub(super) fn needs_groups(claims: &Claims<'_>, provider: &OidcProvider) -> bool {
    find(claims, &provider.groups_claim).is_none() && !provider.allows_group_overage
}

/// Adds the claims of a UserInfo response that an ID token lacks.
pub(super) fn merge<'a>(
    claims: &mut Claims<'a>,
    mut user_info: Claims<'a>,
) -> Result<(), &'static str> {
    let subject = string(claims, "sub");
    if subject.is_none() || subject != string(&user_info, "sub") {
        return Err("the provider's UserInfo describes another user than the token");
    }
    // The flag is about the address beside it, and says nothing about another one.
    if let Some(flag) = user_info.remove("email_verified") {
        if !claims.contains_key("email") {
            claims.insert("email_verified".to_owned(), flag);
        } else if string(claims, "email") == string(&user_info, "email") {
            claims.entry("email_verified".to_owned()).or_insert(flag);
        }
    }
    for (name, value) in user_info {
        if !TOKEN_CLAIMS.contains(&name.as_str()) {
            claims.entry(name).or_insert(value);
        }
    }
    Ok(())
}

fn groups(claims: &Claims<'_>, provider: &OidcProvider) -> Result<Vec<String>, &'static str> {
    let claim = &provider.groups_claim;
    let groups = strings(claims, claim);
    // Entra ID replaces a long list with a reference to it or, in the implicit flow, with a flag.
    let is_left_out = find(claims, &format!("_claim_names.{claim}")).is_some()
        || (claim == "groups" && claims.get("hasgroups").is_some_and(|flag| is_true(flag)));
    if groups.is_empty() && is_left_out && !provider.allows_group_overage {
        return Err(GROUP_OVERAGE);
    }
    if groups.len() > GROUPS_MAX {
        return Err("the token has too many groups");
    }
    Ok(groups)
}

/// Returns the values of a claim that are valid role names. Only scopes are separated by spaces:
/// in another claim, `billing admin` must not name the role `admin`.
fn roles(claims: &Claims<'_>, claim: &str) -> Vec<AccessName> {
    let is_separator = |one: char| one == ' ' && matches!(claim, "scope" | "scp");
    let values = strings(claims, claim);
    let names = values.iter().flat_map(|value| value.split(is_separator));
    names.filter_map(|name| name.parse().ok()).collect()
}

/// Returns the time from which the token is invalid, including the leeway.
fn check_lifetime(claims: &Claims<'_>, now: WallTime) -> Result<WallTime, &'static str> {
    // The cast saturates, for negative and for huge numbers.
    let millis = |seconds: &&RawValue| Some((seconds.get().parse::<f64>().ok()? * 1000.0) as u64);
    let expires = claims.get("exp").and_then(millis).ok_or("the token has no expiry time")?;
    let expires = WallTime(expires.saturating_add(LEEWAY_MILLIS).min(NUMBER_MAX));
    if now >= expires {
        return Err("the token has expired");
    }
    let has_begun = |from: u64| from <= now.0.saturating_add(LEEWAY_MILLIS);
    if claims.get("nbf").is_some_and(|from| !millis(from).is_some_and(has_begun)) {
        return Err("the token is not valid yet");
    }
    Ok(expires)
}

fn user_name(claims: &Claims<'_>, claim: &str) -> Result<String, &'static str> {
    let name = string(claims, claim).ok_or("the token lacks the claim that names the user")?;
    // Many providers let users enter any address.
    if claim == "email" && claims.get("email_verified").is_some_and(|flag| !is_true(flag)) {
        return Err("the token's email address is not verified");
    }
    if name.is_empty() { Err(BAD_NAME) } else { Ok(name) }
}

fn is_true(flag: &RawValue) -> bool {
    flag.get().trim_matches('"') == "true"
}

/// Finds a claim by a dotted path. Names may contain dots themselves, as URLs do.
fn find<'a>(claims: &Claims<'a>, path: &str) -> Option<&'a RawValue> {
    let nested = |(dot, _): (usize, &str)| {
        let object: &'a RawValue = claims.get(&path[..dot]).copied()?;
        find(&decode::parse(object.get().as_bytes()).ok()?, &path[dot + 1..])
    };
    claims.get(path).copied().or_else(|| path.match_indices('.').find_map(nested))
}

pub(super) fn string(claims: &Claims<'_>, path: &str) -> Option<String> {
    find(claims, path).and_then(decode::string)
}

/// Returns the strings of a claim that is a string or a list.
fn strings(claims: &Claims<'_>, path: &str) -> Vec<String> {
    find(claims, path).map(decode::strings).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(
        token: &'static str,
        user_info: &'static str,
    ) -> Result<Claims<'static>, &'static str> {
        let mut claims = parse(token.as_bytes())?;
        merge(&mut claims, parse(user_info.as_bytes())?)?;
        Ok(claims)
    }

    #[test]
    fn user_info_only_adds_claims_about_the_user() {
        let user_info = r#"{"sub":"a","name":"other","groups":["sales"],"aud":"x","exp":1}"#;
        let claims = merged(r#"{"sub":"a","name":"ann"}"#, user_info).expect("the same user");
        assert_eq!(strings(&claims, "groups"), ["sales"]);
        assert_eq!(strings(&claims, "name"), ["ann"]);
        assert_eq!(claims.len(), 3);
    }

    #[test]
    fn user_info_of_another_user_is_rejected() {
        assert!(merged(r#"{"sub":"a"}"#, r#"{"sub":"b"}"#).is_err());
        assert!(merged("{}", "{}").is_err());
    }

    #[test]
    fn address_from_user_info_keeps_its_verification() {
        let user_info = r#"{"sub":"a","email":"boss@example.org","email_verified":false}"#;
        for (token, is_accepted) in [
            (r#"{"sub":"a","email_verified":true}"#, false),
            (r#"{"sub":"a","email":"boss@example.org"}"#, false),
            (r#"{"sub":"a","email":"ann@example.org"}"#, true),
        ] {
            let claims = merged(token, user_info).expect("the same user");
            assert_eq!(user_name(&claims, "email").is_ok(), is_accepted, "{token}");
        }
    }
}
