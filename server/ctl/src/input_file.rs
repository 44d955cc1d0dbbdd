//! Reads the file that a command names, where `-` is standard input.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use sprawl_server_formats::{size, text};

/// The maximum size of a file that is read whole; more than a node accepts.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Converts the line ends CRLF and CR of a stream to LF, without waiting for the byte after a CR.
pub(crate) struct LineFeeds<R> {
    input: R,
    previous: u8,
}

impl<R> LineFeeds<R> {
    pub(crate) fn new(input: R) -> Self {
        Self { input, previous: 0 }
    }
}

impl<R: Read> Read for LineFeeds<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.input.read(buffer)?;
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

/// Reads a whole file as UTF-8 text, without a byte order mark.
pub(crate) fn text(path: &Path) -> anyhow::Result<String> {
    to_text(path, &bytes(path)?)
}

/// Converts the contents of the file at `path` to text with LF and no byte order mark.
pub(crate) fn to_text(path: &Path, bytes: &[u8]) -> anyhow::Result<String> {
    let text = text::utf8(bytes).map(text::with_line_feeds);
    text.map_err(|cause| anyhow!("cannot read {}: {cause}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_end_may_span_two_reads() {
        let input = b"a\r".chain(&b"\n"[..]).chain(&b"b\r\rc\r\n\n"[..]);
        assert_eq!(io::read_to_string(LineFeeds::new(input)).expect("text"), "a\nb\n\nc\n\n");
    }
}
