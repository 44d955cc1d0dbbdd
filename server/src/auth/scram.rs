//! SCRAM verifiers of passwords (RFC 5802 and RFC 7677).
//!
//! A password is hashed as its UTF-8 bytes, without SASLprep, as Kafka's clients do. The simulated
//! build lacks the library for PBKDF2, so it can neither set nor verify a password.

use sprawl_core::cluster::access::{ScramVerifier, SecretHash};

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug)]
pub(super) enum Mechanism {
    Sha256,
    Sha512,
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
    use ring::{digest, hmac, pbkdf2};
    let (stretch, mac) = match mechanism {
        Mechanism::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
        Mechanism::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
    };
    let hash = mac.digest_algorithm();
    let mut salted = vec![0; hash.output_len()];
    pbkdf2::derive(stretch, iterations.try_into().ok()?, salt, password.as_bytes(), &mut salted);
    let key = hmac::Key::new(mac, &salted);
    let client_key = hmac::sign(&key, b"Client Key");
    Some(ScramVerifier {
        salt: salt.to_vec(),
        iterations,
        stored_key: digest::digest(hash, client_key.as_ref()).as_ref().to_vec(),
        server_key: hmac::sign(&key, b"Server Key").as_ref().to_vec(),
    })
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
    use ring::{digest, hmac};

    use super::*;

    #[test]
    fn verifier_completes_the_exchange_of_rfc_7677() {
        let salt = "W22ZaJ0SNY7soEsUEjb6gQ==";
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let exchange =
            format!("n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s={salt},i=4096,c=biws,r={nonce}");
        let bytes = |text| STANDARD.decode(text).expect("base64");
        let verifier = derive(Mechanism::Sha256, "pencil", &bytes(salt), 4096).expect("a verifier");
        let sign = |key| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), exchange.as_bytes());
        let signature = bytes("6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert_eq!(sign(&verifier.server_key).as_ref(), signature);
        let proof = bytes("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        let mask = sign(&verifier.stored_key);
        let client_key: Vec<u8> = proof.iter().zip(mask.as_ref()).map(|(a, b)| a ^ b).collect();
        assert_eq!(digest::digest(&digest::SHA256, &client_key).as_ref(), verifier.stored_key);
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
