//! Token rotation: a new secret for the same id and principal, while earlier ones stay valid.

use serde::{Deserialize, Serialize};

use super::change::AccessRecord;
use super::credential::{ClientIdentity, Credential, SecretHash, Token, TokenId, TokenKind};
use super::policy::AccessPolicy;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The maximum number of replaced secrets of one token that are valid at once.
pub const PREVIOUS_SECRETS_MAX: usize = 16;

/// The state that rotations add to a token. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rotations {
    /// The number of rotations.
    pub count: u64,
    /// The time of the latest one.
    pub latest: WallTime,
    /// The replaced secrets, oldest first, each with the time from which it is invalid.
    pub previous: Vec<(SecretHash, WallTime)>,
}

impl Rotations {
    /// Returns the end of each overlap of `token` that is not over at `now`.
    pub fn overlaps(&self, token: &Token, now: WallTime) -> impl Iterator<Item = WallTime> {
        self.previous.iter().map(|(_, end)| token.cap(*end)).filter(move |end| now < *end)
    }
}

/// The reason why a token cannot be rotated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RotationError {
    /// The token is a session.
    #[error("it is a session, which can only be revoked")]
    Session,
    /// The new secret would never be valid.
    #[error("the new secret would already have expired; set an expiry in the future")]
    Expired,
    /// The token has [`PREVIOUS_SECRETS_MAX`] valid previous secrets.
    #[error("{PREVIOUS_SECRETS_MAX} of its previous secrets are still valid; end their overlap")]
    TooManySecrets,
}

impl Token {
    /// Returns `time`, or the token's expiry if that is earlier.
    pub(super) fn cap(&self, time: WallTime) -> WallTime {
        self.expires.map_or(time, |expires| expires.min(time))
    }
}

impl AccessPolicy {
    /// Returns `token` with a new secret and expiry. The present secret lasts until `overlap_end`.
    ///
    /// Earlier secrets keep their own ends, because after a lost response the clients still use one
    /// of them. Only a rotation without an overlap ends them all.
    ///
    /// # Errors
    ///
    /// Fails for a session, for an expiry in the past, and at the limit of previous secrets.
    pub fn rotate(
        &self,
        token: &Token,
        (hash, expires): (SecretHash, Option<WallTime>),
        overlap_end: WallTime,
        now: WallTime,
    ) -> Result<(Token, Rotations), RotationError> {
        let rotated = Token { hash, expires, ..token.clone() };
        if token.kind == TokenKind::Session {
            return Err(RotationError::Session);
        }
        if rotated.is_expired(now) {
            return Err(RotationError::Expired);
        }
        let earlier = self.rotations(token.id);
        let keeps_earlier = now < overlap_end && !is_planted("rotation-drops-secret-in-use");
        let kept = if keeps_earlier { earlier } else { None };
        let previous: Vec<_> = (kept.into_iter().flat_map(|kept| kept.previous.iter().copied()))
            .chain([(token.hash, overlap_end)])
            // The new expiry must not extend or revive an old secret.
            .map(|(hash, end)| (hash, token.cap(end)))
            .filter(|(_, end)| now < *end)
            .collect();
        if previous.len() > PREVIOUS_SECRETS_MAX {
            return Err(RotationError::TooManySecrets);
        }
        let count = earlier.map_or(0, |earlier| earlier.count).saturating_add(1);
        Ok((rotated, Rotations { count, latest: now, previous }))
    }

    /// Returns the record that stores `token`, and keeps its previous secrets.
    #[must_use]
    pub fn token_record(&self, token: Token) -> AccessRecord {
        match self.rotations(token.id) {
            Some(rotations) => AccessRecord::RotatedToken(token, rotations.clone()),
            None => AccessRecord::Token(token),
        }
    }

    /// Returns the identity of a client that presents a token's present or previous secret. The
    /// secret may have expired; [`permissions`](Self::permissions) checks that.
    #[must_use]
    pub fn identify(&self, id: TokenId, secret: &[u8]) -> Option<ClientIdentity> {
        let token = self.tokens.get(&id)?;
        let previous = self.rotations(id).into_iter().flat_map(|all| &all.previous);
        let mut hashes = std::iter::once(token.hash).chain(previous.map(|(hash, _)| *hash));
        let credential = Credential::TokenSecret(id, hashes.find(|hash| hash.verify(secret))?);
        Some(ClientIdentity { credential, ..token.identity() })
    }

    /// Returns the time from which a token is invalid with the secret in `credential`, if ever. For
    /// a secret that the token no longer has, that time has always passed.
    #[must_use]
    pub fn secret_expiry(&self, token: &Token, credential: Credential) -> Option<WallTime> {
        let Credential::TokenSecret(_, hash) = credential else { return token.expires };
        if hash == token.hash {
            return token.expires;
        }
        let mut previous = self.rotations(token.id).into_iter().flat_map(|all| &all.previous);
        Some(previous.find(|(old, _)| *old == hash).map_or(WallTime(0), |(_, end)| token.cap(*end)))
    }
}
