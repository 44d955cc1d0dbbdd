//! The compact form of a signed JSON Web Token (RFC 7515).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm;
use serde::Deserialize;
use serde::de::IgnoredAny;
use sprawl_server_http::api::codec::decode;

/// The maximum length of a token in bytes.
const TOKEN_BYTES_MAX: usize = 32 << 10;
pub(super) const MALFORMED: &str = "the token is not a signed JSON Web Token";

/// Returns the algorithm with this name, if it is asymmetric: `none` and HMAC are not supported.
pub(super) fn signature_algorithm(name: &str) -> Option<Algorithm> {
    let algorithm = if name == "Ed25519" { Algorithm::EdDSA } else { name.parse().ok()? };
    let is_hmac = matches!(algorithm, Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512);
    (!is_hmac).then_some(algorithm)
}

/// A parsed token whose signature is not verified yet.
pub(super) struct SignedToken<'a> {
    pub(super) algorithm: Algorithm,
    pub(super) key_id: Option<String>,
    /// The JSON text of the claims.
    pub(super) claims: Vec<u8>,
    /// The encoded header and claims, which the signature covers.
    pub(super) message: &'a [u8],
    pub(super) signature: &'a str,
}

/// The header. Fields that carry or locate a key (`jwk`, `jku`, `x5u`) are never read.
///
/// The header type of `jsonwebtoken` ignores `crit`, and rejects the algorithm name `Ed25519`.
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
            signature_algorithm(&header.alg).ok_or("the token's algorithm is not supported")?;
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
            signature: decode_part(signature).map(|_| signature)?,
        })
    }
}

fn decode_part(part: &str) -> Result<Vec<u8>, &'static str> {
    URL_SAFE_NO_PAD.decode(part).map_err(|_| MALFORMED)
}
