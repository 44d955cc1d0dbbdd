//! Decodes the text files that users write: data, scripts, settings and secrets.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult};
pub use encoding_rs::{Encoding, UTF_8};

/// The line at which an input stops being text. It never quotes the input.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("line {line} is not {encoding} text")]
pub struct DecodeError {
    line: usize,
    encoding: &'static str,
}

/// Decodes a whole file: UTF-8, or UTF-16 if a byte order mark says so.
///
/// # Errors
///
/// Fails with a [`DecodeError`] if the bytes are not such text.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    io::read_to_string(TextReader::new(bytes, UTF_8))
}

/// Converts a stream to UTF-8 without a byte order mark, as its bytes arrive.
///
/// No character is ever replaced: the text before an invalid byte is followed by a [`DecodeError`].
pub struct TextReader<R> {
    input: BufReader<R>,
    decoder: Decoder,
    decoded: VecDeque<u8>,
    /// The result of every read after the rest of `decoded`.
    end: Option<Result<(), DecodeError>>,
    line: usize,
    previous: u8,
}

impl<R: Read> TextReader<R> {
    /// Creates a reader for text in `encoding`. A byte order mark overrides that.
    pub fn new(input: R, encoding: &'static Encoding) -> Self {
        Self {
            input: BufReader::new(input),
            decoder: encoding.new_decoder(),
            decoded: VecDeque::new(),
            end: None,
            line: 1,
            previous: 0,
        }
    }

    fn decode_more(&mut self) -> io::Result<()> {
        let bytes = self.input.fill_buf()?;
        let is_last = bytes.is_empty();
        let room = self.decoder.max_utf8_buffer_length_without_replacement(bytes.len());
        let mut text = vec![0; room.expect("the buffer is small")];
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(bytes, &mut text, is_last);
        self.input.consume(read);
        text.truncate(written);

        for &byte in &text {
            self.line += usize::from(byte == b'\r' || (byte == b'\n' && self.previous != b'\r'));
            self.previous = byte;
        }
        self.decoded = text.into();
        if matches!(result, DecoderResult::Malformed(..)) {
            let encoding = self.decoder.encoding().name();
            self.end = Some(Err(DecodeError { line: self.line, encoding }));
        } else if is_last {
            self.end = Some(Ok(()));
        }
        Ok(())
    }
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.is_empty() {
            match self.end {
                None => self.decode_more()?,
                Some(Ok(())) => return Ok(0),
                Some(Err(error)) => return Err(io::Error::new(io::ErrorKind::InvalidData, error)),
            }
        }
        self.decoded.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::WINDOWS_1252;

    use super::*;

    #[test]
    fn byte_order_mark_overrides_the_encoding_wherever_reads_end() {
        for bytes in [
            &b"\xe9\r\n"[..],
            b"\xef\xbb\xbf\xc3\xa9\r\n",
            b"\xff\xfe\xe9\0\r\0\n\0",
            b"\xfe\xff\0\xe9\0\r\0\n",
        ] {
            for at in 0..bytes.len() {
                let reader = TextReader::new(bytes[..at].chain(&bytes[at..]), WINDOWS_1252);
                assert_eq!(io::read_to_string(reader).expect("text"), "é\r\n", "{bytes:?}");
            }
        }
    }

    #[test]
    fn invalid_bytes_are_reported_with_their_line() {
        for (bytes, error) in [
            (&b"a\r\nb\rc\ncaf\xe9"[..], "line 4 is not UTF-8 text"),
            (b"\xff\xfea\0\n\0\0\xd8", "line 2 is not UTF-16LE text"),
        ] {
            assert_eq!(decode(bytes).expect_err(error).to_string(), error);
        }
    }
}
