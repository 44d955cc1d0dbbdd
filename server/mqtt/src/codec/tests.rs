use rmqtt_codec::types::{Publish, QoS};

use super::*;

const CONNECT_V3: &[u8] = b"\x10\x0d\0\x04MQTT\x04\x00\0\x3c\0\x01a";
const CONNECT_V5: &[u8] = b"\x10\x0e\0\x04MQTT\x05\x02\0\x3c\0\0\x01a";

fn first(bytes: &[u8]) -> Result<Option<Packet>, PacketError> {
    Decoder::new(1 << 20).decode(&mut bytes.into())
}

fn after(connect: &[u8], bytes: &[u8]) -> Result<Option<Packet>, PacketError> {
    let mut decoder = Decoder::new(1 << 20);
    assert!(matches!(decoder.decode(&mut connect.into()), Ok(Some(Packet::Connect(_)))));
    decoder.decode(&mut bytes.into())
}

#[test]
fn packets_are_decoded_however_the_bytes_arrive() {
    let stream = [CONNECT_V5, b"\x30\x06\0\x01t\0hi", b"\xc0\0"].concat();
    for chunk_bytes in 1..=stream.len() {
        let mut decoder = Decoder::new(64);
        let mut input = BytesMut::new();
        let mut types = Vec::new();
        for chunk in stream.chunks(chunk_bytes) {
            input.extend_from_slice(chunk);
            while let Some(packet) = decoder.decode(&mut input).expect("valid packets") {
                types.push(packet.packet_type());
            }
        }
        assert_eq!(types, [0x10, 0x30, 0xc0]);
        assert_eq!((decoder.version(), input.len()), (Some(Version::V5), 0));
    }
}

#[test]
fn size_limit_applies_to_the_header_alone() {
    let too_large = |size, limit| Err(PacketError::TooLarge(size, limit));
    assert_eq!(first(b"\x10\xff\xff\xff\x7f"), too_large((1 << 28) + 4, 64 << 10));
    assert_eq!(after(CONNECT_V5, b"\x30\xfc\xff\x3f"), Ok(None), "exactly the limit");
    assert_eq!(after(CONNECT_V5, b"\x30\xfd\xff\x3f"), too_large((1 << 20) + 1, 1 << 20));
    assert_eq!(after(CONNECT_V3, b"\x82\x80\x80\x04"), too_large((64 << 10) + 4, 64 << 10));
}

#[test]
fn incomplete_packet_allocates_nothing() {
    let mut input = BytesMut::from(&b"\x10\xff\x7f"[..]);
    let capacity = input.capacity();
    assert_eq!(Decoder::new(1 << 20).decode(&mut input), Ok(None));
    assert_eq!(input.capacity(), capacity);
}

#[test]
fn first_packet_must_be_a_supported_connect() {
    assert_eq!(first(b"\xc0"), Err(PacketError::NotConnect));
    assert_eq!(first(b"\x10\0"), Err(PacketError::NotConnect));
    assert_eq!(first(b"\x10\x08\0\x02hj\x04\x02\0\0"), Err(PacketError::NotConnect));
    let unknown_level = b"\x10\x0c\0\x04MQTT\x09\x02\0\0\0\0";
    assert_eq!(first(unknown_level), Err(PacketError::UnsupportedVersion));
}

#[test]
fn malformed_packets_are_rejected() {
    let cases: [&[u8]; 6] = [
        b"\x30\x80\x80\x80\x80",
        b"\x36\x05\0\x01t\0\x01",
        b"\x30\x04\0\x01\xff\0",
        b"\x80\x06\0\x01\0\x01t\0",
        b"\xc0\x01\0",
        b"\x00\0",
    ];
    for connect in [CONNECT_V3, CONNECT_V5] {
        for bytes in cases {
            assert!(matches!(after(connect, bytes), Err(PacketError::Malformed(_))), "{bytes:?}");
        }
    }
    for truncated in 7..CONNECT_V5.len() - 2 {
        let bytes = [&[0x10, truncated as u8], &CONNECT_V5[2..2 + truncated]].concat();
        assert!(matches!(first(&bytes), Err(PacketError::Malformed(_))), "{truncated}");
    }
}

#[test]
fn only_version_5_allows_an_empty_client_id_without_a_clean_start() {
    assert_eq!(first(b"\x10\x0c\0\x04MQTT\x04\x00\0\0\0\0"), Err(PacketError::MissingClientId));
    let decoded = first(b"\x10\x0d\0\x04MQTT\x05\x00\0\0\0\0\0");
    assert!(matches!(decoded, Ok(Some(Packet::Connect(connect))) if !connect.clean_start));
}

#[test]
fn persistent_session_of_version_3_has_the_longest_expiry() {
    let Ok(Some(Packet::Connect(connect))) = first(CONNECT_V3) else { panic!("not a CONNECT") };
    assert_eq!((connect.clean_start, connect.session_expiry_interval_secs), (false, u32::MAX));
}

#[test]
fn packet_that_the_client_cannot_take_leaves_no_bytes() {
    let publish = Packet::from(Publish {
        dup: false,
        retain: false,
        qos: QoS::AtMostOnce,
        topic: "t".into(),
        packet_id: None,
        payload: "hi".into(),
        properties: None,
    });
    let mut output = BytesMut::from(&b"x"[..]);
    assert!(!encode(Version::V5, publish.clone(), 7, &mut output));
    assert!(!encode(Version::V5, v5::PublishAck::default().into(), 1, &mut output));
    assert!(!encode(Version::V3, v5::Disconnect::default().into(), 100, &mut output));
    assert!(encode(Version::V3, publish, 7, &mut output));
    assert_eq!(&output[..], b"x\x30\x05\0\x01thi");
}
