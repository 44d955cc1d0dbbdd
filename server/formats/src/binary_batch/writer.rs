//! Writes the fields of a body, and sets the flag of each optional field that is present.

use super::layout::{BodyKind, HEADERS, NULL_LENGTH, SEQUENCE, TOPIC, VERSION};

/// The position of the item count, after the version and the kind.
const COUNT_POSITION: usize = 2;

/// A body under construction.
#[derive(Debug)]
pub(super) struct Writer {
    body: Vec<u8>,
    count: u32,
    /// The position of the flags that were written last.
    flags_position: usize,
    /// The topic that was written last.
    topic: Option<String>,
}

impl Writer {
    /// Starts a body, with space for `capacity` bytes.
    pub(super) fn new(kind: BodyKind, capacity: usize) -> Self {
        let mut body = Vec::with_capacity(capacity);
        body.extend_from_slice(&[VERSION, kind as u8, 0, 0, 0, 0]);
        Self { body, count: 0, flags_position: 0, topic: None }
    }

    pub(super) fn begin_item(&mut self) {
        self.count += 1;
    }

    /// Fills in the item count, and returns the body.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.body[COUNT_POSITION..][..4].copy_from_slice(&self.count.to_le_bytes());
        self.body
    }

    /// Writes a flags field, to which the optional fields that follow add their flags.
    pub(super) fn flags(&mut self, initial: u16) {
        self.flags_position = self.body.len();
        self.u16(initial);
    }

    /// Writes a field and sets its flag, if it has a value.
    pub(super) fn optional<T>(
        &mut self,
        flag: u16,
        value: Option<T>,
        write: impl FnOnce(&mut Self, T),
    ) {
        if let Some(value) = value {
            let [low, high] = flag.to_le_bytes();
            self.body[self.flags_position] |= low;
            self.body[self.flags_position + 1] |= high;
            write(self, value);
        }
    }

    /// Writes the item's topic, unless it is that of the previous item.
    pub(super) fn topic(&mut self, topic: &str) {
        if self.topic.as_deref() != Some(topic) {
            self.optional(TOPIC, Some(topic), Self::string);
            topic.clone_into(self.topic.get_or_insert_default());
        }
    }

    /// Writes the item's headers, if it has any.
    pub(super) fn headers<T: Copy>(
        &mut self,
        headers: &[(&str, T)],
        write_value: impl Fn(&mut Self, T),
    ) {
        self.optional(HEADERS, (!headers.is_empty()).then_some(headers.len()), Self::length);
        for &(name, value) in headers {
            self.string(name);
            write_value(self, value);
        }
    }

    /// Writes the item's producer name and sequence number, if it has them.
    pub(super) fn sequence(&mut self, sequence: Option<(&str, u64)>) {
        self.optional(SEQUENCE, sequence, |writer, (producer, number)| {
            writer.string(producer);
            writer.u64(number);
        });
    }

    pub(super) fn u8(&mut self, number: u8) {
        self.body.push(number);
    }

    pub(super) fn u16(&mut self, number: u16) {
        self.body.extend_from_slice(&number.to_le_bytes());
    }

    pub(super) fn u32(&mut self, number: u32) {
        self.body.extend_from_slice(&number.to_le_bytes());
    }

    pub(super) fn u64(&mut self, number: u64) {
        self.body.extend_from_slice(&number.to_le_bytes());
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.length(bytes.len());
        self.body.extend_from_slice(bytes);
    }

    pub(super) fn nullable_bytes(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bytes(bytes),
            None => self.u32(NULL_LENGTH),
        }
    }

    pub(super) fn string(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    fn length(&mut self, length: usize) {
        let length = u32::try_from(length).ok().filter(|length| *length != NULL_LENGTH);
        self.u32(length.expect("a field is smaller than 4 GiB"));
    }
}
