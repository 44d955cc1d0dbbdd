//! The curve P-521 for rustls, which ring lacks.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::ecdsa::{self, DerSignature, Signature, VerifyingKey};
use p521::{PublicKey, SecretKey};
use rustls::crypto::{
    ActiveKeyExchange, CryptoProvider, KeyProvider, SharedSecret, SupportedKxGroup,
};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, NamedGroup, PeerMisbehaved, SignatureAlgorithm, SignatureScheme};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;
const SCALAR_BYTES: usize = 66;
/// The first byte of an uncompressed point, the only form that TLS allows (RFC 8446, 4.2.8.2).
const UNCOMPRESSED: u8 = 4;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// Adds P-521 as the last choice, so that other keys negotiate as they do without it. Leaks the
/// tables, which rustls needs for ever.
pub(super) fn add_to(mut provider: CryptoProvider) -> CryptoProvider {
    let added: [Algorithm; 3] = [&Verifier::Sha256, &Verifier::Sha384, &Verifier::Sha512];
    let schemes =
        [SignatureScheme::ECDSA_NISTP256_SHA256, SignatureScheme::ECDSA_NISTP384_SHA384, SCHEME];
    let algorithms = &mut provider.signature_verification_algorithms;
    algorithms.all = [algorithms.all, &added].concat().leak();
    let mut mapping = algorithms.mapping.to_vec();
    // In TLS 1.2 a scheme fixes only the hash. TLS 1.3 uses only a scheme's first algorithm.
    for (scheme, algorithm) in schemes.into_iter().zip(added) {
        match mapping.iter_mut().find(|(known, _)| *known == scheme) {
            Some((_, known)) => *known = [*known, &[algorithm]].concat().leak(),
            None => mapping.push((scheme, vec![algorithm].leak())),
        }
    }
    algorithms.mapping = mapping.leak();
    // A TLS 1.2 server presents its certificate only if the client lists the curve as a group.
    provider.kx_groups.push(&Group);
    provider.key_provider = Box::leak(Box::new(KeyLoader { others: provider.key_provider }));
    provider
}

/// ECDSA verification, by hash. OpenSSL signs certificates with SHA-256 on every curve.
#[derive(Debug)]
enum Verifier {
    Sha256,
    Sha384,
    Sha512,
}

impl SignatureVerificationAlgorithm for Verifier {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        let verified = match self {
            Self::Sha256 => key.verify_prehash(&Sha256::digest(message), &signature),
            Self::Sha384 => key.verify_prehash(&Sha384::digest(message), &signature),
            Self::Sha512 => key.verify_prehash(&Sha512::digest(message), &signature),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::Sha256 => alg_id::ECDSA_SHA256,
            Self::Sha384 => alg_id::ECDSA_SHA384,
            Self::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

#[derive(Debug)]
struct KeyLoader {
    others: &'static dyn KeyProvider,
}

impl KeyProvider for KeyLoader {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        // A SEC1 key need not name its curve, so the smaller curves take precedence.
        let secret = SecretKey::from_der(der.secret_der());
        match (self.others.load_private_key(der), secret) {
            (Err(_), Ok(secret)) => Ok(Arc::new(Key(secret.into()))),
            (other, _) => other,
        }
    }
}

#[derive(Clone, Debug)]
struct Key(ecdsa::SigningKey);

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: DerSignature =
            self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}

#[derive(Debug)]
struct Group;

impl SupportedKxGroup for Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let mut bytes = [0; SCALAR_BYTES];
        getrandom::fill(&mut bytes).map_err(|_| Error::FailedToGetRandomBytes)?;
        // Of the numbers with 521 bits, fewer than one in 2^260 is not a valid scalar.
        bytes[0] &= 1;
        let secret = SecretKey::from_slice(&bytes).map_err(|_| Error::FailedToGetRandomBytes)?;
        Ok(Box::new(KeyExchange { public: secret.public_key().to_sec1_bytes(), secret }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

struct KeyExchange {
    secret: SecretKey,
    public: Box<[u8]>,
}

impl ActiveKeyExchange for KeyExchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        if !peer.starts_with(&[UNCOMPRESSED]) {
            return Err(PeerMisbehaved::InvalidKeyShare.into());
        }
        let key = PublicKey::from_sec1_bytes(peer).map_err(|_| PeerMisbehaved::InvalidKeyShare)?;
        let shared = self.secret.diffie_hellman(&key);
        Ok(SharedSecret::from(shared.raw_secret_bytes().as_slice()))
    }

    fn pub_key(&self) -> &[u8] {
        &self.public
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}
