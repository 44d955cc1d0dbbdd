//! The `Content-Encoding` of a request.

use axum::http::HeaderMap;
use axum::http::header::CONTENT_ENCODING;
use sprawl_core::records::Compression;

use crate::problem::{Kind, Problem};

/// Returns the compression of a request's body.
///
/// # Errors
///
/// 415 for an unknown coding, and for a body that is compressed more than once.
pub(super) fn of(headers: &HeaderMap) -> Result<Compression, Problem> {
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
}
