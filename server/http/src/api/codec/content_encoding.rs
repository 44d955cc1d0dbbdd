//! The `Content-Encoding` of a request, and the decompression of its body.

use axum::http::HeaderMap;
use axum::http::header::{CONTENT_ENCODING, TRANSFER_ENCODING};
use bytes::Bytes;
use sprawl_core::records::{Compression, RecordsError, decompress};

use crate::problem::{Kind, Problem};

/// Returns the compression of a request's body.
///
/// # Errors
///
/// 415 for an unknown coding, and for a body that is compressed more than once.
pub(crate) fn of(headers: &HeaderMap) -> Result<Compression, Problem> {
    // hyper removes only the chunks, and would pass any other transfer coding on as content.
    let mut transfers = headers.get_all(TRANSFER_ENCODING).iter();
    if transfers.any(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"chunked")) {
        let detail =
            "the only Transfer-Encoding is chunked; name a compression in Content-Encoding";
        return Err(Problem::new(Kind::Encoded, detail.to_owned()));
    }
    let values = headers.get_all(CONTENT_ENCODING).iter();
    let codings = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    let codings = codings.map(|coding| coding.trim_ascii().to_ascii_lowercase());
    let codings: Vec<Vec<u8>> = codings.filter(|it| !it.is_empty() && it != b"identity").collect();
    match codings.as_slice() {
        [] => Ok(Compression::None),
        [only] if only == b"gzip" || only == b"x-gzip" => Ok(Compression::Gzip),
        [only] if only == b"zstd" => Ok(Compression::Zstd),
        _ => {
            let names = codings.join(&b", "[..]);
            let detail = format!(
                "Content-Encoding '{}' is not supported; use one of gzip and zstd, or none",
                names.escape_ascii()
            );
            Err(Problem::new(Kind::Encoded, detail))
        }
    }
}

/// Decompresses a body. Returns `None` if the result exceeds `limit`.
///
/// # Errors
///
/// 400 if the body is not valid in its compression, which an empty one never is.
pub(crate) fn decode(
    compression: Compression,
    body: Bytes,
    limit: usize,
) -> Result<Option<Bytes>, Problem> {
    match decompress(compression, body, limit) {
        Ok(plain) => Ok(Some(plain)),
        Err(RecordsError::TooLarge) => Ok(None),
        Err(_) => {
            let name = compression.name();
            let window = if compression == Compression::Zstd { "too large a window, " } else { "" };
            let detail = format!(
                "the request body does not decompress as {name}: it has another format, {window}\
                 or missing, damaged or trailing bytes"
            );
            Err(Problem::new(Kind::Malformed, detail))
        }
    }
}

/// Returns the advice to append to an error, if a body is compressed without saying so.
pub(super) fn advice(body: &[u8]) -> &'static str {
    match body {
        [0x1f, 0x8b, ..] => ", or be sent with Content-Encoding: gzip",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => ", or be sent with Content-Encoding: zstd",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn body_has_at_most_one_known_coding() {
        let cases: [(&[&str], _); 9] = [
            (&[], Some(Compression::None)),
            (&["", "Identity"], Some(Compression::None)),
            (&["GZIP"], Some(Compression::Gzip)),
            (&["x-gzip"], Some(Compression::Gzip)),
            (&["identity , zstd"], Some(Compression::Zstd)),
            (&["br"], None),
            (&["lz4"], None),
            (&["gzip, gzip"], None),
            (&["gzip", "zstd"], None),
        ];
        for (values, expected) in cases {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(CONTENT_ENCODING, HeaderValue::from_static(value));
            }
            assert_eq!(of(&headers).ok(), expected, "{values:?}");
        }
    }

    #[test]
    fn only_transfer_coding_is_chunked() {
        for (coding, is_accepted) in [("Chunked", true), ("gzip, chunked", false)] {
            let mut headers = HeaderMap::new();
            headers.insert(TRANSFER_ENCODING, HeaderValue::from_static(coding));
            assert_eq!(of(&headers).is_ok(), is_accepted, "{coding}");
        }
    }
}
