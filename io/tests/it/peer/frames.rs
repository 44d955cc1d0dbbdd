//! Property tests of the frame codec: frames round-trip, and arbitrary bytes never cause a panic.

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;
use sprawl_io::peer::Lane;
use sprawl_io::peer::frame::{
    BadFrame, Frame, FrameCompressor, HEADER_BYTES, Kind, take, wanted_bytes,
};

const REGRESSIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/frames.txt");

fn config() -> ProptestConfig {
    let persistence = FileFailurePersistence::Direct(REGRESSIONS);
    ProptestConfig { failure_persistence: Some(Box::new(persistence)), ..Default::default() }
}

fn frame() -> impl Strategy<Value = Frame> {
    let kinds = [Kind::Tell, Kind::Ask, Kind::Answer, Kind::Unanswered, Kind::Alive];
    let kind = prop::sample::select(kinds.to_vec());
    let lane = prop::sample::select(Lane::ALL.to_vec());
    let random = prop::collection::vec(any::<u8>(), 0..6_000).prop_map(Bytes::from);
    let repeated = (any::<u8>(), 0..60_000_usize).prop_map(|(byte, len)| vec![byte; len].into());
    let body = prop_oneof![random, repeated];
    (kind, lane, any::<u64>(), body).prop_map(|(kind, lane, id, body)| Frame {
        kind,
        lane,
        id,
        body,
    })
}

fn encode(frames: &[Frame]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    let mut compressor = FrameCompressor::default();
    for frame in frames {
        let compressed = compressor.compress(frame);
        frame.put_header(compressed.as_ref(), &mut bytes);
        bytes.extend_from_slice(compressed.as_ref().unwrap_or(&frame.body));
    }
    bytes.to_vec()
}

/// Decodes frames from bytes that arrive in chunks.
fn read(pieces: &[&[u8]]) -> Result<Vec<Frame>, BadFrame> {
    let mut read = BytesMut::new();
    let mut frames = Vec::new();
    for piece in pieces {
        read.extend_from_slice(piece);
        while let Some(frame) = take(&mut read)? {
            frames.push(frame);
        }
    }
    Ok(frames)
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn frames_round_trip(
        frames in prop::collection::vec(frame(), 1..5),
        piece in 1..2_000_usize,
    ) {
        let bytes = encode(&frames);
        let pieces: Vec<&[u8]> = bytes.chunks(piece).collect();
        prop_assert_eq!(read(&pieces), Ok(frames));
    }

    #[test]
    fn flipped_bit_is_detected(
        frame in frame(),
        at in any::<prop::sample::Index>(),
        bit in 0..8_u8,
    ) {
        let mut bytes = encode(std::slice::from_ref(&frame));
        let at = at.index(bytes.len());
        bytes[at] ^= 1_u8 << bit;
        let found = read(&[&bytes]);
        prop_assert!(found.is_err(), "byte {} of {}: {:?}", at, bytes.len(), found);
        let early = read(&[&bytes[..HEADER_BYTES]]);
        prop_assert_eq!(early.is_err(), at < HEADER_BYTES, "a corrupt header is detected without \
             the body");
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..500)) {
        let _ = wanted_bytes(&bytes);
        let found = read(&[&bytes]);
        prop_assert!(bytes.len() < HEADER_BYTES || found.is_err(), "{found:?}");
    }

    /// A header with a valid checksum may still have invalid fields.
    #[test]
    fn arbitrary_header_with_valid_checksum_does_not_panic(
        mut head in prop::array::uniform20(any::<u8>()),
        small in any::<bool>(),
    ) {
        if small {
            head[1..4].fill(0);
            head[4] %= 8;
            head[5] %= 8;
        }
        let mut bytes = head.to_vec();
        bytes.extend(crc32c::crc32c(&head).to_le_bytes());
        let body = vec![0; 300];
        if let Ok(frames) = read(&[&bytes, &body]) {
            let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]);
            prop_assert!(length as usize <= Lane::Data.body_bytes_max());
            let right = crc32c::crc32c(&body[..(length as usize).min(300)]).to_le_bytes();
            prop_assert!(frames.is_empty() || right == head[16..20], "{frames:?}");
        }
    }
}
