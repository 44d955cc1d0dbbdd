//! Compression of the bodies of requests and responses.

use std::io::{Read as _, Write as _};

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use tokio::task::spawn_blocking;
use zstd_safe::{DCtx, InBuffer, OutBuffer};

/// The size from which a request body is compressed. A smaller one fits in a packet anyway.
const BODY_BYTES_MIN: usize = 1 << 10;
const ZSTD_LEVEL: i32 = 1;

/// The compression of the bodies that a [`Client`](crate::Client) sends and receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// gzip.
    Gzip,
    /// Zstandard, which is several times faster.
    Zstd,
}

impl Compression {
    /// The name in `Content-Encoding` and `Accept-Encoding`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        }
    }

    /// Compresses a request body. Returns `None` if it is small, or does not shrink.
    pub(crate) async fn compress(self, plain: Bytes) -> Option<Bytes> {
        let length = plain.len();
        if length < BODY_BYTES_MIN {
            return None;
        }
        let compressed = spawn_blocking(move || match self {
            Self::Gzip => gzip(&plain),
            Self::Zstd => zstd(&plain),
        });
        compressed.await.ok()?.filter(|it| it.len() < length).map(Bytes::from)
    }

    /// Decompresses a response body. Returns `None` if it is corrupt, or exceeds `bytes_max`.
    pub(crate) async fn decompress(self, compressed: Vec<u8>, bytes_max: usize) -> Option<Vec<u8>> {
        let plain = spawn_blocking(move || match self {
            Self::Gzip => gunzip(&compressed, bytes_max),
            Self::Zstd => unzstd(&compressed, bytes_max),
        });
        plain.await.ok()?
    }
}

fn gzip(plain: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(plain).ok()?;
    encoder.finish().ok()
}

fn zstd(plain: &[u8]) -> Option<Vec<u8>> {
    let mut compressed = vec![0; zstd_safe::compress_bound(plain.len())];
    let length = zstd_safe::compress(&mut compressed[..], plain, ZSTD_LEVEL).ok()?;
    compressed.truncate(length);
    Some(compressed)
}

fn gunzip(compressed: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut plain = Vec::new();
    MultiGzDecoder::new(compressed).take(bytes_max as u64 + 1).read_to_end(&mut plain).ok()?;
    (plain.len() <= bytes_max).then_some(plain)
}

fn unzstd(compressed: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut context = DCtx::try_create()?;
    let mut input = InBuffer::around(compressed);
    let mut piece = vec![0; DCtx::out_size()];
    let mut plain = Vec::new();
    loop {
        let mut output = OutBuffer::around(&mut piece[..]);
        let is_frame_complete = context.decompress_stream(&mut output, &mut input).ok()? == 0;
        if plain.len() + output.pos() > bytes_max {
            return None;
        }
        plain.extend_from_slice(output.as_slice());
        if input.pos() == compressed.len() && (is_frame_complete || output.pos() == 0) {
            return is_frame_complete.then_some(plain);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_whole_body_within_the_limit_decompresses() {
        let plain = Bytes::from("text ".repeat(100_000));
        for compression in [Compression::Gzip, Compression::Zstd] {
            let whole = compression.compress(plain.clone()).await.expect("it shrinks").to_vec();
            let at_limit = compression.decompress(whole.clone(), plain.len()).await;
            assert!(at_limit.is_some_and(|it| it == plain), "{compression:?}");
            assert!(compression.decompress(whole.clone(), plain.len() - 1).await.is_none());
            for length in [0, 5, whole.len() - 1] {
                let cut = whole[..length].to_vec();
                assert!(compression.decompress(cut, plain.len()).await.is_none(), "{length}");
            }
        }
    }
}
