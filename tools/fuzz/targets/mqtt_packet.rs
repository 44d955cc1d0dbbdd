//! Fuzzes the decoder of an MQTT connection, and topic names and filters.
//!
//! The packets must not depend on how the bytes are split into reads, and the filter index must
//! agree with the filters themselves.
#![no_main]

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;
use sprawl_core::mqtt_topic::{MqttTopic, TopicFilter};
use sprawl_core::tasks::mqtt::FilterTrie;
use sprawl_server_mqtt::codec::{Decoder, Incoming, PacketError};

/// The smallest limit that a node accepts, so that inputs can exceed it.
const PACKET_BYTES_MAX: usize = 1 << 10;
/// The number of texts that are matched against each other.
const TEXTS_MAX: usize = 32;

fuzz_target!(|input: &[u8]| {
    let (packets, error) = decode([input]);
    let (bytewise_packets, bytewise_error) = decode(input.chunks(1));
    assert_eq!((&packets, error), (&bytewise_packets, bytewise_error), "reads changed the result");

    let mut texts: Vec<&str> = Vec::new();
    for packet in &packets {
        if let Incoming::Publish(publish) = packet {
            texts.push(&publish.topic);
        } else if let Incoming::Subscribe(subscribe) = packet {
            texts.extend(subscribe.topic_filters.iter().map(|(filter, _)| &filter[..]));
        }
    }
    // Mutations rarely keep the lengths in a packet right, so lines of text count as well.
    texts.extend(std::str::from_utf8(input).unwrap_or_default().lines());
    texts.truncate(TEXTS_MAX);
    check_filters(&texts);
});

/// Decodes the reads of one connection, up to the first error.
fn decode<'a>(reads: impl IntoIterator<Item = &'a [u8]>) -> (Vec<Incoming>, Option<PacketError>) {
    let mut decoder = Decoder::new(PACKET_BYTES_MAX);
    let mut buffer = BytesMut::new();
    let mut packets = Vec::new();
    for read in reads {
        buffer.extend_from_slice(read);
        loop {
            match decoder.decode(&mut buffer) {
                Ok(Some(packet)) => packets.push(packet),
                Ok(None) => break,
                Err(error) => return (packets, Some(error)),
            }
        }
        assert!(buffer.len() < PACKET_BYTES_MAX, "the decoder waits for an oversized packet");
    }
    (packets, None)
}

fn check_filters(texts: &[&str]) {
    let filters: Vec<TopicFilter> = texts.iter().filter_map(|text| text.parse().ok()).collect();
    let mut trie = FilterTrie::default();
    for (index, filter) in filters.iter().enumerate() {
        assert_eq!(filter.share_name().is_some(), filter.shared_subscription_id().is_some());
        trie.insert(filter, index, ());
    }
    for topic in texts.iter().filter_map(|text| text.parse::<MqttTopic>().ok()) {
        let found: Vec<usize> =
            trie.matches(&topic).into_iter().map(|(index, ())| *index).collect();
        for (index, filter) in filters.iter().enumerate() {
            let matches = filter.matches(&topic);
            assert_eq!(found.iter().filter(|one| **one == index).count(), usize::from(matches));
            assert_eq!(filter.matches_key(topic.as_str().as_bytes()), matches);
            assert!(!matches || topic.as_str().starts_with(filter.literal_prefix()));
        }
    }
    for (index, filter) in filters.iter().enumerate() {
        assert!(trie.remove(filter, &index).is_some());
    }
    assert!(trie.is_empty(), "removed filters left nodes behind");
}
