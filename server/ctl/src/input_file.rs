//! Reads the file that a command names, where `-` is standard input.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use sprawl_io::text::{self, Encoding, TextReader, UTF_8};
use sprawl_server_formats::size;
use sprawl_server_formats::text::with_line_feeds;

/// The maximum size of a file that is read whole; more than a node accepts.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The option of the commands that read text which other programs have saved.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct EncodingOption {
    /// The encoding of input without a byte order mark, such as windows-1252; defaults to UTF-8
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
}

impl EncodingOption {
    pub(crate) fn is_given(self) -> bool {
        self.encoding.is_some()
    }

    /// Decodes a stream.
    pub(crate) fn decode<R: Read>(self, input: R) -> Text<R> {
        Text { input: TextReader::new(input, self.encoding.unwrap_or(UTF_8)), previous: 0 }
    }

    /// Reads a whole file as text with LF.
    pub(crate) fn read(self, path: &Path) -> anyhow::Result<String> {
        let text = io::read_to_string(self.decode(bytes(path)?.as_slice()));
        text.with_context(|| format!("cannot read {}", path.display()))
    }
}

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(name.as_bytes())
        .ok_or("expected a name such as windows-1252, macintosh, shift_jis or utf-16le")
}

/// A stream of UTF-8 whose lines end with LF. It does not wait for the byte after a CR.
pub(crate) struct Text<R> {
    input: TextReader<R>,
    previous: u8,
}

impl<R: Read> Read for Text<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.input.read(buffer).map_err(with_advice)?;
            let mut kept = 0;
            for index in 0..length {
                let byte = buffer[index];
                if (std::mem::replace(&mut self.previous, byte), byte) != (b'\r', b'\n') {
                    buffer[kept] = if byte == b'\r' { b'\n' } else { byte };
                    kept += 1;
                }
            }
            // A result of 0 would mean the end of the input.
            if kept > 0 || length == 0 {
                return Ok(kept);
            }
        }
    }
}

fn with_advice(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::InvalidData {
        return error;
    }
    let advice = "name the encoding, as in --encoding windows-1252 or --encoding utf-16le";
    io::Error::new(error.kind(), format!("{error}; {advice}"))
}

/// Opens a file, or standard input.
pub(crate) fn open(path: &Path) -> anyhow::Result<Box<dyn Read + Send>> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stdin()));
    }
    Ok(Box::new(File::open(path).with_context(|| format!("cannot read {}", path.display()))?))
}

/// Reads a whole file.
pub(crate) fn bytes(path: &Path) -> anyhow::Result<Vec<u8>> {
    let name = path.display();
    let mut bytes = Vec::new();
    let read = open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    let length = read.with_context(|| format!("cannot read {name}"))? as u64;
    ensure!(length <= FILE_BYTES_MAX, "{name} is larger than {}", size::render(FILE_BYTES_MAX));
    ensure!(length > 0, "{name} is empty");
    Ok(bytes)
}

/// Reads a whole file as text, for a command without `--encoding`.
pub(crate) fn text(path: &Path) -> anyhow::Result<String> {
    to_text(path, &bytes(path)?)
}

/// Converts the contents of the file at `path` to text with LF and no byte order mark.
pub(crate) fn to_text(path: &Path, bytes: &[u8]) -> anyhow::Result<String> {
    let text = text::decode(bytes).map(|text| with_line_feeds(&text));
    text.map_err(|cause| anyhow!("cannot read {}: {cause}; save it as UTF-8", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_end_may_span_two_reads() {
        let input = b"a\r".chain(&b"\n"[..]).chain(&b"b\r\rc\r\n\n"[..]);
        let text = io::read_to_string(EncodingOption::default().decode(input));
        assert_eq!(text.expect("text"), "a\nb\n\nc\n\n");
    }
}
