//! The body of the response to a publish: one result per message.

use super::error::DecodeError;
use super::layout::{BodyKind, ID};
use super::reader::Reader;
use super::writer::Writer;

/// The status of a stored message.
const STORED: u16 = 200;
/// The only flag of a stored message.
const DUPLICATE: u16 = 0x001;
const MAY_BE_STORED: u16 = 0x001;
const RETRY_AFTER: u16 = 0x004;
/// Approximate size of one result, for preallocating the body.
const RESULT_BYTES: usize = 64;

/// The result of publishing one message.
pub type PublishResult<'a> = Result<PublishReceipt<'a>, PublishFailure<'a>>;

/// The position of a stored message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishReceipt<'a> {
    /// Whether the message was a duplicate. If so, the position is that of the original.
    pub duplicate: bool,
    /// The partition number within the topic.
    pub partition: u32,
    /// The offset in the partition.
    pub offset: u64,
    /// The message id.
    pub id: &'a str,
}

/// The problem document of a message that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishFailure<'a> {
    /// The HTTP status of the problem. Never 200.
    pub status: u16,
    /// Whether the outcome is unknown. If so, publish again with the same id.
    pub may_be_stored: bool,
    /// The message id, if known.
    pub id: Option<&'a str>,
    /// The seconds to wait before a retry.
    pub retry_after: Option<u32>,
    /// The URN that identifies the kind of problem.
    pub problem_type: &'a str,
    /// The short name of the kind of problem.
    pub title: &'a str,
    /// The explanation for people.
    pub detail: &'a str,
}

/// Encodes the results of a publish, one at a time.
#[derive(Debug)]
pub struct ResultsEncoder(Writer);

impl ResultsEncoder {
    /// Starts a body, with space for about `count` results.
    #[must_use]
    pub fn with_capacity(count: usize) -> Self {
        Self(Writer::new(BodyKind::Results, count * RESULT_BYTES))
    }

    /// Appends the result of the next message.
    ///
    /// # Panics
    ///
    /// If a failure has status 200, or a field has 4 GiB or more.
    pub fn push(&mut self, result: &PublishResult<'_>) {
        let writer = &mut self.0;
        writer.begin_item();
        match result {
            Ok(receipt) => {
                writer.u16(STORED);
                writer.flags(if receipt.duplicate { DUPLICATE } else { 0 });
                writer.u32(receipt.partition);
                writer.u64(receipt.offset);
                writer.string(receipt.id);
            }
            Err(failure) => {
                assert_ne!(failure.status, STORED, "a failure has an error status");
                writer.u16(failure.status);
                writer.flags(if failure.may_be_stored { MAY_BE_STORED } else { 0 });
                writer.optional(ID, failure.id, Writer::string);
                writer.optional(RETRY_AFTER, failure.retry_after, Writer::u32);
                writer.string(failure.problem_type);
                writer.string(failure.title);
                writer.string(failure.detail);
            }
        }
    }

    /// Returns the body.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.0.finish()
    }
}

/// Decodes the results of a publish, which are in request order.
///
/// # Errors
///
/// [`DecodeError`] if the body is malformed, or has too many items.
pub fn decode_results(body: &[u8]) -> Result<Vec<PublishResult<'_>>, DecodeError> {
    Reader::open(body, BodyKind::Results)?.items(read_result)
}

fn read_result<'a>(reader: &mut Reader<'a>) -> Result<PublishResult<'a>, DecodeError> {
    let status = reader.u16("status")?;
    if status == STORED {
        reader.flags(DUPLICATE)?;
        return Ok(Ok(PublishReceipt {
            duplicate: reader.has(DUPLICATE),
            partition: reader.u32("partition")?,
            offset: reader.u64("offset")?,
            id: reader.string("id")?,
        }));
    }
    reader.flags(MAY_BE_STORED | ID | RETRY_AFTER)?;
    Ok(Err(PublishFailure {
        status,
        may_be_stored: reader.has(MAY_BE_STORED),
        id: reader.optional(ID, "id", Reader::string)?,
        retry_after: reader.optional(RETRY_AFTER, "retry_after", Reader::u32)?,
        problem_type: reader.string("type")?,
        title: reader.string("title")?,
        detail: reader.string("detail")?,
    }))
}
