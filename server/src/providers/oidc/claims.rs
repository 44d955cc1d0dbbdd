//! Validation of a token's claims (RFC 7519), and the identity that they state.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use sprawl_core::cluster::access::{
    AccessName, ClientIdentity, Credential, Principal, PrincipalKind,
};
use sprawl_core::ids::NUMBER_MAX;
use sprawl_core::time::WallTime;
use sprawl_server_http::api::codec::decode;

use super::OidcSettings;
use super::token::MALFORMED;
use crate::providers::client::GROUPS_MAX;

/// The allowed difference between the clocks of the provider and the node, in milliseconds.
const LEEWAY_MILLIS: u64 = 60_000;

/// The fields of a JSON object, whose values are decoded only if they are needed.
type Claims<'a> = BTreeMap<String, &'a RawValue>;

/// Checks the claims, and returns the identity that they state. An error quotes no claim, because
/// the signature may not be verified yet.
pub(super) fn identity(
    json: &[u8],
    settings: &OidcSettings,
    now: WallTime,
) -> Result<ClientIdentity, &'static str> {
    let claims: &Claims<'_> = &decode::parse(json).map_err(|_| MALFORMED)?;
    if string(claims, "iss").as_ref() != Some(&settings.issuer) {
        return Err("the token is from another issuer");
    }
    if !strings(claims, "aud").contains(&settings.audience) {
        return Err("the token is for another audience");
    }
    let expires = check_lifetime(claims, now)?;
    if claims.contains_key("cnf") {
        return Err("the token is bound to a key of the client, so it is not a bearer token");
    }
    let groups = strings(claims, &settings.groups_claim).into_iter();
    let groups: Vec<_> = groups.map(|group| format!("oidc-group:{group}")).collect();
    if groups.len() > GROUPS_MAX {
        return Err("the token has too many groups");
    }
    let roles = settings.roles_claim.as_deref().map(|claim| roles(claims, claim));
    Ok(ClientIdentity {
        groups,
        roles: roles.unwrap_or_default(),
        expires: Some(expires),
        ..ClientIdentity::new(principal(claims, &settings.username_claim)?, Credential::External)
    })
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

fn principal(claims: &Claims<'_>, claim: &str) -> Result<Principal, &'static str> {
    let name = string(claims, claim).ok_or("the token lacks the claim that names the user")?;
    // Many providers let users enter any address.
    let is_unverified = |verified: &&RawValue| verified.get().trim_matches('"') != "true";
    if claim == "email" && claims.get("email_verified").is_some_and(is_unverified) {
        return Err("the token's email address is not verified");
    }
    Principal::new(PrincipalKind::Oidc, &name).map_err(|_| "the token's user name is invalid")
}

/// Finds a claim by a dotted path. Names may contain dots themselves, as URLs do.
fn find<'a>(claims: &Claims<'a>, path: &str) -> Option<&'a RawValue> {
    let nested = |(dot, _): (usize, &str)| {
        let object: &'a RawValue = claims.get(&path[..dot]).copied()?;
        find(&decode::parse(object.get().as_bytes()).ok()?, &path[dot + 1..])
    };
    claims.get(path).copied().or_else(|| path.match_indices('.').find_map(nested))
}

fn string(claims: &Claims<'_>, path: &str) -> Option<String> {
    find(claims, path).and_then(decode::string)
}

/// Returns the strings of a claim that is a string or a list.
fn strings(claims: &Claims<'_>, path: &str) -> Vec<String> {
    find(claims, path).map(decode::strings).unwrap_or_default()
}
