//! Unit and property tests of the codec.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// The request in the specification's example.
const EXAMPLE: &[u8] = b"\x01\x01\x02\0\0\0\
    \x03\0\x06\0\0\0orders\x01\0\0\0a\x02\0\0\0hi\
    \x02\0\x01\0\0\0b\x02\0\0\0\xff\0";

/// The values from which a test builds an item of any kind.
#[derive(Clone, Debug)]
struct Fields {
    /// One bit for each optional field.
    present: u16,
    topic: String,
    texts: Vec<String>,
    numbers: [u64; 6],
    bytes: Vec<u8>,
}

impl Fields {
    fn given<T>(&self, bit: u16, value: T) -> Option<T> {
        (self.present & (1 << bit) != 0).then_some(value)
    }

    fn text(&self, bit: u16) -> Option<&str> {
        self.given(bit, self.texts[usize::from(bit) % self.texts.len()].as_str())
    }

    fn publish_item(&self) -> PublishItem<'_> {
        PublishItem {
            topic: &self.topic,
            id: self.text(0),
            key: self.text(1),
            content_type: self.text(2),
            headers: (3..6).filter_map(|bit| self.text(bit).zip(self.text(bit + 9))).collect(),
            delay_ms: self.given(6, self.numbers[0]),
            ttl_ms: self.given(7, self.numbers[1]),
            priority: self.given(8, self.numbers[2] as u8),
            sequence: self.text(9).map(|producer| (producer, self.numbers[3])),
            expected_offset: self.given(10, self.numbers[4]),
            payload: &self.bytes,
        }
    }

    fn result(&self) -> PublishResult<'_> {
        let flag = self.text(0).is_some();
        let partition = self.numbers[0] as u32;
        match self.text(1) {
            Some(id) => {
                Ok(PublishReceipt { duplicate: flag, partition, offset: self.numbers[1], id })
            }
            None => Err(PublishFailure {
                status: 400 + (self.numbers[2] % 200) as u16,
                may_be_stored: flag,
                id: self.text(2),
                retry_after: self.given(3, self.numbers[3] as u32),
                problem_type: &self.texts[0],
                title: &self.texts[1],
                detail: &self.texts[3],
            }),
        }
    }

    fn message(&self) -> StoredMessage<'_> {
        let header = |bit: u16| Some((self.text(bit)?, self.text(bit + 10).map(str::as_bytes)));
        StoredMessage {
            partition: self.numbers[0] as u32,
            offset: self.numbers[1],
            timestamp: self.numbers[2],
            topic: &self.topic,
            id: self.text(0),
            key: self.text(1).map(str::as_bytes),
            content_type: self.text(2),
            headers: (3..6).filter_map(header).collect(),
            deliver_at: self.given(6, self.numbers[3]),
            expires_at: self.given(7, self.numbers[4]),
            priority: self.given(8, self.numbers[0] as u8),
            sequence: self.text(9).map(|producer| (producer, self.numbers[0])),
            create_time: self.given(10, self.numbers[5]),
            delivery: self.text(11).map(|token| (self.numbers[1] as u32, token)),
            payload: self.given(12, self.bytes.as_slice()),
        }
    }
}

fn batch() -> impl Strategy<Value = Vec<Fields>> {
    let bytes = vec(any::<u8>(), 0..20);
    let parts = (any::<u16>(), "[ab]?", vec(".{0,4}", 4), any::<[u64; 6]>(), bytes);
    let fields = parts.prop_map(|(present, topic, texts, numbers, bytes)| Fields {
        present,
        topic,
        texts,
        numbers,
        bytes,
    });
    vec(fields, 0..5)
}

fn encode_messages(mut encoder: MessagesEncoder, messages: &[StoredMessage<'_>]) -> Vec<u8> {
    for message in messages {
        encoder.push(message);
    }
    encoder.finish()
}

/// Checks that every proper prefix of a valid body is an error, and so is an additional byte.
fn check_length_is_exact(body: &[u8], decode: impl Fn(&[u8]) -> Option<DecodeError>) {
    for length in 0..body.len() {
        let error = decode(&body[..length]).expect("a truncated body is an error");
        assert!(matches!(error.fault, DecodeFault::Truncated { .. }), "{error}");
        assert!(error.position <= length, "{error}");
    }
    let mut longer = body.to_vec();
    longer.push(0);
    assert_eq!(decode(&longer).map(|error| error.fault), Some(DecodeFault::TrailingBytes(1)));
}

#[test]
fn example_has_the_documented_bytes() {
    let first = PublishItem { topic: "orders", id: Some("a"), ..PublishItem::default() };
    let second = PublishItem { id: Some("b"), payload: b"\xff\0", ..first.clone() };
    let items = vec![PublishItem { payload: b"hi", ..first }, second];
    assert_eq!(encode_publish(&items), EXAMPLE);
    assert_eq!(decode_publish(EXAMPLE), Ok(items));
}

#[test]
fn payload_is_a_slice_of_the_body() {
    let body = EXAMPLE.to_vec();
    let items = decode_publish(&body).expect("a valid body");
    assert_eq!(items[1].payload.as_ptr(), body[40..].as_ptr());
}

#[test]
fn errors_name_the_item_and_the_position() {
    for (position, byte, expected) in [
        (0, 2, "byte 0: version is 2, but only version 1 is supported"),
        (1, 3, "byte 1: kind is 3, but must be 1"),
        (4, 1, "byte 2: count is 65538, but the maximum is 10000"),
        (2, 1, "byte 29: the body has 13 more bytes after the last item"),
        (2, 3, "item 3, byte 42: flags is truncated: expected 2 bytes, found 0"),
        (6, 2, "item 1, byte 8: topic is required in the first item"),
        (14, 0xff, "item 1, byte 14: topic is not valid UTF-8"),
        (30, 4, "item 2, byte 29: flags has the unknown bits 0x0400"),
        (39, 0xff, "item 2, byte 40: payload is truncated: expected 4278190082 bytes, found 2"),
    ] {
        let mut body = EXAMPLE.to_vec();
        body[position] = byte;
        let error = decode_publish(&body).expect_err(expected);
        assert_eq!(error.to_string(), format!("invalid binary batch: {expected}"));
    }
}

#[test]
fn header_count_is_limited() {
    let fault = |count: usize| {
        let item = PublishItem { headers: vec![("", ""); count], ..PublishItem::default() };
        let body = encode_publish(&[item]);
        decode_publish(&body).err().map(|error| error.fault)
    };
    let max = HEADER_COUNT_MAX;
    assert_eq!(fault(max), None);
    assert_eq!(fault(max + 1), Some(DecodeFault::TooMany { count: max + 1, max }));
}

proptest! {
    #[test]
    fn publish_request_round_trips_and_rejects_truncation(all in batch()) {
        let items: Vec<_> = all.iter().map(Fields::publish_item).collect();
        let body = encode_publish(&items);
        assert_eq!(decode_publish(&body), Ok(items));
        check_length_is_exact(&body, |body| decode_publish(body).err());
    }

    #[test]
    fn results_round_trip_and_reject_truncation(all in batch()) {
        let results: Vec<_> = all.iter().map(Fields::result).collect();
        let mut encoder = ResultsEncoder::with_capacity(results.len());
        for result in &results {
            encoder.push(result);
        }
        let body = encoder.finish();
        assert_eq!(decode_results(&body), Ok(results));
        check_length_is_exact(&body, |body| decode_results(body).err());
    }

    #[test]
    fn fetch_response_round_trips_and_rejects_truncation(
        all in batch(),
        partition in any::<u32>(),
        numbers in any::<[u64; 4]>(),
    ) {
        let [partition_id, next_offset, start_offset, end_offset] = numbers;
        let position =
            FetchPosition { partition, partition_id, next_offset, start_offset, end_offset };
        let messages: Vec<_> = all.iter().map(Fields::message).collect();
        let body = encode_messages(MessagesEncoder::fetch(position, 0), &messages);
        assert_eq!(decode_fetch(&body), Ok(FetchResponse { position, messages }));
        check_length_is_exact(&body, |body| decode_fetch(body).err());
    }

    #[test]
    fn pull_response_round_trips_and_rejects_truncation(
        all in batch(),
        generation in any::<Option<u64>>(),
    ) {
        let messages: Vec<_> = all.iter().map(Fields::message).collect();
        let body = encode_messages(MessagesEncoder::pull(generation, 0), &messages);
        assert_eq!(decode_pull(&body), Ok(PullResponse { generation, messages }));
        check_length_is_exact(&body, |body| decode_pull(body).err());
    }

    #[test]
    fn corrupt_request_never_panics(all in batch(), at in any::<usize>(), byte in any::<u8>()) {
        let items: Vec<_> = all.iter().map(Fields::publish_item).collect();
        let mut body = encode_publish(&items);
        let at = at % body.len();
        body[at] = byte;
        if let Err(error) = decode_publish(&body) {
            assert!(error.position <= body.len(), "{error}");
        }
    }
}
