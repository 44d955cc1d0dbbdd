//! Bounds-checked reads of Kafka's primitive types.

/// The unread part of an input. Each read returns `None` if its value is truncated or invalid.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads `length` bytes.
    #[inline]
    pub fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    /// Reads `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*taken)
    }

    /// Reads a 16-bit integer.
    #[inline]
    pub fn int16(&mut self) -> Option<i16> {
        self.array().map(i16::from_be_bytes)
    }

    /// Reads a 32-bit integer.
    #[inline]
    pub fn int32(&mut self) -> Option<i32> {
        self.array().map(i32::from_be_bytes)
    }

    /// Reads a 64-bit integer.
    #[inline]
    pub fn int64(&mut self) -> Option<i64> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads an unsigned varint of at most five bytes.
    #[inline]
    pub fn unsigned_varint(&mut self) -> Option<u32> {
        u32::try_from(self.base128(5)?).ok()
    }

    /// Reads a zigzag-encoded 32-bit integer.
    #[inline]
    pub fn varint(&mut self) -> Option<i32> {
        self.unsigned_varint().map(|value| (value >> 1) as i32 ^ -((value & 1) as i32))
    }

    /// Reads a zigzag-encoded 64-bit integer.
    #[inline]
    pub(crate) fn varlong(&mut self) -> Option<i64> {
        self.base128(10).map(|value| (value >> 1) as i64 ^ -((value & 1) as i64))
    }

    /// Reads the bytes of a string with a 16-bit length. A null string is empty.
    #[inline]
    pub fn string(&mut self) -> Option<&'a [u8]> {
        let length = nullable_length(self.int16()?.into())?;
        self.take(length)
    }

    #[inline]
    fn base128(&mut self, bytes_max: u32) -> Option<u64> {
        let mut value = 0;
        for index in 0..bytes_max {
            let [byte] = self.array::<1>()?;
            value |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }
}

/// Converts a declared length. Null (-1) is zero, and lower values are invalid.
#[must_use]
pub fn nullable_length(declared: i64) -> Option<usize> {
    if declared == -1 { Some(0) } else { usize::try_from(declared).ok() }
}

/// Writes an unsigned varint.
pub fn put_unsigned_varint(buffer: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        buffer.push(value as u8 | 0x80);
        value >>= 7;
    }
    buffer.push(value as u8);
}
