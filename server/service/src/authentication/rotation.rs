//! Rotates API tokens, and ends the overlap of their previous secrets.

use std::time::Duration;

use sprawl_core::cluster::access::{
    AccessName, AccessPolicy, AccessRecord, Rotations, SecretHash, Token,
};

use super::Authentication;
use super::tokens::{Expiry, IssuedToken, find};
use crate::auth::token;
use crate::{Caller, ServiceError};

/// The time for which a replaced secret stays valid, unless the request names one.
const OVERLAP_DEFAULT: Duration = Duration::from_secs(24 * 3_600);
/// The longest overlap in days.
const OVERLAP_DAYS_MAX: u64 = 365;

/// The options of a rotation.
#[derive(Clone, Copy, Debug, Default)]
pub struct RotationOptions {
    /// The time for which the replaced secret stays valid.
    pub overlap: Option<Duration>,
    /// The token's new expiry; `None` keeps it.
    pub expiry: Option<Expiry>,
    /// The number of rotations that the token must have had.
    pub if_rotations: Option<u64>,
}

impl Authentication<'_> {
    /// Gives an API token a new secret. Its id, principal and roles stay.
    pub async fn rotate_token(
        self,
        caller: &Caller,
        key: &AccessName,
        options: RotationOptions,
    ) -> Result<(IssuedToken, Rotations), ServiceError> {
        let view = self.view_as_admin(caller).await?;
        let overlap = options.overlap.unwrap_or(OVERLAP_DEFAULT);
        if overlap > Duration::from_secs(OVERLAP_DAYS_MAX * 24 * 3_600) {
            let rule = format!("must be at most {OVERLAP_DAYS_MAX} days");
            return Err(ServiceError::invalid("overlap", rule));
        }
        let expected = options.if_rotations.unwrap_or(count(view.settings.access(), key)?);
        self.edit_as_admin(caller, |policy| {
            let old = find_after(policy, key, expected)?;
            let now = self.service.now();
            let secret = self.generate_secret();
            let expires = options.expiry.map_or(old.expires, |expiry| expiry.time(now));
            let new = (SecretHash::of(secret.as_bytes()), expires);
            let rotated = policy.rotate(old, new, Expiry::after(now, overlap), now);
            let (token, rotations) = rotated.map_err(|error| {
                ServiceError::Conflict(format!("token '{key}' cannot be rotated: {error}"))
            })?;
            let record = AccessRecord::RotatedToken(token.clone(), rotations.clone());
            let text = token::format(token.id, &secret);
            Ok((record.into(), (IssuedToken { token, text }, rotations)))
        })
        .await
    }

    /// Revokes every secret of a token except the newest.
    pub async fn end_token_overlap(
        self,
        caller: &Caller,
        key: &AccessName,
    ) -> Result<Token, ServiceError> {
        let expected = count(self.view_as_admin(caller).await?.settings.access(), key)?;
        self.edit_as_admin(caller, |policy| {
            let token = find_after(policy, key, expected)?;
            let mut record = policy.token_record(token.clone());
            if let AccessRecord::RotatedToken(_, rotations) = &mut record {
                rotations.previous.clear();
            }
            Ok((record.into(), token.clone()))
        })
        .await
    }

    /// Returns the number of tokens that have a valid previous secret.
    pub fn tokens_in_overlap(self) -> u64 {
        let view = self.service.view();
        let now = self.service.now();
        let policy = view.settings.access();
        let overlap = |token: &Token| policy.rotations(token.id)?.overlaps(token, now).next();
        policy.tokens.values().filter(|token| overlap(token).is_some()).count() as u64
    }
}

fn count(policy: &AccessPolicy, key: &AccessName) -> Result<u64, ServiceError> {
    Ok(policy.rotations(find(policy, key)?.id).map_or(0, |rotations| rotations.count))
}

/// Returns a token that has had `expected` rotations. A request that another rotation overtakes
/// must fail, or it would replace the secret that was just handed out.
fn find_after<'a>(
    policy: &'a AccessPolicy,
    key: &AccessName,
    expected: u64,
) -> Result<&'a Token, ServiceError> {
    match count(policy, key)? {
        actual if actual == expected => Ok(find(policy, key)?),
        actual => Err(ServiceError::Conflict(format!(
            "token '{key}' has had {actual} rotations, not {expected}; if no one has its newest \
             secret, rotate it again"
        ))),
    }
}
