//! Compressed requests and responses.

use std::io::{Read as _, Write as _};

use sprawl_client::{Client, Compression, Message, PublishError, Receipt};

use super::mock::{Mock, Reply, Request, soon};
use super::wire::{Verdict, published, results};

/// Returns a request with its body decompressed.
fn plain(request: &Request) -> Request {
    let mut body = Vec::new();
    match request.headers.get("content-encoding").map(String::as_str) {
        None => body.clone_from(&request.body),
        Some("gzip") => {
            flate2::read::GzDecoder::new(&request.body[..]).read_to_end(&mut body).expect("gzip");
        }
        Some(_) => {
            body.resize(1 << 20, 0);
            let length = zstd_safe::decompress(&mut body[..], &request.body).expect("zstd");
            body.truncate(length);
        }
    }
    Request { body, ..request.clone() }
}

/// Stores a request's messages, and returns the results in gzip.
fn gzipped_results(request: &Request) -> Vec<u8> {
    let Reply::Response(.., body) = results(&plain(request), |_| Verdict::Stored) else {
        panic!("results are a response");
    };
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(&body).expect("gzip");
    encoder.finish().expect("gzip")
}

async fn publish(
    node: &Mock,
    compression: Compression,
    payload: Vec<u8>,
) -> Result<Receipt, PublishError> {
    let client = Client::builder([&node.url]).compression(compression).build().expect("a client");
    let producer = client.producer().build().expect("valid settings");
    soon(producer.publish(Message::new("t", payload))).await
}

#[tokio::test]
async fn request_is_compressed_if_it_is_large_and_shrinks() {
    let next = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    let noise = std::iter::successors(Some(1), next).map(|state| (state >> 56) as u8);
    let noise: Vec<u8> = noise.take(5_000).collect();
    for (compression, name) in [(Compression::Gzip, "gzip"), (Compression::Zstd, "zstd")] {
        let cases =
            [(vec![b'x'; 5_000], Some(name)), (vec![b'x'; 900], None), (noise.clone(), None)];
        for (payload, coding) in cases {
            let node =
                Mock::start(|request, _| results(&plain(request), |_| Verdict::Stored)).await;
            publish(&node, compression, payload.clone()).await.expect("stored");
            let request = &node.requests()[0];
            assert_eq!(request.headers.get("content-encoding").map(String::as_str), coding);
            assert_eq!(request.headers["accept-encoding"], name);
            assert_eq!(published(&plain(request))[0].payload, payload);
        }
    }
}

#[tokio::test]
async fn publish_is_retried_unless_its_response_decompresses() {
    for (coding, cut, attempts) in [("gzip", 0, 1), ("gzip", 1, 2), ("zstd", 0, 2)] {
        let node = Mock::start(move |request, earlier| {
            let (coding, cut) = if earlier == 0 { (coding, cut) } else { ("gzip", 0) };
            let mut body = gzipped_results(request);
            body.truncate(body.len() - cut);
            Reply::Response(200, format!("content-encoding: {coding}\r\n"), body)
        })
        .await;
        let receipt = publish(&node, Compression::Gzip, b"payload".to_vec()).await.expect("stored");
        let ids: Vec<String> =
            node.requests().iter().map(|it| published(it).remove(0).id).collect();
        assert_eq!(ids, vec![receipt.id; attempts], "{coding}, less {cut} bytes");
    }
}
