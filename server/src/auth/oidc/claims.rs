//! Validation of a token's claims (RFC 7519), and the identity that they state.

use serde_json::Value;
use sprawl_core::cluster::access::{
    AccessName, ClientIdentity, Credential, Principal, PrincipalKind,
};
use sprawl_core::ids::NUMBER_MAX;
use sprawl_core::time::WallTime;

use super::OidcSettings;
use crate::auth::provider::GROUPS_MAX;

/// The allowed difference between the clocks of the provider and the node, in milliseconds.
const LEEWAY_MILLIS: u64 = 60_000;

/// Checks the claims, and returns the identity that they state. An error quotes no claim, because
/// the signature may not be verified yet.
pub(super) fn identity(
    claims: &Value,
    settings: &OidcSettings,
    now: WallTime,
) -> Result<ClientIdentity, &'static str> {
    if claims["iss"].as_str() != Some(settings.issuer.as_str()) {
        return Err("the token is from another issuer");
    }
    if !strings(claims.get("aud")).any(|audience| audience == settings.audience) {
        return Err("the token is for another audience");
    }
    let expires = check_lifetime(claims, now)?;
    if claims.get("cnf").is_some() {
        return Err("the token is bound to a key of the client, so it is not a bearer token");
    }
    let groups = strings(find(claims, &settings.groups_claim));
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
fn roles(claims: &Value, claim: &str) -> Vec<AccessName> {
    let is_separator = |one: char| one == ' ' && matches!(claim, "scope" | "scp");
    let names = strings(find(claims, claim)).flat_map(|value| value.split(is_separator));
    names.filter_map(|name| name.parse().ok()).collect()
}

/// Returns the time from which the token is invalid, including the leeway.
fn check_lifetime(claims: &Value, now: WallTime) -> Result<WallTime, &'static str> {
    // The cast saturates, for negative and for huge numbers.
    let millis = |seconds: &Value| seconds.as_f64().map(|seconds| (seconds * 1000.0) as u64);
    let expires = millis(&claims["exp"]).ok_or("the token has no expiry time")?;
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

fn principal(claims: &Value, claim: &str) -> Result<Principal, &'static str> {
    let name = find(claims, claim).and_then(Value::as_str);
    let name = name.ok_or("the token lacks the claim that names the user")?;
    // Many providers let users enter any address.
    let is_unverified = |verified: &Value| verified != true && verified != "true";
    if claim == "email" && claims.get("email_verified").is_some_and(is_unverified) {
        return Err("the token's email address is not verified");
    }
    Principal::new(PrincipalKind::Oidc, name).map_err(|_| "the token's user name is invalid")
}

/// Finds a claim by a dotted path. Names may contain dots themselves, as URLs do.
fn find<'a>(claims: &'a Value, path: &str) -> Option<&'a Value> {
    let nested = |(dot, _): (usize, &str)| find(claims.get(&path[..dot])?, &path[dot + 1..]);
    claims.get(path).or_else(|| path.match_indices('.').find_map(nested))
}

/// Returns the strings of a claim that is a string or a list.
fn strings(claim: Option<&Value>) -> impl Iterator<Item = &str> {
    let list = claim.and_then(Value::as_array).into_iter().flatten();
    claim.into_iter().chain(list).filter_map(Value::as_str)
}
