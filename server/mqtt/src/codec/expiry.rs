//! A Message Expiry Interval of 0, which MQTT 5 allows and the library rejects. As in mosquitto,
//! such a message does not expire.

use rmqtt_codec::v5::{ConnectFlags, Packet};

use super::{CONNECT, CONNECT_PREFIX, LENGTH_BYTES_MAX, PUBLISH_TYPE};

/// The identifier of the property, followed by the value 0.
const ZERO_EXPIRY: [u8; 5] = [0x02, 0, 0, 0, 0];
/// The bits of a PUBLISH packet's first byte that hold its QoS.
const QOS_BITS: u8 = 0b110;

/// Replaces a zero in the properties of a PUBLISH or a will. Returns whether there was one.
pub(super) fn hide_zero(frame: &mut [u8], header: usize) -> bool {
    find_zero(frame, header).map(|at| frame[at + 1] = 1).is_some()
}

/// Removes the interval that [`hide_zero`] has made up.
pub(super) fn remove(packet: &mut Packet) {
    if let Packet::Publish(publish) = packet {
        publish.properties.iter_mut().for_each(|all| all.message_expiry_interval = None);
    } else if let Packet::Connect(connect) = packet {
        connect.last_will.iter_mut().for_each(|will| will.message_expiry_interval = None);
    }
}

/// Returns the place of the property. A malformed frame has none, and is left to the library.
fn find_zero(frame: &[u8], header: usize) -> Option<usize> {
    let properties = if frame[0] >> 4 == PUBLISH_TYPE {
        after_string(frame, header)? + if frame[0] & QOS_BITS > 0 { 2 } else { 0 }
    } else {
        let flags = header + CONNECT_PREFIX.len();
        frame
            .get(flags)
            .filter(|bits| frame[0] == CONNECT && **bits & ConnectFlags::WILL.bits() > 0)?;
        // The keep-alive, the connection's properties and the client id come first.
        let (length, start) = variable_number(frame, flags + 3)?;
        after_string(frame, start + length)?
    };
    let (length, mut at) = variable_number(frame, properties)?;
    let frame = frame.get(..at + length)?;
    while !frame.get(at..)?.starts_with(&ZERO_EXPIRY) {
        at = match frame.get(at)? {
            0x01 => at + 2,
            0x23 => at + 3,
            0x02 | 0x18 => at + 5,
            0x03 | 0x08 | 0x09 => after_string(frame, at + 1)?,
            0x26 => after_string(frame, after_string(frame, at + 1)?)?,
            _ => return None,
        };
    }
    Some(at)
}

fn after_string(frame: &[u8], at: usize) -> Option<usize> {
    Some(at + 2 + usize::from(u16::from_be_bytes(*frame.get(at..)?.first_chunk()?)))
}

/// Returns a Variable Byte Integer, and the place after it.
fn variable_number(frame: &[u8], at: usize) -> Option<(usize, usize)> {
    let count = frame.get(at..)?.iter().take(LENGTH_BYTES_MAX).position(|byte| *byte < 0x80)? + 1;
    let digits = frame[at..at + count].iter().rev();
    Some((digits.fold(0, |number, byte| number << 7 | usize::from(byte & 0x7f)), at + count))
}
