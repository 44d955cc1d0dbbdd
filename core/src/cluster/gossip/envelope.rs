//! The envelope of datagrams and exchange messages: a version and, with a cluster key, an HMAC or
//! encryption.
//!
//! | bytes | content |
//! |---|---|
//! | 0 | version, now 1 |
//! | 1 | 0 plain, 1 keyed, 2 encrypted |
//! | 2–17 | keyed only: the first 16 bytes of HMAC-SHA-256 (RFC 2104) over all other bytes |
//! | … | a frame of [`wire`](crate::wire) |
//!
//! An encrypted envelope holds the frame between a nonce and a tag ([`cipher`](crate::cipher)). The
//! nonce is 16 random bytes per boot and a message counter.
//!
//! Both forms prove that the sender has the key, but do not prevent replay. Incarnations and probe
//! sequence numbers identify a replayed message as stale.

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::Sha256;

use super::counters::DropReason;
use super::security::{GossipSecurity, PeerTlsMode};
use crate::cipher::{CipherKey, NONCE_BYTES, OVERHEAD_BYTES};
use crate::wire;
use crate::zoo::is_planted;

/// The gossip protocol version of this build.
pub const GOSSIP_VERSION: u8 = 1;
/// The maximum size of a datagram, in bytes. It fits common MTUs, so that datagrams are not
/// fragmented.
pub const DATAGRAM_BYTES_MAX: usize = 1_400;
/// The maximum size of an exchange message, in bytes.
pub const EXCHANGE_BYTES_MAX: usize = 1 << 20;

const HEAD_BYTES: usize = 2;
const MAC_BYTES: usize = 16;
const PLAIN: u8 = 0;
const KEYED: u8 = 1;
const ENCRYPTED: u8 = 2;
const ENCRYPTED_HEAD: [u8; HEAD_BYTES] = [GOSSIP_VERSION, ENCRYPTED];

/// A cluster key, prepared for both keyed forms.
struct EnvelopeKey {
    hmac: Hmac<Sha256>,
    cipher: CipherKey,
}

impl EnvelopeKey {
    fn new(secret: &[u8]) -> Self {
        let hmac = Hmac::new_from_slice(secret).expect("HMAC accepts keys of any length");
        Self { hmac, cipher: CipherKey::derive(secret, b"sprawl gossip") }
    }

    fn mac(&self, frame: &[u8]) -> Hmac<Sha256> {
        let mut mac = self.hmac.clone();
        mac.update(&[GOSSIP_VERSION, KEYED]);
        mac.update(frame);
        mac
    }
}

/// Encodes and decodes envelopes, with or without cluster keys.
pub(super) struct Envelope {
    /// The accepted keys, never empty. The first is used for sending, and `None` stands for no key.
    keys: Vec<Option<EnvelopeKey>>,
    /// The start of every nonce, if messages are sent encrypted.
    nonce_prefix: Option<[u8; 16]>,
    /// The number of messages encrypted so far, which ends each nonce.
    encrypted: u64,
    requires_encryption: bool,
}

impl std::fmt::Debug for Envelope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.keys[0].is_some() { "Envelope(keyed)" } else { "Envelope(plain)" })
    }
}

impl Envelope {
    /// Creates a codec for an optional key of any length. It does not encrypt.
    pub(super) fn new(key: Option<&[u8]>) -> Self {
        let keys = vec![key.map(EnvelopeKey::new)];
        Self { keys, nonce_prefix: None, encrypted: 0, requires_encryption: false }
    }

    /// Replaces the keys, and the choice of forms to send and accept.
    pub(super) fn secure(&mut self, security: &GossipSecurity) {
        self.keys = security.keys.iter().map(|key| key.as_deref().map(EnvelopeKey::new)).collect();
        if self.keys.is_empty() {
            self.keys.push(None);
        }
        let encrypts = !is_planted("gossip-sent-in-clear");
        self.nonce_prefix = encrypts.then_some(security.nonce_prefix);
        self.requires_encryption = security.tls == Some(PeerTlsMode::Required);
    }

    /// Returns the maximum number of bytes that the envelope currently adds to a frame.
    pub(super) fn overhead_bytes_max(&self) -> usize {
        HEAD_BYTES + if self.nonce_prefix.is_some() { OVERHEAD_BYTES } else { MAC_BYTES }
    }

    /// Encodes a value in an envelope.
    pub(super) fn encode<T: Serialize>(&mut self, value: &T) -> Bytes {
        let mut bytes = Vec::with_capacity(160);
        match (&self.keys[0], self.nonce_prefix) {
            (None, _) => {
                bytes.extend([GOSSIP_VERSION, PLAIN]);
                wire::encode_into(value, &mut bytes);
            }
            (Some(key), None) => {
                bytes.extend([GOSSIP_VERSION, KEYED]);
                bytes.extend([0; MAC_BYTES]);
                wire::encode_into(value, &mut bytes);
                let (head, frame) = bytes.split_at_mut(HEAD_BYTES + MAC_BYTES);
                let mac = key.mac(frame).finalize().into_bytes();
                head[HEAD_BYTES..].copy_from_slice(&mac[..MAC_BYTES]);
            }
            (Some(key), Some(prefix)) => {
                self.encrypted += 1;
                let mut nonce = [0; NONCE_BYTES];
                nonce[..prefix.len()].copy_from_slice(&prefix);
                nonce[prefix.len()..].copy_from_slice(&self.encrypted.to_le_bytes());
                bytes.extend(ENCRYPTED_HEAD);
                key.cipher.encrypt_into(nonce, &ENCRYPTED_HEAD, &wire::encode(value), &mut bytes);
            }
        }
        bytes.into()
    }

    /// Verifies and decodes an envelope, or returns the reason to drop it.
    pub(super) fn decode<T: DeserializeOwned>(
        &self,
        bytes: &[u8],
        bytes_max: usize,
    ) -> Result<T, DropReason> {
        if bytes.len() > bytes_max {
            return Err(DropReason::TooLong);
        }
        let [version, kind, rest @ ..] = bytes else { return Err(DropReason::Malformed) };
        if *version != GOSSIP_VERSION {
            return Err(DropReason::Version);
        }
        let mut keys = self.keys.iter().flatten();
        let decrypted;
        let frame = match *kind {
            PLAIN | KEYED if self.requires_encryption => return Err(DropReason::Unsealed),
            PLAIN if self.keys.iter().any(Option::is_none) => rest,
            PLAIN => return Err(DropReason::Unsealed),
            KEYED | ENCRYPTED if self.keys.iter().all(Option::is_none) => {
                return Err(DropReason::Sealed);
            }
            KEYED => {
                let (mac, frame) = rest.split_at_checked(MAC_BYTES).ok_or(DropReason::Malformed)?;
                let is_valid = keys.any(|key| key.mac(frame).verify_truncated_left(mac).is_ok());
                if !is_valid {
                    return Err(DropReason::Forged);
                }
                frame
            }
            ENCRYPTED => {
                let frame = keys.find_map(|key| key.cipher.decrypt(&ENCRYPTED_HEAD, rest).ok());
                decrypted = frame.ok_or(DropReason::Forged)?;
                decrypted.as_slice()
            }
            _ => return Err(DropReason::Malformed),
        };
        wire::decode(frame).map_err(|_| DropReason::Malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_with_the_same_key_are_accepted() {
        let mut plain = Envelope::new(None);
        let mut ours = Envelope::new(Some(b"ours"));
        let mut theirs = Envelope::new(Some(b"theirs"));
        let read = |envelope: &Envelope, bytes: &[u8]| envelope.decode::<u64>(bytes, 1_400);
        let from_plain = plain.encode(&7_u64);
        let from_ours = ours.encode(&7_u64);
        assert_eq!(read(&plain, &from_plain), Ok(7));
        assert_eq!(read(&ours, &from_ours), Ok(7));
        assert_eq!(read(&ours, &theirs.encode(&7_u64)), Err(DropReason::Forged));
        assert_eq!(read(&ours, &plain.encode(&7_u64)), Err(DropReason::Unsealed));
        assert_eq!(read(&plain, &ours.encode(&7_u64)), Err(DropReason::Sealed));
        assert_eq!(read(&plain, &[2, 0, 1, 7]), Err(DropReason::Version));
        assert_eq!(read(&plain, &[]), Err(DropReason::Malformed));
        assert_eq!(plain.decode::<u64>(&[1; 9], 8), Err(DropReason::TooLong));
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let mut envelope = Envelope::new(Some(b"key"));
        let encoded = envelope.encode(&77_u64);
        for at in 0..encoded.len() * 8 {
            let mut bytes = encoded.to_vec();
            bytes[at / 8] ^= 1 << (at % 8);
            assert!(envelope.decode::<u64>(&bytes, 1_400).is_err(), "bit {at}");
        }
    }
}
