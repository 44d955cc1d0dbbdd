//! The compact form of a signed JSON Web Token (RFC 7515).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::api::codec::decode;

/// The maximum length of a token in bytes.
const TOKEN_BYTES_MAX: usize = 32 << 10;
pub(super) const MALFORMED: &str = "the token is not a signed JSON Web Token";

/// The supported signature algorithms. All are asymmetric: `none` and HMAC do not parse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Algorithm {
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    Ed25519,
}

impl Algorithm {
    pub(super) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "RS256" => Self::Rs256,
            "RS384" => Self::Rs384,
            "RS512" => Self::Rs512,
            "PS256" => Self::Ps256,
            "PS384" => Self::Ps384,
            "PS512" => Self::Ps512,
            "ES256" => Self::Es256,
            "ES384" => Self::Es384,
            "EdDSA" | "Ed25519" => Self::Ed25519,
            _ => return None,
        })
    }
}

/// A parsed token whose signature is not verified yet.
pub(super) struct SignedToken<'a> {
    pub(super) algorithm: Algorithm,
    pub(super) key_id: Option<String>,
    /// The JSON text of the claims.
    pub(super) claims: Vec<u8>,
    /// The encoded header and claims, which the signature covers.
    pub(super) message: &'a [u8],
    pub(super) signature: Vec<u8>,
}

/// The header. Fields that carry or locate a key (`jwk`, `jku`, `x5u`) are never read.
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    typ: Option<String>,
    crit: Option<IgnoredAny>,
}

impl<'a> SignedToken<'a> {
    /// Parses a token. An error quotes nothing of it.
    pub(super) fn parse(text: &'a str) -> Result<Self, &'static str> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err("the token is too long");
        }
        let (message, signature) = text.rsplit_once('.').ok_or(MALFORMED)?;
        let (header, claims) = message.split_once('.').ok_or(MALFORMED)?;
        let header: Header = decode::parse(&decode_part(header)?).map_err(|_| MALFORMED)?;
        let algorithm =
            Algorithm::named(&header.alg).ok_or("the token's algorithm is not supported")?;
        if header.crit.is_some() {
            return Err("the token's header has a critical extension");
        }
        // Providers sign other things with the same keys, such as `logout+jwt`.
        let kind = header.typ.unwrap_or_default().to_ascii_lowercase();
        if kind.ends_with("+jwt") && kind.trim_start_matches("application/") != "at+jwt" {
            return Err("the token is neither an access token nor an ID token");
        }
        Ok(Self {
            algorithm,
            key_id: header.kid,
            claims: decode_part(claims)?,
            message: message.as_bytes(),
            signature: decode_part(signature)?,
        })
    }
}

fn decode_part(part: &str) -> Result<Vec<u8>, &'static str> {
    URL_SAFE_NO_PAD.decode(part).map_err(|_| MALFORMED)
}
