//! Decodes the text files that users write: data, scripts, settings and secrets.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult};
pub use encoding_rs::{Encoding, UTF_8};

/// The line at which an input stops being text. It never quotes the input.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The line has bytes that are invalid in the named encoding.
    #[error("line {0} is not {1} text")]
    Malformed(usize, &'static str),
    /// The line has a NUL character. It is valid in every encoding, but text has none.
    #[error("line {0} has a NUL byte, so it may be UTF-16 without a byte order mark")]
    Nul(usize),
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
/// No character is ever replaced: the text before an invalid byte or a NUL is followed by a
/// [`DecodeError`].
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
        let nul = text.iter().position(|byte| *byte == 0);
        if let Some(at) = nul {
            text.truncate(at);
            // In UTF-16LE, the NUL is the second half of a line end, and that line is invalid too.
            text.pop_if(|byte| matches!(*byte, b'\r' | b'\n'));
        }

        for &byte in &text {
            self.line += usize::from(byte == b'\r' || (byte == b'\n' && self.previous != b'\r'));
            self.previous = byte;
        }
        self.decoded = text.into();
        if nul.is_some() {
            self.end = Some(Err(DecodeError::Nul(self.line)));
        } else if matches!(result, DecoderResult::Malformed(..)) {
            let encoding = self.decoder.encoding().name();
            self.end = Some(Err(DecodeError::Malformed(self.line, encoding)));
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

    #[test]
    fn utf16_without_a_byte_order_mark_yields_no_whole_line() {
        // The bytes of the Cyrillic letters are valid UTF-8, and none of them is NUL.
        for text in ["a\nb\n", "\nb", "да\nb", "да\r\nb"] {
            for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = text.encode_utf16().flat_map(to_bytes).collect();
                let mut lines = BufReader::new(TextReader::new(bytes.as_slice(), UTF_8)).lines();
                let error = lines.next().expect("a result").expect_err(text).to_string();
                assert!(error.starts_with("line 1 has a NUL byte"), "{error}");
            }
        }
    }
}
