//! Reads request bodies, with a size limit, a timeout, and a memory budget shared by all requests.
//! The limit and the budget apply to a compressed body both before and after decompression.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CONTENT_LENGTH, EXPECT};
use bytes::{Bytes, BytesMut};
use futures_util::TryFutureExt as _;
use http_body_util::BodyExt as _;
use sprawl_core::records::Compression;
use sprawl_server_service::access::quota::{ClientQuota, Reservation};
use sprawl_server_service::settings::Limits;
use sprawl_server_service::{Service, ServiceError};

use super::content_encoding;
use crate::api::connection;
use crate::problem::{Kind, Problem};

/// Maximum bytes of a rejected body that are read and discarded, so that a client that is still
/// writing can receive the error response.
const DISCARDED_BYTES_MAX: usize = 64 << 20;

/// The size up to which a body is copied. That frees the connection's much larger read buffer for
/// the next request, while it is still in the processor's cache.
const COPIED_BYTES_MAX: usize = 2 << 10;

/// A request body, charged to its client's quota until it is dropped.
pub(crate) struct BufferedBody {
    pub(crate) bytes: Bytes,
    pub(crate) reservation: Reservation,
}

/// The facts that the head of a request gives about its body.
struct Announced {
    content_length: Option<usize>,
    expects_continue: bool,
    compression: Result<Compression, Problem>,
}

/// Reads a complete request body, and decompresses it.
///
/// # Errors
///
/// 413 if it is too large, 415 if its coding is unknown, 408 on timeout, 429 if the client is over
/// its quota, and 400 if the body is incomplete or does not decompress.
pub(crate) fn read(
    service: &Service,
    request: Request,
) -> impl Future<Output = Result<BufferedBody, Problem>> + use<> {
    let Limits { body_wait_max, body_bytes_max, .. } = *service.limits();
    // The future takes only what it needs from the large head of the request.
    let headers = request.headers();
    let content_length = headers.get(CONTENT_LENGTH);
    let announced = Announced {
        content_length: content_length.and_then(|length| length.to_str().ok()?.parse().ok()),
        expects_continue: headers.contains_key(EXPECT),
        compression: content_encoding::of(headers),
    };
    let quota = connection(request.extensions()).quota.clone();
    let buffering = buffer_body(request.into_body(), announced, quota, body_bytes_max);
    tokio::time::timeout(body_wait_max, buffering).unwrap_or_else(move |_| {
        let seconds = body_wait_max.as_secs();
        let detail = format!("the request body did not arrive within {seconds} s");
        Err(Problem::new(Kind::TooSlow, detail))
    })
}

async fn buffer_body(
    mut body: Body,
    Announced { content_length, expects_continue, compression }: Announced,
    quota: Arc<ClientQuota>,
    limit: usize,
) -> Result<BufferedBody, Problem> {
    let accepted = if content_length.is_some_and(|length| length > limit) {
        Err(too_large(limit, ""))
    } else {
        compression.and_then(|compression| Ok((compression, quota.reserve(0)?)))
    };
    let (compression, mut reservation) = match accepted {
        Ok(accepted) => accepted,
        Err(problem) => {
            // Otherwise a client that is still sending would see a reset, and not the status.
            if !expects_continue {
                discard(&mut body).await;
            }
            return Err(problem);
        }
    };
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame
            .map_err(|_| Problem::new(Kind::Malformed, "the request body ended unexpectedly"))?;
        let Ok(part) = frame.into_data() else { continue };
        if first.len() + all.len() + part.len() > limit {
            discard(&mut body).await;
            return Err(too_large(limit, ""));
        }
        if !reservation.grow(part.len()) {
            discard(&mut body).await;
            return Err(ServiceError::OverQuota.into());
        }
        if first.is_empty() && all.is_empty() {
            let is_small = part.len() <= COPIED_BYTES_MAX;
            first = if is_small { Bytes::copy_from_slice(&part) } else { part };
            continue;
        }
        if all.is_empty() {
            all.reserve(content_length.unwrap_or(2 * (first.len() + part.len())));
            all.extend_from_slice(&first);
            first = Bytes::new();
        }
        all.extend_from_slice(&part);
    }
    let bytes = if all.is_empty() { first } else { all.freeze() };
    if compression == Compression::None {
        return Ok(BufferedBody { bytes, reservation });
    }

    // This does not wait, so each worker thread has at most one body that no quota counts.
    let plain = content_encoding::decode(compression, bytes, limit)?;
    let plain = plain.ok_or_else(|| too_large(limit, " after decompression"))?;
    drop(reservation);
    charge_body(&quota, plain)
}

/// Charges a body that has already been received to the client's quota.
///
/// # Errors
///
/// 429 if the client is over its quota.
pub(crate) fn charge_body(quota: &Arc<ClientQuota>, bytes: Bytes) -> Result<BufferedBody, Problem> {
    let reservation = quota.reserve(bytes.len())?;
    Ok(BufferedBody { bytes, reservation })
}

fn too_large(limit: usize, when: &str) -> Problem {
    Problem::new(
        Kind::TooLarge,
        format!(
            "the request body exceeds the limit of {limit} bytes{when}; send less per request, \
             or raise --body-max-size"
        ),
    )
}

/// Reads the rest of a body without keeping it, up to [`DISCARDED_BYTES_MAX`].
pub(crate) async fn discard(body: &mut Body) {
    let mut discarded = 0;
    while let Some(Ok(frame)) = body.frame().await {
        discarded += frame.data_ref().map_or(0, Bytes::len);
        if discarded > DISCARDED_BYTES_MAX {
            return;
        }
    }
}
