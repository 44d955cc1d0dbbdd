//! Bounds-checked reads of Kafka's primitive types.

/// The unread part of an input. Each read returns `None` if its value is truncated or invalid.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*taken)
    }

    pub(super) fn int16(&mut self) -> Option<i16> {
        self.array().map(i16::from_be_bytes)
    }

    pub(super) fn int32(&mut self) -> Option<i32> {
        self.array().map(i32::from_be_bytes)
    }

    pub(super) fn int64(&mut self) -> Option<i64> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads an unsigned varint of at most five bytes.
    pub(super) fn unsigned_varint(&mut self) -> Option<u32> {
        u32::try_from(self.base128(5)?).ok()
    }

    /// Reads a zigzag-encoded 32-bit integer.
    pub(super) fn varint(&mut self) -> Option<i32> {
        self.unsigned_varint().map(|value| (value >> 1) as i32 ^ -((value & 1) as i32))
    }

    /// Reads a zigzag-encoded 64-bit integer.
    pub(super) fn varlong(&mut self) -> Option<i64> {
        self.base128(10).map(|value| (value >> 1) as i64 ^ -((value & 1) as i64))
    }

    /// Reads the bytes of a string with a 16-bit length. A null string is empty.
    pub(super) fn string(&mut self) -> Option<&'a [u8]> {
        let length = nullable_length(self.int16()?.into())?;
        self.take(length)
    }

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
pub(super) fn nullable_length(declared: i64) -> Option<usize> {
    if declared == -1 { Some(0) } else { usize::try_from(declared).ok() }
}
