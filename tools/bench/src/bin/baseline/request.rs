//! Parses just enough of an HTTP request to find its body.

use std::ops::Range;

use anyhow::{Context as _, ensure};

/// The maximum size of a request's head, and of its body.
pub(crate) const HEAD_BYTES_MAX: usize = 8 << 10;
pub(crate) const BODY_BYTES_MAX: usize = 16 << 20;

const HEAD_END: &[u8] = b"\r\n\r\n";

/// Returns the position of the body, which may end beyond the bytes that were `received` so far.
/// Returns `None` while the head is incomplete.
pub(crate) fn find_body(received: &[u8]) -> anyhow::Result<Option<Range<usize>>> {
    let searched = &received[..received.len().min(HEAD_BYTES_MAX)];
    let Some(head_bytes) = memchr::memmem::find(searched, HEAD_END) else {
        ensure!(searched.len() < HEAD_BYTES_MAX, "the head exceeds {HEAD_BYTES_MAX} bytes");
        return Ok(None);
    };
    let head = str::from_utf8(&received[..head_bytes])?;
    let is_publish = head.starts_with("POST /publish ") || head.starts_with("POST /publish/batch ");
    ensure!(is_publish, "the request is not a publish");

    let mut headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    let (_, length) = headers
        .find(|(name, _)| name.eq_ignore_ascii_case("content-length"))
        .context("the request has no content-length")?;
    let length: usize = length.trim().parse().context("the content-length is not a number")?;
    ensure!(length <= BODY_BYTES_MAX, "the body exceeds {BODY_BYTES_MAX} bytes");
    let start = head_bytes + HEAD_END.len();
    Ok(Some(start..start + length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_is_found_as_soon_as_the_head_is_complete() {
        let head = "POST /publish HTTP/1.1\r\nhost: localhost:1\r\nContent-Length: 6\r\n\r\n";
        let request = format!("{head}a\r\n\r\nb");
        for received in 0..=request.len() {
            let body = find_body(&request.as_bytes()[..received]).expect("a valid request");
            let expected = (received >= head.len()).then_some(head.len()..request.len());
            assert_eq!(body, expected, "after {received} bytes");
        }
    }

    #[test]
    fn other_requests_are_rejected() {
        for head in [
            "PUT /topics/a HTTP/1.1\r\ncontent-length: 2",
            "POST /publisher HTTP/1.1\r\ncontent-length: 2",
            "POST /publish/batch HTTP/1.1\r\ntransfer-encoding: chunked",
            "POST /publish/batch HTTP/1.1\r\ncontent-length: -1",
            "POST /publish/batch HTTP/1.1\r\ncontent-length: 16777217",
        ] {
            assert!(find_body(format!("{head}\r\n\r\n").as_bytes()).is_err(), "{head}");
        }
    }

    #[test]
    fn endless_head_is_rejected() {
        assert!(find_body(&[b'a'; HEAD_BYTES_MAX]).is_err());
    }
}
