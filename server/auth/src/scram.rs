//! SCRAM verifiers of passwords (RFC 5802 and RFC 7677).
//!
//! A password is hashed as its UTF-8 bytes, without SASLprep, as Kafka's clients do. The simulated
//! build lacks the library for PBKDF2, so it can neither set nor verify a password.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::{Digest as _, Sha256, Sha512};
use sprawl_core::cluster::access::{PasswordVerifiers, ScramVerifier, SecretHash};

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

impl Mechanism {
    /// Returns a user's verifier for this mechanism, if the user has one.
    #[must_use]
    pub fn verifier_in(self, password: &PasswordVerifiers) -> Option<&ScramVerifier> {
        let verifier = if self == Self::Sha256 { &password.sha256 } else { &password.sha512 };
        (*verifier != ScramVerifier::ABSENT).then_some(verifier)
    }

    /// Derives the verifier from a password that is already salted and stretched. Returns `None` if
    /// that has the wrong length.
    #[must_use]
    pub fn verifier_of(self, salted: &[u8], salt: &[u8], iterations: u32) -> Option<ScramVerifier> {
        let stored_key = self.hash(&self.sign(salted, b"Client Key"));
        let salt = salt.to_vec();
        let server_key = self.sign(salted, b"Server Key");
        (salted.len() == server_key.len()).then_some(ScramVerifier {
            salt,
            iterations,
            stored_key,
            server_key,
        })
    }

    /// Returns the HMAC of a message.
    pub fn sign(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        let signature = match self {
            Self::Sha256 => Hmac::<Sha256>::new_from_slice(key)
                .map(|mac| mac.chain_update(message).finalize().into_bytes().to_vec()),
            Self::Sha512 => Hmac::<Sha512>::new_from_slice(key)
                .map(|mac| mac.chain_update(message).finalize().into_bytes().to_vec()),
        };
        signature.expect("HMAC takes a key of any length")
    }

    fn hash(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(bytes).to_vec(),
            Self::Sha512 => Sha512::digest(bytes).to_vec(),
        }
    }
}

/// Checks a client's proof over the `transcript` of an exchange, and returns the server's signature
/// if it is right. The comparison takes constant time.
pub fn verify_proof(
    mechanism: Mechanism,
    verifier: &ScramVerifier,
    transcript: &[u8],
    proof: &[u8],
) -> Option<Vec<u8>> {
    let mask = mechanism.sign(&verifier.stored_key, transcript);
    let client_key: Vec<u8> = proof.iter().zip(&mask).map(|(proof, mask)| proof ^ mask).collect();
    let is_right = SecretHash::of(&verifier.stored_key).verify(&mechanism.hash(&client_key));
    (is_right && proof.len() == mask.len())
        .then(|| mechanism.sign(&verifier.server_key, transcript))
}

/// Derives the verifier of a password, which blocks for the iterations. Returns `None` for zero
/// iterations.
#[cfg(not(madsim))]
pub(super) fn derive(
    mechanism: Mechanism,
    password: &str,
    salt: &[u8],
    iterations: u32,
) -> Option<ScramVerifier> {
    use ring::{digest, pbkdf2};
    let (stretch, length) = match mechanism {
        Mechanism::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, digest::SHA256_OUTPUT_LEN),
        Mechanism::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, digest::SHA512_OUTPUT_LEN),
    };
    let mut salted = vec![0; length];
    pbkdf2::derive(stretch, iterations.try_into().ok()?, salt, password.as_bytes(), &mut salted);
    mechanism.verifier_of(&salted, salt, iterations)
}

#[cfg(madsim)]
pub(super) fn derive(_: Mechanism, _: &str, _: &[u8], _: u32) -> Option<ScramVerifier> {
    None
}

/// Returns whether a verifier belongs to a password. The comparison takes constant time.
pub(super) fn verify(mechanism: Mechanism, verifier: &ScramVerifier, password: &str) -> bool {
    derive(mechanism, password, &verifier.salt, verifier.iterations)
        .is_some_and(|derived| SecretHash::of(&verifier.stored_key).verify(&derived.stored_key))
}

#[cfg(test)]
#[cfg(not(madsim))]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[test]
    fn verifier_completes_the_exchange_of_rfc_7677() {
        let salt = "W22ZaJ0SNY7soEsUEjb6gQ==";
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let exchange =
            format!("n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s={salt},i=4096,c=biws,r={nonce}");
        let bytes = |text| STANDARD.decode(text).expect("base64");
        let verifier = derive(Mechanism::Sha256, "pencil", &bytes(salt), 4096).expect("a verifier");
        let check =
            |proof: &[u8]| verify_proof(Mechanism::Sha256, &verifier, exchange.as_bytes(), proof);
        let proof = bytes("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        assert_eq!(check(&proof), Some(bytes("6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")));
        for wrong in [Vec::new(), vec![0; 32], proof[..31].to_vec(), [proof, vec![0]].concat()] {
            assert_eq!(check(&wrong), None);
        }
    }

    #[test]
    fn only_the_same_password_verifies() {
        for (mechanism, length) in [(Mechanism::Sha256, 32), (Mechanism::Sha512, 64)] {
            let verifier = derive(mechanism, "pässword", b"salt", 2).expect("a verifier");
            assert_eq!((verifier.stored_key.len(), verifier.server_key.len()), (length, length));
            assert!(verify(mechanism, &verifier, "pässword"));
            assert!(!verify(mechanism, &verifier, "password"));
            assert!(!verify(mechanism, &ScramVerifier { iterations: 0, ..verifier }, "pässword"));
        }
    }
}
