//! A stream wrapper that adds its traffic to the node's total.

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::{InspectReader, InspectWriter};

use crate::traffic::count_outside_bytes;

type Counter = fn(&[u8]);

pub(super) type CountedStream<S> = InspectReader<InspectWriter<S, Counter>, Counter>;

pub(super) fn counted<S: AsyncRead + AsyncWrite>(stream: S) -> CountedStream<S> {
    let count: Counter = |bytes| count_outside_bytes(bytes.len());
    InspectReader::new(InspectWriter::new(stream, count), count)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::counted;
    use crate::traffic::outside_bytes;

    #[tokio::test]
    async fn both_directions_count_as_outside_bytes() {
        let (near, mut far) = tokio::io::duplex(64);
        let mut near = counted(near);
        let before = outside_bytes();
        near.write_u32(1).await.expect("it has room");
        far.write_u64(2).await.expect("it has room");
        assert_eq!(near.read_u64().await.ok(), Some(2));
        assert_eq!(far.read_u32().await.ok(), Some(1));
        // Other tests share the total.
        assert!(outside_bytes() - before >= 12);
    }
}
