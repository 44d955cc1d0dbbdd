//! Response compression (zstd or gzip), negotiated through `Accept-Encoding`.
//!
//! Only responses of known length are compressed. Streaming responses control their own flushing.

use std::io::Write as _;

use axum::body::Body;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, VARY};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use sprawl_core::ids::Source;
use sprawl_server_service::access::budget::ByteBudget;
use zstd_safe::zstd_sys::ZSTD_EndDirective;
use zstd_safe::{CCtx, CParameter, InBuffer, OutBuffer};

/// Minimum response size for compression. Smaller responses fit in one packet anyway.
const BYTES_MIN: u64 = 1 << 10;
/// Bytes compressed before the task yields to other tasks on the thread.
const CHUNK_BYTES_MAX: usize = 64 << 10;
/// Zstandard level 1, which is about as fast as a memory copy.
const ZSTD_LEVEL: i32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coding {
    Zstd,
    Gzip,
}

/// An extension of a response whose body counts towards a budget, also once it is compressed.
#[derive(Clone)]
pub(super) struct ChargedTo {
    pub(super) budget: ByteBudget,
    pub(super) client: Source,
}

/// Returns the best coding that a request's `Accept-Encoding` allows.
pub(super) fn accepted_coding(headers: &HeaderMap) -> Option<Coding> {
    let accepted = headers.get_all(ACCEPT_ENCODING).iter();
    let accepted: Vec<&str> = accepted.filter_map(|value| value.to_str().ok()).collect();
    if accepted.is_empty() { None } else { negotiate(&accepted.join(",")) }
}

/// Compresses a response with `coding`, if it is long enough.
pub(super) async fn compress(mut response: Response, coding: Option<Coding>) -> Response {
    let headers = response.headers();
    let encoded = headers.contains_key(CONTENT_ENCODING) || headers.contains_key(CONTENT_RANGE);
    let long = response.body().size_hint().exact().is_some_and(|bytes| bytes >= BYTES_MIN);
    if encoded || !long {
        return response;
    }
    // Tell caches that the body depends on `Accept-Encoding`.
    response.headers_mut().append(VARY, HeaderValue::from_static("accept-encoding"));
    match coding {
        Some(coding) => Box::pin(compress_response(response, coding)).await,
        None => response,
    }
}

async fn compress_response(response: Response, coding: Coding) -> Response {
    let (mut head, body) = response.into_parts();
    let bytes = match body.collect().await {
        Ok(body) => body.to_bytes(),
        // Pass the body error on to the client.
        Err(error) => {
            let broken = futures_util::stream::once(async { Err::<Bytes, _>(error) });
            return Response::from_parts(head, Body::from_stream(broken));
        }
    };
    let (name, compressed) = match coding {
        Coding::Zstd => ("zstd", zstd(&bytes).await),
        Coding::Gzip => ("gzip", gzip(&bytes).await),
    };
    let Some(compressed) = compressed else {
        return Response::from_parts(head, Body::from(bytes));
    };
    let mut compressed = Bytes::from(compressed);
    if let Some(ChargedTo { budget, client }) = head.extensions.remove::<ChargedTo>() {
        compressed = budget.share(client).attach_to(compressed);
    }
    head.headers.remove(CONTENT_LENGTH);
    head.headers.insert(CONTENT_ENCODING, HeaderValue::from_static(name));
    Response::from_parts(head, Body::from(compressed))
}

/// Returns the coding with the highest client weight. Ties go to zstd, which is faster.
fn negotiate(accepted: &str) -> Option<Coding> {
    let weight = |name: &str| {
        let mut any = None;
        for entry in accepted.split(',') {
            let mut parts = entry.split(';').map(str::trim);
            let coding = parts.next().unwrap_or_default();
            let q = parts.find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok());
            let q = q.unwrap_or(1.0);
            if coding.eq_ignore_ascii_case(name) {
                return q;
            }
            if coding == "*" {
                any = Some(q);
            }
        }
        any.unwrap_or(0.0)
    };
    let zstd = weight("zstd");
    let gzip = weight("gzip");
    match (zstd > 0.0, gzip > 0.0) {
        (true, _) if zstd >= gzip => Some(Coding::Zstd),
        (_, true) => Some(Coding::Gzip),
        (_, false) => None,
    }
}

/// Compresses `bytes` with zstd. Returns `None` if zstd cannot allocate memory.
async fn zstd(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut context = CCtx::try_create()?;
    context.set_parameter(CParameter::CompressionLevel(ZSTD_LEVEL)).ok()?;
    let mut compressed = Vec::with_capacity(bytes.len() / 4);
    let mut piece = vec![0; CCtx::out_size()];
    let mut rest = bytes;
    loop {
        let (chunk, later) = rest.split_at(rest.len().min(CHUNK_BYTES_MAX));
        rest = later;
        let last = rest.is_empty();
        let end =
            if last { ZSTD_EndDirective::ZSTD_e_end } else { ZSTD_EndDirective::ZSTD_e_continue };
        let mut input = InBuffer::around(chunk);
        loop {
            let mut output = OutBuffer::around(&mut piece[..]);
            let left = context.compress_stream2(&mut output, &mut input, end).ok()?;
            compressed.extend_from_slice(output.as_slice());
            let taken = input.pos() == chunk.len();
            if taken && (!last || left == 0) {
                break;
            }
        }
        if last {
            return Some(compressed);
        }
        tokio::task::yield_now().await;
    }
}

async fn gzip(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(bytes.len() / 4), Compression::fast());
    for chunk in bytes.chunks(CHUNK_BYTES_MAX) {
        encoder.write_all(chunk).ok()?;
        tokio::task::yield_now().await;
    }
    encoder.finish().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negotiation_follows_accept_encoding_weights() {
        for (accepted, chosen) in [
            ("", None),
            ("br", None),
            ("identity", None),
            ("gzip", Some(Coding::Gzip)),
            ("gzip, deflate, br, zstd", Some(Coding::Zstd)),
            ("ZSTD;q=0.5, gzip;q=0.8", Some(Coding::Gzip)),
            ("zstd;q=0, gzip;q=0", None),
            ("*", Some(Coding::Zstd)),
            ("zstd;q=0, *", Some(Coding::Gzip)),
            ("*;q=0", None),
            (";;,q=,;q=x", None),
        ] {
            assert_eq!(negotiate(accepted), chosen, "{accepted}");
        }
    }
}
