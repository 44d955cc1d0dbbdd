//! The routes of a topic: the partition of a message, and the leader of that partition.

use ring::digest::{SHA256, digest};
use serde::Deserialize;

use crate::message::Message;

pub(super) struct TopicRoutes {
    /// The node of each partition; never empty.
    leaders: Vec<String>,
    has_one_leader: bool,
    routing: Routing,
}

enum Routing {
    Modulo,
    /// The first slot and the partition of each range, in ascending order from slot 0.
    Ranges(Vec<(u64, usize)>),
}

/// The response to `GET /topics/{topic}/routes`.
#[derive(Deserialize)]
struct Document {
    node: String,
    routing: String,
    leaders: Vec<String>,
    #[serde(default)]
    ranges: Vec<Range>,
}

#[derive(Deserialize)]
struct Range {
    start: String,
    partition: usize,
}

impl TopicRoutes {
    /// Returns the node that sent a response, and its routes. Returns `None` if it is malformed.
    pub(super) fn decode(body: &[u8]) -> Option<(String, Self)> {
        let Document { node, routing, leaders, ranges } = serde_json::from_slice(body).ok()?;
        let first = leaders.first()?;
        let has_one_leader = leaders.iter().all(|leader| leader == first);
        let routing = match routing.as_str() {
            "modulo" => Routing::Modulo,
            "range" => Routing::Ranges(decode_ranges(&ranges, leaders.len())?),
            _ => return None,
        };
        Some((node, Self { leaders, has_one_leader, routing }))
    }

    /// Returns the node that leads the partition of a message.
    pub(super) fn leader(&self, message: &Message) -> &str {
        let partition = if self.has_one_leader { 0 } else { self.partition(message) };
        &self.leaders[partition]
    }

    fn partition(&self, message: &Message) -> usize {
        let Message { key, id, .. } = message;
        let count = self.leaders.len();
        match &self.routing {
            Routing::Modulo if key.is_empty() => (slot(id) % count as u64) as usize,
            Routing::Modulo => (murmur2(key.as_bytes()) & 0x7fff_ffff) as usize % count,
            Routing::Ranges(ranges) => {
                let slot = slot(if key.is_empty() { id } else { key });
                let after = ranges.partition_point(|&(start, _)| start <= slot);
                ranges[after - 1].1
            }
        }
    }
}

fn decode_ranges(ranges: &[Range], partitions: usize) -> Option<Vec<(u64, usize)>> {
    let mut decoded = Vec::new();
    for range in ranges {
        if range.partition >= partitions {
            return None;
        }
        decoded.push((u64::from_str_radix(&range.start, 16).ok()?, range.partition));
    }
    let is_valid = decoded.is_sorted() && matches!(decoded.first(), Some((0, _)));
    is_valid.then_some(decoded)
}

/// Returns the first 64 bits of the SHA-256 of a key or an id.
fn slot(text: &str) -> u64 {
    let hash = digest(&SHA256, text.as_bytes());
    u64::from_be_bytes(*hash.as_ref().first_chunk().expect("a SHA-256 has 32 bytes"))
}

/// The 32-bit MurmurHash2, with Kafka's seed.
fn murmur2(bytes: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const MULTIPLIER: u32 = 0x5bd1_e995;
    let mut hash = SEED ^ bytes.len() as u32;
    let (words, tail) = bytes.as_chunks::<4>();
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(MULTIPLIER);
        let word = (word ^ (word >> 24)).wrapping_mul(MULTIPLIER);
        hash = hash.wrapping_mul(MULTIPLIER) ^ word;
    }
    if !tail.is_empty() {
        let mut word = [0; 4];
        word[..tail.len()].copy_from_slice(tail);
        hash = (hash ^ u32::from_le_bytes(word)).wrapping_mul(MULTIPLIER);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(MULTIPLIER);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn by_ranges(ranges: &[(&str, usize)]) -> Option<TopicRoutes> {
        let range = |&(start, partition)| json!({"start": start, "partition": partition});
        let ranges: Vec<_> = ranges.iter().map(range).collect();
        let document =
            json!({"node": "n1", "routing": "range", "leaders": ["n1", "n2"], "ranges": ranges});
        TopicRoutes::decode(document.to_string().as_bytes()).map(|(_, routes)| routes)
    }

    #[test]
    fn murmur2_matches_kafka() {
        assert_eq!(murmur2(b"21").cast_signed(), -973_932_308);
        assert_eq!(murmur2(b"foobar").cast_signed(), -790_332_482);
        assert_eq!(murmur2(b"abc").cast_signed(), 479_470_107);
        assert_eq!(murmur2(b"a-little-bit-long-string").cast_signed(), -985_981_536);
    }

    #[test]
    fn range_includes_its_start() {
        let message = Message::new("t", "").key("abc");
        for (start, leader) in [("ba7816bf8f01cfea", "n2"), ("ba7816bf8f01cfeb", "n1")] {
            let routes = by_ranges(&[("0", 0), (start, 1)]).expect("valid routes");
            assert_eq!(routes.leader(&message), leader);
        }
    }

    #[test]
    fn malformed_ranges_are_rejected() {
        assert!(by_ranges(&[]).is_none());
        assert!(by_ranges(&[("1", 0)]).is_none());
        assert!(by_ranges(&[("0", 2)]).is_none());
        assert!(by_ranges(&[("0", 0), ("x", 1)]).is_none());
        assert!(by_ranges(&[("0", 0), ("2", 1), ("1", 0)]).is_none());
    }
}
