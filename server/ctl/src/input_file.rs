//! Reads the file that a command names, where `-` is standard input.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use sprawl_server_formats::{size, text};

/// The maximum size of a file that is read whole; more than a node accepts.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Opens a file, or standard input.
pub(crate) fn open(path: &Path) -> anyhow::Result<Box<dyn Read + Send>> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stdin()));
    }
    Ok(Box::new(File::open(path).with_context(|| format!("cannot read {}", path.display()))?))
}

/// Reads a whole file.
pub(crate) fn bytes(path: &Path) -> anyhow::Result<Vec<u8>> {
    let (name, mut bytes) = (path.display(), Vec::new());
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

/// Converts the contents of the file at `path` to text, without a byte order mark.
pub(crate) fn to_text(path: &Path, bytes: &[u8]) -> anyhow::Result<String> {
    let text = text::utf8(bytes).map(str::to_owned);
    text.map_err(|cause| anyhow!("cannot read {}: {cause}", path.display()))
}
