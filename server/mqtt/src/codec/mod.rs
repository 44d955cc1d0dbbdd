//! MQTT packets. Frames are delimited and bounded here, and `rmqtt-codec` parses complete ones.
//!
//! The rest of the front end sees only the packets of MQTT 5; `version_3` translates those of
//! 3.1.1.

mod expiry;
#[cfg(test)]
mod tests;
mod version_3;

use bytes::BytesMut;
use rmqtt_codec::error::DecodeError;
pub use rmqtt_codec::v5::Packet as Incoming;
use rmqtt_codec::v5::{ConnectFlags, Packet};
use rmqtt_codec::version::{ProtocolVersion, VersionCodec};
use rmqtt_codec::{v3, v5};
use tokio_util::codec::{Decoder as _, Encoder as _};

/// The maximum size of a packet other than PUBLISH, in bytes.
pub(crate) const CONTROL_PACKET_BYTES_MAX: usize = 64 << 10;

/// The maximum number of bytes that encode a packet's length.
const LENGTH_BYTES_MAX: usize = 4;
/// The first byte of a CONNECT packet.
const CONNECT: u8 = 0x10;
/// The packet type of PUBLISH, in the upper half of the first byte.
const PUBLISH_TYPE: u8 = 3;
/// The bit of the protocol level by which mosquitto's bridge makes itself known.
const BRIDGE_BIT: u8 = 0x80;
/// The start of the body of an MQTT 5 CONNECT packet. The connect flags follow.
const CONNECT_PREFIX: &[u8] = b"\0\x04MQTT\x05";

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// MQTT 3.1.1, or its predecessor 3.1.
    V3,
    /// MQTT 5.
    V5,
}

/// The reason why bytes are not an acceptable packet. The connection cannot continue after it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PacketError {
    /// The first packet is not an MQTT CONNECT.
    #[error("the first packet is not an MQTT CONNECT")]
    NotConnect,
    /// The CONNECT packet names a protocol level that does not exist.
    #[error("the protocol version is not supported")]
    UnsupportedVersion,
    /// An MQTT 3.1.1 client asks for a persistent session without a client id.
    #[error("a persistent session needs a client id")]
    MissingClientId,
    /// The packet's size, and the limit that it exceeds.
    #[error("a packet of {0} bytes exceeds the limit of {1}")]
    TooLarge(usize, usize),
    /// The packet breaks the rules of the encoding.
    #[error("malformed packet: {0}")]
    Malformed(String),
}

/// Decodes the packets that one client sends. The first fixes the protocol version.
#[derive(Debug)]
pub struct Decoder {
    packet_bytes_max: usize,
    version: Option<Version>,
    /// Whether the client is a bridge of MQTT 3.1.1 or 3.1.
    is_bridge: bool,
}

/// The sizes in the fixed header of a frame.
#[derive(Clone, Copy)]
struct FrameSize {
    header: usize,
    total: usize,
}

impl Decoder {
    /// Creates the decoder of a new connection.
    #[must_use]
    pub fn new(packet_bytes_max: usize) -> Self {
        Self { packet_bytes_max, version: None, is_bridge: false }
    }

    /// Returns the protocol version, once a CONNECT packet has named it.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        self.version
    }

    /// Removes the next packet from `input`. Returns `None`, and allocates nothing, while it is
    /// incomplete.
    ///
    /// # Errors
    ///
    /// Fails if the packet is malformed, or as soon as its header declares too large a size.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Incoming>, PacketError> {
        let Some(&first) = input.first() else { return Ok(None) };
        if self.version.is_none() && first != CONNECT {
            return Err(PacketError::NotConnect);
        }
        let Some(size) = frame_size(input)? else { return Ok(None) };
        let bytes_max = match first >> 4 {
            PUBLISH_TYPE => self.packet_bytes_max,
            _ => self.packet_bytes_max.min(CONTROL_PACKET_BYTES_MAX),
        };
        if size.total > bytes_max {
            return Err(PacketError::TooLarge(size.total, bytes_max));
        }
        if input.len() < size.total {
            return Ok(None);
        }
        let mut frame = input.split_to(size.total);
        let version = match self.version {
            Some(version) => version,
            None => {
                self.is_bridge = take_bridge_bit(&mut frame[size.header..]);
                *self.version.insert(detect_version(&mut frame, size)?)
            }
        };
        let has_zero_expiry = version == Version::V5 && expiry::hide_zero(&mut frame, size.header);
        let mut packet = match version {
            Version::V3 => version_3::upgrade(
                complete(v3::Codec::default().decode(&mut frame))?,
                self.is_bridge,
            )?,
            Version::V5 if first == CONNECT => decode_connect(frame, size)?,
            Version::V5 => complete(v5::Codec::default().decode(&mut frame))?,
        };
        if has_zero_expiry {
            expiry::remove(&mut packet);
        }
        let has_no_body = matches!(packet, Packet::PingRequest)
            || version == Version::V3 && matches!(packet, Packet::Disconnect(_));
        if has_no_body && size.total > size.header {
            return Err(malformed("the packet must not have a body"));
        }
        Ok(Some(packet))
    }
}

/// Appends a packet to `output`, and returns `true`. Appends nothing and returns `false` if the
/// version has no such packet, or if it cannot be encoded in `bytes_max` bytes.
pub(crate) fn encode(
    version: Version,
    packet: Packet,
    bytes_max: usize,
    output: &mut BytesMut,
) -> bool {
    let start = output.len();
    // The library's own size limit is not used, because small values make it underflow.
    let is_encoded = match version {
        Version::V3 => version_3::downgrade(packet)
            .is_some_and(|packet| v3::Codec::default().encode(packet, output).is_ok()),
        Version::V5 => v5::Codec::default().encode(packet, output).is_ok(),
    };
    let fits = is_encoded && output.len() - start <= bytes_max;
    if !fits {
        output.truncate(start);
    }
    fits
}

/// Reads the fixed header. Returns `None` while it is incomplete.
fn frame_size(input: &[u8]) -> Result<Option<FrameSize>, PacketError> {
    let mut body = 0;
    for (at, byte) in input.iter().skip(1).take(LENGTH_BYTES_MAX).enumerate() {
        body |= usize::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return Ok(Some(FrameSize { header: at + 2, total: at + 2 + body }));
        }
    }
    if input.len() > LENGTH_BYTES_MAX {
        return Err(malformed("the remaining length has more than four bytes"));
    }
    Ok(None)
}

/// Removes the bridge's bit from the protocol level of a CONNECT. Returns whether it was set.
fn take_bridge_bit(body: &mut [u8]) -> bool {
    let name_bytes = body.first_chunk().map_or(0, |length| u16::from_be_bytes(*length));
    let level = body.get_mut(2 + usize::from(name_bytes));
    level
        .filter(|level| matches!(**level ^ BRIDGE_BIT, 3 | 4))
        .map(|it| *it ^= BRIDGE_BIT)
        .is_some()
}

fn detect_version(frame: &mut BytesMut, size: FrameSize) -> Result<Version, PacketError> {
    match VersionCodec.decode(frame) {
        Ok(Some(ProtocolVersion::MQTT3)) => Ok(Version::V3),
        Ok(Some(ProtocolVersion::MQTT5)) => Ok(Version::V5),
        Err(_) if frame[size.header..].starts_with(b"\0\x04MQTT") => {
            Err(PacketError::UnsupportedVersion)
        }
        Ok(None) | Err(_) => Err(PacketError::NotConnect),
    }
}

/// Decodes an MQTT 5 CONNECT. The library rejects an empty client id without Clean Start, which
/// MQTT 5 allows, so it always gets the flag set.
fn decode_connect(mut frame: BytesMut, size: FrameSize) -> Result<Packet, PacketError> {
    let Some(byte) = frame.get_mut(size.header + CONNECT_PREFIX.len()) else {
        return Err(malformed("the connect flags are missing"));
    };
    let flags = ConnectFlags::from_bits_retain(*byte);
    *byte |= ConnectFlags::CLEAN_START.bits();
    let has_will_options = flags.intersects(ConnectFlags::WILL_QOS | ConnectFlags::WILL_RETAIN);
    if has_will_options && !flags.contains(ConnectFlags::WILL) {
        return Err(malformed("the connect flags have will options without a will"));
    }
    let mut packet = complete(v5::Codec::default().decode(&mut frame))?;
    if let Packet::Connect(connect) = &mut packet {
        connect.clean_start = flags.contains(ConnectFlags::CLEAN_START);
    }
    Ok(packet)
}

/// Converts the library's result for a complete frame.
fn complete<P>(decoded: Result<Option<(P, u32)>, DecodeError>) -> Result<P, PacketError> {
    match decoded {
        Ok(Some((packet, _))) => Ok(packet),
        Ok(None) => Err(malformed("the packet is incomplete")),
        Err(DecodeError::InvalidClientId) => Err(PacketError::MissingClientId),
        Err(error) => Err(malformed(&error.to_string().to_lowercase())),
    }
}

fn malformed(reason: &str) -> PacketError {
    PacketError::Malformed(reason.to_owned())
}
