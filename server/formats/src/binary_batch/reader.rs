//! Reads the fields of a body, and checks every length against the bytes that are left.

use sprawl_core::broker::routing::BATCH_ITEMS_MAX;

use super::error::{DecodeError, DecodeFault};
use super::layout::{BodyKind, HEADER_COUNT_MAX, HEADERS, NULL_LENGTH, SEQUENCE, TOPIC, VERSION};

/// The size of the smallest item of any kind: flags and an empty payload.
const ITEM_BYTES_MIN: usize = 6;

pub(super) type Decoded<T> = Result<T, DecodeError>;

/// A position in a body.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
    position: usize,
    /// The number of items that the body declares.
    count: usize,
    /// The number of the current item, from 1.
    item: Option<usize>,
    /// The flags that were read last.
    flags: u16,
    /// The topic that was read last.
    topic: Option<&'a str>,
}

impl<'a> Reader<'a> {
    /// Reads the version, the kind and the item count.
    pub(super) fn open(body: &'a [u8], kind: BodyKind) -> Decoded<Self> {
        let mut reader =
            Self { rest: body, position: 0, count: 0, item: None, flags: 0, topic: None };
        let version = reader.u8("version")?;
        if version != VERSION {
            return Err(reader.error(0, "version", DecodeFault::Version(version)));
        }
        let expected = kind as u8;
        let found = reader.u8("kind")?;
        if found != expected {
            return Err(reader.error(1, "kind", DecodeFault::Kind { expected, found }));
        }
        reader.count = reader.count_up_to("count", BATCH_ITEMS_MAX)?;
        Ok(reader)
    }

    /// Reads all items, which must end the body.
    pub(super) fn items<T>(mut self, read: impl Fn(&mut Self) -> Decoded<T>) -> Decoded<Vec<T>> {
        let mut items = Vec::with_capacity(self.count.min(self.rest.len() / ITEM_BYTES_MIN));
        for number in 1..=self.count {
            self.item = Some(number);
            items.push(read(&mut self)?);
        }
        self.item = None;
        match self.rest.len() {
            0 => Ok(items),
            left => Err(self.error(self.position, "the body", DecodeFault::TrailingBytes(left))),
        }
    }

    /// Reads a flags field, which selects the optional fields that follow.
    pub(super) fn flags(&mut self, known: u16) -> Decoded<()> {
        let start = self.position;
        self.flags = self.u16("flags")?;
        match self.flags & !known {
            0 => Ok(()),
            unknown => Err(self.error(start, "flags", DecodeFault::UnknownFlags(unknown))),
        }
    }

    pub(super) fn has(&self, flag: u16) -> bool {
        self.flags & flag != 0
    }

    /// Reads a field if its flag is set.
    pub(super) fn optional<T>(
        &mut self,
        flag: u16,
        field: &'static str,
        read: impl FnOnce(&mut Self, &'static str) -> Decoded<T>,
    ) -> Decoded<Option<T>> {
        if self.has(flag) { read(self, field).map(Some) } else { Ok(None) }
    }

    /// Reads the item's topic, or returns that of the previous item.
    pub(super) fn topic(&mut self) -> Decoded<&'a str> {
        if self.has(TOPIC) {
            self.topic = Some(self.string("topic")?);
        }
        self.topic.ok_or_else(|| self.error(self.position, "topic", DecodeFault::NoTopic))
    }

    /// Reads the item's headers, if it has any.
    pub(super) fn headers<T>(
        &mut self,
        read_value: impl Fn(&mut Self, &'static str) -> Decoded<T>,
    ) -> Decoded<Vec<(&'a str, T)>> {
        let mut headers = Vec::new();
        if self.has(HEADERS) {
            for _ in 0..self.count_up_to("header count", HEADER_COUNT_MAX)? {
                headers.push((self.string("header name")?, read_value(self, "header value")?));
            }
        }
        Ok(headers)
    }

    /// Reads the item's producer name and sequence number, if it has them.
    pub(super) fn sequence(&mut self) -> Decoded<Option<(&'a str, u64)>> {
        let producer = self.optional(SEQUENCE, "producer", Self::string)?;
        Ok(producer.zip(self.optional(SEQUENCE, "sequence", Self::u64)?))
    }

    pub(super) fn u8(&mut self, field: &'static str) -> Decoded<u8> {
        self.array(field).map(u8::from_le_bytes)
    }

    pub(super) fn u16(&mut self, field: &'static str) -> Decoded<u16> {
        self.array(field).map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self, field: &'static str) -> Decoded<u32> {
        self.array(field).map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self, field: &'static str) -> Decoded<u64> {
        self.array(field).map(u64::from_le_bytes)
    }

    pub(super) fn bytes(&mut self, field: &'static str) -> Decoded<&'a [u8]> {
        let length = self.u32(field)?;
        self.take(field, length as usize)
    }

    pub(super) fn nullable_bytes(&mut self, field: &'static str) -> Decoded<Option<&'a [u8]>> {
        match self.u32(field)? {
            NULL_LENGTH => Ok(None),
            length => self.take(field, length as usize).map(Some),
        }
    }

    pub(super) fn string(&mut self, field: &'static str) -> Decoded<&'a str> {
        let bytes = self.bytes(field)?;
        std::str::from_utf8(bytes).map_err(|error| {
            let position = self.position - bytes.len() + error.valid_up_to();
            self.error(position, field, DecodeFault::NotUtf8)
        })
    }

    fn count_up_to(&mut self, field: &'static str, max: usize) -> Decoded<usize> {
        let start = self.position;
        let count = self.u32(field)? as usize;
        if count > max {
            return Err(self.error(start, field, DecodeFault::TooMany { count, max }));
        }
        Ok(count)
    }

    fn array<const N: usize>(&mut self, field: &'static str) -> Decoded<[u8; N]> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(field, N)?);
        Ok(array)
    }

    fn take(&mut self, field: &'static str, length: usize) -> Decoded<&'a [u8]> {
        let Some((taken, rest)) = self.rest.split_at_checked(length) else {
            let fault = DecodeFault::Truncated { expected: length, found: self.rest.len() };
            return Err(self.error(self.position, field, fault));
        };
        self.rest = rest;
        self.position += length;
        Ok(taken)
    }

    fn error(&self, position: usize, field: &'static str, fault: DecodeFault) -> DecodeError {
        DecodeError { item: self.item, position, field, fault }
    }
}
