//! The envelope of datagrams and exchange messages: a version and, with a cluster key, an HMAC.
//!
//! | bytes | content |
//! |---|---|
//! | 0 | version, now 1 |
//! | 1 | 0 plain, 1 keyed |
//! | 2–17 | keyed only: the first 16 bytes of HMAC-SHA-256 (RFC 2104) over all other bytes |
//! | … | a frame of [`wire`](crate::wire) |
//!
//! The HMAC proves that the sender has the key, but does not prevent replay. Incarnations and probe
//! sequence numbers identify a replayed message as stale.

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::Sha256;

use super::counters::DropReason;
use crate::wire;

/// The gossip protocol version of this build.
pub const GOSSIP_VERSION: u8 = 1;
/// The maximum size of a datagram, in bytes. It fits common MTUs, so that datagrams are not
/// fragmented.
pub const DATAGRAM_BYTES_MAX: usize = 1_400;
/// The maximum size of an exchange message, in bytes.
pub const EXCHANGE_BYTES_MAX: usize = 1 << 20;
/// The maximum size of the envelope before the frame, in bytes.
pub(super) const ENVELOPE_BYTES_MAX: usize = 2 + MAC_BYTES;

const MAC_BYTES: usize = 16;
const PLAIN: u8 = 0;
const KEYED: u8 = 1;

/// Encodes and decodes envelopes, with or without a cluster key.
#[derive(Clone)]
pub(super) struct Envelope {
    key: Option<Hmac<Sha256>>,
}

impl std::fmt::Debug for Envelope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.key.is_some() { "Envelope(keyed)" } else { "Envelope(plain)" })
    }
}

impl Envelope {
    /// Creates a codec for an optional key of any length.
    pub(super) fn new(key: Option<&[u8]>) -> Self {
        let keyed = |key| Hmac::new_from_slice(key).expect("HMAC accepts keys of any length");
        Self { key: key.map(keyed) }
    }

    fn mac(key: &Hmac<Sha256>, version: u8, frame: &[u8]) -> Hmac<Sha256> {
        let mut mac = key.clone();
        mac.update(&[version, KEYED]);
        mac.update(frame);
        mac
    }

    /// Encodes a value in an envelope.
    pub(super) fn encode<T: Serialize>(&self, value: &T) -> Bytes {
        let mut bytes = Vec::with_capacity(160);
        match &self.key {
            None => {
                bytes.extend([GOSSIP_VERSION, PLAIN]);
                wire::encode_into(value, &mut bytes);
            }
            Some(key) => {
                bytes.extend([GOSSIP_VERSION, KEYED]);
                bytes.extend([0; MAC_BYTES]);
                wire::encode_into(value, &mut bytes);
                let (head, frame) = bytes.split_at_mut(ENVELOPE_BYTES_MAX);
                let mac = Self::mac(key, GOSSIP_VERSION, frame).finalize().into_bytes();
                head[2..].copy_from_slice(&mac[..MAC_BYTES]);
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
        let frame = match (*kind, &self.key) {
            (PLAIN, None) => rest,
            (PLAIN, Some(_)) => return Err(DropReason::Unsealed),
            (KEYED, None) => return Err(DropReason::Sealed),
            (KEYED, Some(key)) => {
                let (mac, frame) = rest.split_at_checked(MAC_BYTES).ok_or(DropReason::Malformed)?;
                let expected = Self::mac(key, *version, frame);
                expected.verify_truncated_left(mac).map_err(|_| DropReason::Forged)?;
                frame
            }
            (_, _) => return Err(DropReason::Malformed),
        };
        wire::decode(frame).map_err(|_| DropReason::Malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_with_the_same_key_are_accepted() {
        let (plain, ours, theirs) =
            (Envelope::new(None), Envelope::new(Some(b"ours")), Envelope::new(Some(b"theirs")));
        let read = |envelope: &Envelope, bytes: &[u8]| envelope.decode::<u64>(bytes, 1_400);
        assert_eq!(read(&plain, &plain.encode(&7_u64)), Ok(7));
        assert_eq!(read(&ours, &ours.encode(&7_u64)), Ok(7));
        assert_eq!(read(&ours, &theirs.encode(&7_u64)), Err(DropReason::Forged));
        assert_eq!(read(&ours, &plain.encode(&7_u64)), Err(DropReason::Unsealed));
        assert_eq!(read(&plain, &ours.encode(&7_u64)), Err(DropReason::Sealed));
        assert_eq!(read(&plain, &[2, 0, 1, 7]), Err(DropReason::Version));
        assert_eq!(read(&plain, &[]), Err(DropReason::Malformed));
        assert_eq!(plain.decode::<u64>(&[1; 9], 8), Err(DropReason::TooLong));
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let envelope = Envelope::new(Some(b"key"));
        let encoded = envelope.encode(&77_u64);
        for at in 0..encoded.len() * 8 {
            let mut bytes = encoded.to_vec();
            bytes[at / 8] ^= 1 << (at % 8);
            assert!(envelope.decode::<u64>(&bytes, 1_400).is_err(), "bit {at}");
        }
    }
}
