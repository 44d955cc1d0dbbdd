//! A provider's public keys (RFC 7517), and the verification of signatures with them.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::token::{Algorithm, SignedToken};
use crate::api::codec::decode;

/// The maximum number of signing keys that a provider may publish.
const KEYS_MAX: usize = 100;
/// The first byte of an uncompressed elliptic curve point (SEC 1).
const UNCOMPRESSED_POINT: u8 = 4;

/// The reason why a signature is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SignatureError {
    /// Newer keys may verify the token.
    #[error("the token is not signed with a key of the provider")]
    UnknownKey,
    #[error("the token's signature is invalid, or its algorithm is not that of the key")]
    Invalid,
}

/// The signing keys of a provider.
#[derive(Default, PartialEq, Eq)]
pub(super) struct KeySet(Vec<SigningKey>);

#[derive(PartialEq, Eq)]
struct SigningKey {
    id: Option<String>,
    /// The only algorithm allowed, if the provider names one. The key's type limits it anyway.
    algorithm: Option<Algorithm>,
    public: PublicKey,
}

#[derive(PartialEq, Eq)]
enum PublicKey {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    P256(Vec<u8>),
    P384(Vec<u8>),
    Ed25519(Vec<u8>),
}

/// A published key set. Each key is decoded apart, so that an unusual one spoils no others.
#[derive(Deserialize)]
struct PublishedKeys<'a> {
    #[serde(borrow)]
    keys: Vec<&'a RawValue>,
}

/// A published key.
#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

impl KeySet {
    /// Reads a key set. Skips keys of other types or purposes, as RFC 7517 requires.
    pub(super) fn parse(json: &[u8]) -> Result<Self, String> {
        let PublishedKeys { keys } = decode::parse(json).map_err(|_| "its key set is invalid")?;
        let keys: Vec<_> = keys.into_iter().filter_map(SigningKey::parse).collect();
        if keys.len() > KEYS_MAX {
            return Err(format!("the key set has more than {KEYS_MAX} signing keys"));
        }
        Ok(Self(keys))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Verifies a token with the key that it names, or with any key if it names none.
    pub(super) fn verify(&self, token: &SignedToken<'_>) -> Result<(), SignatureError> {
        let is_candidate = |key: &&SigningKey| token.key_id.is_none() || key.id == token.key_id;
        let mut candidates = self.0.iter().filter(is_candidate).peekable();
        let names_known_key = token.key_id.is_some() && candidates.peek().is_some();
        if candidates.any(|key| key.has_signed(token)) {
            return Ok(());
        }
        Err(if names_known_key { SignatureError::Invalid } else { SignatureError::UnknownKey })
    }
}

impl SigningKey {
    fn parse(json: &RawValue) -> Option<Self> {
        let key: Jwk = decode::parse(json.get().as_bytes()).ok()?;
        let may_verify = |operations: Vec<String>| operations.iter().any(|one| one == "verify");
        let is_for_signatures = key.purpose.is_none_or(|purpose| purpose == "sig")
            && key.key_ops.is_none_or(may_verify);
        if !is_for_signatures {
            return None;
        }
        let bytes = |text: Option<String>| URL_SAFE_NO_PAD.decode(text?.trim_end_matches('=')).ok();
        // Some providers write a sign byte, which ring rejects.
        let integer = |text: Option<String>| -> Option<Vec<u8>> {
            Some(bytes(text)?.into_iter().skip_while(|byte| *byte == 0).collect())
        };
        let point = |x, y| Some([vec![UNCOMPRESSED_POINT], bytes(x)?, bytes(y)?].concat());
        let public = match (key.kty.as_str(), key.crv.as_deref()) {
            ("RSA", _) => PublicKey::Rsa { modulus: integer(key.n)?, exponent: integer(key.e)? },
            ("EC", Some("P-256")) => PublicKey::P256(point(key.x, key.y)?),
            ("EC", Some("P-384")) => PublicKey::P384(point(key.x, key.y)?),
            ("OKP", Some("Ed25519")) => PublicKey::Ed25519(bytes(key.x)?),
            _ => return None,
        };
        let algorithm = match key.alg {
            Some(name) => Some(Algorithm::named(&name)?),
            None => None,
        };
        Some(Self { id: key.kid, algorithm, public })
    }

    fn has_signed(&self, token: &SignedToken<'_>) -> bool {
        if self.algorithm.is_some_and(|algorithm| algorithm != token.algorithm) {
            return false;
        }
        let verifies = |algorithm: &'static dyn VerificationAlgorithm, key: &[u8]| {
            UnparsedPublicKey::new(algorithm, key).verify(token.message, &token.signature).is_ok()
        };
        match (&self.public, token.algorithm) {
            (PublicKey::Rsa { modulus, exponent }, algorithm) => {
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                rsa_parameters(algorithm).is_some_and(|parameters| {
                    key.verify(parameters, token.message, &token.signature).is_ok()
                })
            }
            (PublicKey::P256(key), Algorithm::Es256) => {
                verifies(&signature::ECDSA_P256_SHA256_FIXED, key)
            }
            (PublicKey::P384(key), Algorithm::Es384) => {
                verifies(&signature::ECDSA_P384_SHA384_FIXED, key)
            }
            (PublicKey::Ed25519(key), Algorithm::Ed25519) => verifies(&signature::ED25519, key),
            (PublicKey::P256(_) | PublicKey::P384(_) | PublicKey::Ed25519(_), _) => false,
        }
    }
}

fn rsa_parameters(algorithm: Algorithm) -> Option<&'static signature::RsaParameters> {
    match algorithm {
        Algorithm::Rs256 => Some(&signature::RSA_PKCS1_2048_8192_SHA256),
        Algorithm::Rs384 => Some(&signature::RSA_PKCS1_2048_8192_SHA384),
        Algorithm::Rs512 => Some(&signature::RSA_PKCS1_2048_8192_SHA512),
        Algorithm::Ps256 => Some(&signature::RSA_PSS_2048_8192_SHA256),
        Algorithm::Ps384 => Some(&signature::RSA_PSS_2048_8192_SHA384),
        Algorithm::Ps512 => Some(&signature::RSA_PSS_2048_8192_SHA512),
        Algorithm::Es256 | Algorithm::Es384 | Algorithm::Ed25519 => None,
    }
}
