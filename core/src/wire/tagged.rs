//! Frames with tagged fields, for values that must be able to gain fields (feature level 11).
//!
//! Such a frame is the byte [`FORMAT`], followed by one value in MessagePack. Fields and variants
//! are stored by name, so renaming one changes the format. A reader ignores fields that it does not
//! know, and a field with `#[serde(default)]` may be absent.
//!
//! MessagePack has only one null, so it would read `Some(None)` as `None`. A field with nested
//! options therefore needs [`compact`].

use std::io::Read as _;

use flate2::Compression;
use flate2::bufread::{DeflateDecoder, DeflateEncoder};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{BadFrame, FRAME_BYTES_MAX, INITIAL_CAPACITY};

/// The first byte of a frame with tagged fields. No positional frame begins with it.
pub const FORMAT: u8 = 0x80;
/// The deepest nesting of a value. It keeps a corrupt frame from overflowing the stack.
const DEPTH_MAX: usize = 512;

/// Encodes one value as a frame with tagged fields.
///
/// # Panics
///
/// Panics if the frame exceeds [`FRAME_BYTES_MAX`]. Everything stored or sent has a lower limit.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut frame = Vec::with_capacity(INITIAL_CAPACITY);
    frame.push(FORMAT);
    // `only` tells the two encodings apart by this flag, which bincode does not set.
    let mut serializer =
        rmp_serde::Serializer::new(&mut frame).with_struct_map().with_human_readable();
    value.serialize(&mut serializer).expect("every stored or sent value can be encoded");
    assert!(frame.len() <= FRAME_BYTES_MAX, "frame of {} bytes exceeds the limit", frame.len());
    frame
}

/// Whether a frame has tagged fields.
pub(crate) fn is_tagged(frame: &[u8]) -> bool {
    frame.first() == Some(&FORMAT)
}

/// Decodes the value in a frame with tagged fields.
///
/// # Errors
///
/// Returns [`BadFrame`] for invalid input; no input causes a panic.
pub fn decode<T: DeserializeOwned>(frame: &[u8]) -> Result<T, BadFrame> {
    let (&format, body) = frame.split_first().ok_or(BadFrame::Empty)?;
    if format != FORMAT {
        return Err(BadFrame::Format(format));
    }
    if frame.len() > FRAME_BYTES_MAX {
        return Err(BadFrame::TooLong);
    }
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(body).with_human_readable();
    deserializer.set_max_depth(DEPTH_MAX);
    let value = <T as Deserialize>::deserialize(&mut deserializer)
        .map_err(|error| BadFrame::Malformed(error.to_string()))?;
    // The deserializer does not tell its position. At the end, it finds no further marker.
    match bool::deserialize(&mut deserializer) {
        Err(rmp_serde::decode::Error::InvalidMarkerRead(_)) => Ok(value),
        Ok(_) | Err(_) => Err(BadFrame::Malformed("trailing bytes".to_owned())),
    }
}

/// Compresses a frame. The result may differ between builds, so applying a change must not use it.
pub(crate) fn deflate(frame: &[u8]) -> Vec<u8> {
    let mut deflated = Vec::new();
    let mut encoder = DeflateEncoder::new(frame, Compression::best());
    encoder.read_to_end(&mut deflated).expect("reading from memory cannot fail");
    deflated
}

/// Decodes the value in a result of [`deflate`].
pub(crate) fn decode_deflated<T: DeserializeOwned>(deflated: &[u8]) -> Result<T, BadFrame> {
    let mut frame = Vec::new();
    let mut inflated = DeflateDecoder::new(deflated).take(FRAME_BYTES_MAX as u64);
    inflated.read_to_end(&mut frame).map_err(|error| BadFrame::Malformed(error.to_string()))?;
    decode(&frame)
}

/// For a new field of a type that older data also holds in positional frames:
/// `#[serde(default, with = "wire::tagged::only")]`.
///
/// The field takes no bytes in a positional frame, and is read from one as its default. So any
/// other value needs feature level 11.
pub mod only {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    /// Writes the field, unless the frame is positional.
    ///
    /// # Errors
    ///
    /// Returns the serializer's error.
    pub fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { value.serialize(to) } else { to.serialize_unit() }
    }

    /// Reads the field, or returns its default if the frame is positional.
    ///
    /// # Errors
    ///
    /// Returns the deserializer's error.
    pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if from.is_human_readable() { T::deserialize(from) } else { Ok(T::default()) }
    }
}

/// For nested options, and lists with a size budget: `#[serde(with = "wire::tagged::compact")]`.
/// The field stays positional inside a tagged frame, so its items cannot gain fields.
pub mod compact {
    use bytes::Bytes;
    use serde::de::{DeserializeOwned, Error as _};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    /// Writes the field.
    ///
    /// # Errors
    ///
    /// Returns the serializer's error.
    pub fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            return to.serialize_bytes(&crate::wire::encode(value));
        }
        value.serialize(to)
    }

    /// Reads the field.
    ///
    /// # Errors
    ///
    /// Fails if the field is malformed.
    pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: DeserializeOwned,
        D: Deserializer<'de>,
    {
        if from.is_human_readable() {
            return crate::wire::decode(&Bytes::deserialize(from)?).map_err(D::Error::custom);
        }
        T::deserialize(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Old {
        id: u128,
        name: String,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        id: u128,
        #[serde(default, with = "only")]
        added: Option<u32>,
        name: String,
    }

    fn old() -> Old {
        Old { id: u128::MAX, name: "orders".to_owned() }
    }

    fn new(added: Option<u32>) -> New {
        New { id: u128::MAX, added, name: "orders".to_owned() }
    }

    #[test]
    fn type_can_gain_a_field() {
        assert_eq!(decode(&encode(&new(Some(7)))), Ok(new(Some(7))));
        assert_eq!(decode(&encode(&old())), Ok(new(None)));
        assert_eq!(decode(&encode(&new(Some(7)))), Ok(old()));
    }

    #[test]
    fn added_field_leaves_the_positional_frame_unchanged() {
        assert_eq!(wire::encode(&new(Some(7))), wire::encode(&old()));
        assert_eq!(wire::decode(&wire::encode(&old())), Ok(new(None)));
    }

    #[test]
    fn compact_field_takes_no_names() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct List(#[serde(with = "compact")] Vec<Old>);
        let list = List(vec![old(), old()]);
        assert_eq!(wire::encode(&list), wire::encode(&list.0));
        assert!(encode(&list).len() < encode(&list.0).len());
        assert_eq!(decode(&encode(&list)), Ok(list));
    }

    #[test]
    fn truncated_and_extended_frames_are_refused() {
        let frame = encode(&old());
        for length in 0..frame.len() {
            assert!(decode::<Old>(&frame[..length]).is_err(), "{length}");
        }
        for byte in 0..=u8::MAX {
            assert!(decode::<Old>(&[&frame[..], &[byte]].concat()).is_err(), "{byte}");
        }
    }
}
