//! Confluent's wire format: a zero byte, a big-endian schema id of four bytes, and the body.

use crate::error::Violation;

/// Splits a payload into its schema id and its body. Returns `None` for any other format.
pub fn schema_id(payload: &[u8]) -> Option<(u32, &[u8])> {
    let (id, body) = payload.strip_prefix(&[0])?.split_first_chunk()?;
    Some((u32::from_be_bytes(*id), body))
}

/// The unread part of an Avro or Protobuf body. The two formats share their primitive encodings.
#[derive(Clone, Copy)]
pub(crate) struct Cursor<'a>(pub(crate) &'a [u8]);

impl<'a> Cursor<'a> {
    pub(crate) fn varint(&mut self) -> Result<u64, Violation> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            if shift == 63 && byte > 1 {
                break;
            }
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Violation::new("an integer is longer than 64 bits"))
    }

    pub(crate) fn signed_varint(&mut self) -> Result<i64, Violation> {
        self.varint().map(zigzag)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Violation> {
        let (head, rest) = self.0.split_first_chunk().ok_or_else(truncated)?;
        self.0 = rest;
        Ok(*head)
    }

    pub(crate) fn take(&mut self, length: u64) -> Result<&'a [u8], Violation> {
        let length = usize::try_from(length).map_err(|_| truncated())?;
        self.0.split_off(..length).ok_or_else(truncated)
    }
}

pub(crate) fn put_signed_varint(number: i64, out: &mut Vec<u8>) {
    let mut rest = (number << 1 ^ number >> 63).cast_unsigned();
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

pub(crate) fn zigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -(value & 1).cast_signed()
}

pub(crate) fn utf8(bytes: &[u8]) -> Result<&str, Violation> {
    str::from_utf8(bytes).map_err(|_| Violation::new("the string is not valid UTF-8"))
}

fn truncated() -> Violation {
    Violation::new("the message ends before the value does")
}
