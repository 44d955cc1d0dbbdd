//! The constants that all kinds of body share.

/// The media type of binary batches.
pub const MEDIA_TYPE: &str = "application/vnd.sprawl.batch";
/// The highest header count that decodes. It bounds the decoder's memory; the broker's limit on
/// the headers of a message is lower.
pub const HEADER_COUNT_MAX: usize = 1_000;

pub(super) const VERSION: u8 = 1;
/// The length that stands for a null header value.
pub(super) const NULL_LENGTH: u32 = u32::MAX;

/// The second byte of a body.
#[derive(Clone, Copy, Debug)]
pub(super) enum BodyKind {
    Publish = 1,
    Results = 2,
    Fetch = 3,
    Pull = 4,
}

// The flags that published and stored messages have in common.
pub(super) const TOPIC: u16 = 0x001;
pub(super) const ID: u16 = 0x002;
pub(super) const KEY: u16 = 0x004;
pub(super) const CONTENT_TYPE: u16 = 0x008;
pub(super) const HEADERS: u16 = 0x010;
pub(super) const PRIORITY: u16 = 0x080;
pub(super) const SEQUENCE: u16 = 0x100;
