//! A provider's public keys (RFC 7517), and the verification of signatures with them.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm::{
    self, ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512,
};
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, KeyOperations, PublicKeyUse};
use jsonwebtoken::{DecodingKey, crypto};
use serde::Deserialize;
use serde_json::value::RawValue;
use sprawl_server_http::api::codec::decode;

use super::error::FetchError;
use super::token::{SignedToken, signature_algorithm};

/// The maximum number of signing keys that a provider may publish.
const KEYS_MAX: usize = 100;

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
    public: AlgorithmParameters,
}

/// A published key set. Each key is decoded apart, so that an unusual one spoils no others.
#[derive(Deserialize)]
struct PublishedKeys<'a> {
    #[serde(borrow)]
    keys: Vec<&'a RawValue>,
}

/// A published key. The `Jwk` of `jsonwebtoken` rejects the algorithm name `Ed25519`.
#[derive(Deserialize)]
struct Jwk {
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<PublicKeyUse>,
    key_ops: Option<Vec<KeyOperations>>,
    #[serde(flatten)]
    public: AlgorithmParameters,
}

impl KeySet {
    /// Reads a key set. Skips keys of other types or purposes, as RFC 7517 requires.
    pub(super) fn parse(json: &[u8]) -> Result<Self, FetchError> {
        let PublishedKeys { keys } = decode::parse(json).map_err(|_| FetchError::InvalidKeySet)?;
        let keys: Vec<_> = keys.into_iter().filter_map(SigningKey::parse).collect();
        if keys.len() > KEYS_MAX {
            return Err(FetchError::TooManyKeys { max: KEYS_MAX });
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
        let is_for_signatures = key.purpose.is_none_or(|it| it == PublicKeyUse::Signature)
            && key.key_ops.is_none_or(|all| all.contains(&KeyOperations::Verify));
        let algorithm = match key.alg {
            Some(name) => Some(signature_algorithm(&name)?),
            None => None,
        };
        let key = Self { id: key.kid, algorithm, public: key.public };
        (is_for_signatures && key.decode().is_some()).then_some(key)
    }

    fn has_signed(&self, token: &SignedToken<'_>) -> bool {
        let Some((key, algorithms)) = self.decode() else { return false };
        // `verify` does not check that the algorithm fits the key, and may panic if it does not.
        algorithms.contains(&token.algorithm)
            && self.algorithm.is_none_or(|algorithm| algorithm == token.algorithm)
            && crypto::verify(token.signature, token.message, &key, token.algorithm)
                .unwrap_or(false)
    }

    /// Returns the key and the algorithms of its type, unless it is invalid or not supported.
    fn decode(&self) -> Option<(DecodingKey, &'static [Algorithm])> {
        match &self.public {
            AlgorithmParameters::RSA(key) => Some((
                DecodingKey::from_rsa_raw_components(&integer(&key.n)?, &integer(&key.e)?),
                &[RS256, RS384, RS512, PS256, PS384, PS512],
            )),
            AlgorithmParameters::EllipticCurve(key) => {
                let point = DecodingKey::from_ec_components(unpadded(&key.x), unpadded(&key.y));
                match key.curve {
                    EllipticCurve::P256 => Some((point.ok()?, &[ES256])),
                    EllipticCurve::P384 => Some((point.ok()?, &[ES384])),
                    EllipticCurve::P521 | EllipticCurve::Ed25519 => None,
                }
            }
            AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
                Some((DecodingKey::from_ed_components(unpadded(&key.x)).ok()?, &[EdDSA]))
            }
            AlgorithmParameters::OctetKeyPair(_) | AlgorithmParameters::OctetKey(_) => None,
        }
    }
}

/// Decodes an unsigned integer. Some providers write a sign byte, which ring rejects.
fn integer(text: &str) -> Option<Vec<u8>> {
    let bytes = URL_SAFE_NO_PAD.decode(unpadded(text)).ok()?;
    Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
}

fn unpadded(base64: &str) -> &str {
    base64.trim_end_matches('=')
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::URL_SAFE;
    use jsonwebtoken::EncodingKey;
    use rcgen::KeyPair;
    use serde_json::{Value, json};

    use super::*;

    /// Returns a new public key with padded coordinates, and a token that it verifies.
    fn key_and_token(alg: &str) -> (Value, String) {
        let (kind, kty, crv) = match alg {
            "ES256" => (&rcgen::PKCS_ECDSA_P256_SHA256, "EC", "P-256"),
            "ES384" => (&rcgen::PKCS_ECDSA_P384_SHA384, "EC", "P-384"),
            _ => (&rcgen::PKCS_ED25519, "OKP", "Ed25519"),
        };
        let pair = KeyPair::generate_for(kind).expect("a key");
        let public = pair.public_key_raw();
        let private = pair.serialize_der();
        let ((x, y), private) = match kty {
            "EC" => (public[1..].split_at(public.len() / 2), EncodingKey::from_ec_der(&private)),
            _ => (public.split_at(public.len()), EncodingKey::from_ed_der(&private)),
        };
        let x = URL_SAFE.encode(x);
        let y = URL_SAFE.encode(y);
        let key = json!({"kid": "k", "alg": alg, "kty": kty, "crv": crv, "x": x, "y": y});
        let header = URL_SAFE_NO_PAD.encode(json!({"kid": "k", "alg": alg}).to_string());
        let message = format!("{header}.e30");
        let algorithm = signature_algorithm(alg).expect("a supported algorithm");
        let signature = crypto::sign(message.as_bytes(), &private, algorithm).expect("a signature");
        (key, format!("{message}.{signature}"))
    }

    fn verify(key: &Value, token: &str) -> Result<(), SignatureError> {
        let set = json!({"keys": [{"kty": "oct", "kid": "k", "k": "AQAB"}, 7, key]}).to_string();
        let keys = KeySet::parse(set.as_bytes()).expect("a key set");
        keys.verify(&SignedToken::parse(token).expect("a token"))
    }

    #[test]
    fn only_the_signing_key_verifies_a_token() {
        let rsa = json!({"kid": "k", "kty": "RSA", "n": "AQAB", "e": "AQAB"});
        for alg in ["ES256", "ES384", "EdDSA", "Ed25519"] {
            let (key, token) = key_and_token(alg);
            assert_eq!(verify(&key, &token), Ok(()), "{alg}");
            for other in [&key_and_token(alg).0, &rsa] {
                assert_eq!(verify(other, &token), Err(SignatureError::Invalid), "{alg}: {other}");
            }
        }
    }

    #[test]
    fn key_is_used_only_as_published() {
        let (key, token) = key_and_token("ES256");
        for (field, value, expected) in [
            ("alg", json!(null), Ok(())),
            ("use", json!("sig"), Ok(())),
            ("key_ops", json!(["verify"]), Ok(())),
            ("alg", json!("ES384"), Err(SignatureError::Invalid)),
            ("alg", json!("HS256"), Err(SignatureError::UnknownKey)),
            ("alg", json!("none"), Err(SignatureError::UnknownKey)),
            ("use", json!("enc"), Err(SignatureError::UnknownKey)),
            ("key_ops", json!(["encrypt"]), Err(SignatureError::UnknownKey)),
            ("crv", json!("P-521"), Err(SignatureError::UnknownKey)),
            ("kid", json!("other"), Err(SignatureError::UnknownKey)),
        ] {
            let mut key = key.clone();
            key[field] = value;
            assert_eq!(verify(&key, &token), expected, "{key}");
        }
    }

    #[test]
    fn sign_byte_and_padding_of_an_integer_are_dropped() {
        assert_eq!(integer("AIA="), Some(vec![0x80]));
    }
}
