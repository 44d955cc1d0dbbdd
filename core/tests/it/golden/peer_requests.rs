//! Golden encodings of forwarded requests and their responses. Nodes of different versions exchange
//! them during a rolling upgrade.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::command::{AppendBatch, Command, PartitionCommand};
use sprawl_core::broker::log::{
    AppendOptions, Body, LaneBatch, Message, Period, PublishOptions, PublishRequest, Record,
    RedriveConditions, TombstoneCopy, copy_id,
};
use sprawl_core::broker::request::{
    AckToken, Delivered, FetchFrom, FetchOptions, PrefetchOptions, Request, Response, Routed,
    Settlement,
};
use sprawl_core::broker::routing::wire;
use sprawl_core::broker::rpc::{Hops, PeerRequest, PeerResponse};
use sprawl_core::cluster::subscription::Filter;
use sprawl_core::error::{ReadFailure, Refused};
use sprawl_core::ids::{EntryIndex, Epoch, IdHash, Offset, PartitionId, Priority, Source};
use sprawl_core::time::WallTime;

use super::{Encodings, header, name, text_message};
use crate::appends::{self, batch, writer};
use crate::lanes::{generated, lane_batch};

const DURATION: Duration = Duration::from_millis(1_500);

fn token() -> AckToken {
    "1-4-2".parse().expect("valid token")
}

fn encode(level: u32, request: &Request) -> Bytes {
    let call = PeerRequest {
        hops: Hops::NONE,
        timeout: DURATION,
        leader_epochs: vec![(PartitionId(1), Epoch(2))],
        request: Arc::new(request.clone()),
    };
    wire::encode_request(level, &call)
}

/// Returns the bytes of a request, which must decode to the same request.
#[track_caller]
fn round_trip(level: u32, request: &Request) -> Bytes {
    let bytes = encode(level, request);
    let decoded = wire::decode_request(bytes.clone()).expect("the request decodes");
    assert_eq!(format!("{:?}", decoded.request), format!("{request:?}"));
    bytes
}

/// The bytes of a request at level 10, after those of the call that carries it.
fn head(request: &Request) -> Vec<u8> {
    round_trip(11, request);
    round_trip(10, request)[16..].to_vec()
}

fn fetch_with(options: FetchOptions) -> Request {
    let from = FetchFrom::Offset(Offset(3), options);
    Request::Fetch { topic: name("t"), partition: 1, from, count_max: 9, wait: Duration::ZERO }
}

#[test]
fn options_select_the_variants_of_level_10() {
    let pull = |prefetch| Request::Pull {
        subscription: name("s"),
        count_max: 6,
        wait: Duration::ZERO,
        received: vec![token()],
        prefetch,
    };
    assert_eq!(head(&pull(None)), [8, 1, b's', 6, 1, 1, 4, 2]);
    assert_eq!(head(&pull(Some(PrefetchOptions::default()))), [9, 1, b's', 6, 1, 1, 4, 2, 0, 0]);

    let packs = FetchOptions { keeps_packs: true, ..FetchOptions::default() };
    let filters = Some(vec![Filter::default()].into());
    for (options, start) in [
        (packs.clone(), &[3, 3][..]),
        (FetchOptions { filters, ..FetchOptions::default() }, &[4, 3, 1, 0, 0]),
        (FetchOptions { donors: Some(7), ..packs }, &[5, 3, 7, 1, 0]),
    ] {
        assert_eq!(head(&fetch_with(options)), [&[2, 1, b't', 1][..], start, &[9, 0, 0]].concat());
    }
}

#[test]
fn node_with_an_older_view_passes_on_a_request_of_level_11() {
    let request = fetch_with(FetchOptions { includes_carried: true, ..FetchOptions::default() });
    assert_eq!(round_trip(10, &request), round_trip(11, &request));
}

#[test]
fn conditions_of_a_redrive_are_headers_only_at_level_10() {
    let period = Some(Period { from: WallTime(5), until: WallTime(6) });
    let conditions = RedriveConditions { period, searched_partition: Some(7) };
    let headers = [("Sprawl-Redriven-During", "5 6"), ("Sprawl-Redriven-Into", "7")];
    let requests = |redrive: Option<RedriveConditions>, headers: &[(&str, &str)]| {
        let mut message = text_message(b"body");
        message.id = Some(copy_id(IdHash(1)));
        message.key = Some("key".into());
        let headers = headers.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        message.headers.extend(Message::text_headers(headers));
        let expected = Some(Offset(3));
        let messages = vec![Message { is_published: false, ..message.clone() }];
        let append = AppendBatch { expected_offset: expected, redrive, ..batch(messages) };
        let command = Command::Append(append);
        let redrive = redrive.map(Box::new);
        let options = PublishOptions { expected, redrive, ..PublishOptions::default() };
        let copy = PublishRequest { source: Source(9), topic: name("t"), message, options };
        let mut other = PublishRequest { options: PublishOptions::default(), ..copy.clone() };
        other.message.headers.clear();
        [
            Request::Publish(copy.clone()),
            Request::PublishBatch(vec![other, copy], Routed::default()),
            Request::Command(
                PartitionCommand { topic: name("t"), partition: 7, of: None, command }.into(),
            ),
        ]
    };
    let with_fields = requests(Some(conditions), &[]);
    for (with_fields, with_headers) in with_fields.iter().zip(&requests(None, &headers)) {
        assert_eq!(round_trip(10, with_fields), encode(10, with_headers));
        assert_ne!(round_trip(11, with_fields), round_trip(11, with_headers));
    }
}

#[test]
fn options_of_an_append_arrive_at_both_levels() {
    let headers = vec![("mqtt-message-expiry".to_owned(), Some("60".into()))];
    let plain = batch(vec![Message { headers, ..Message::default() }]);
    let ttl = AppendOptions { ttl: Some(Duration::from_secs(60)), ..AppendOptions::default() };
    let by_task = AppendBatch { writer: Some(writer("_task.1.1", 0, 0)), ..plain.clone() };
    let tombstone_copy = Some(TombstoneCopy::Redundant);
    let copy = AppendOptions { tombstone_copy, ..AppendOptions::default() };
    for level in [10, 11] {
        round_trip(level, &appends::request(plain.clone()));
        round_trip(level, &appends::request(AppendBatch { options: vec![ttl], ..by_task.clone() }));
        round_trip(level, &appends::request(AppendBatch { options: vec![copy], ..plain.clone() }));
    }
    round_trip(11, &appends::request(by_task));

    let scheduled = AppendOptions { delay: DURATION, priority: Priority::MAX, ..ttl };
    round_trip(11, &appends::request(AppendBatch { options: vec![scheduled], ..plain }));
}

#[test]
fn lanes_arrive_at_level_11_and_are_dropped_at_level_10() {
    let requests = |lanes: [Option<LaneBatch>; 6]| {
        let messages: Vec<_> = (0..).zip(lanes).map(|(at, lane)| generated(at, lane)).collect();
        let single = Request::Publish(messages[1].clone());
        [single, Request::PublishBatch(messages, Routed::default())]
    };
    let first = Some(lane_batch(0, 1));
    let second = Some(lane_batch(u64::MAX, 1));
    let with_lanes = requests([None, first, first, second, None, first]);
    for (with_lanes, without) in with_lanes.iter().zip(&requests([None; 6])) {
        assert_ne!(round_trip(11, with_lanes), round_trip(11, without));
        assert_eq!(encode(10, with_lanes), round_trip(10, without));
    }
}

#[test]
fn request_of_level_11_has_named_fields() {
    let bytes = round_trip(11, &Request::pull(name("s"), 6, Duration::ZERO));
    let words = bytes.split(|byte| !byte.is_ascii_alphabetic() && *byte != b'_');
    let names: Vec<_> = words.filter(|word| word.len() > 3).map(String::from_utf8_lossy).collect();
    assert_eq!(
        names.join(" "),
        "hops_left hops_taken timeout secs nanos leader_epochs request Pull subscription count_max \
         received prefetch"
    );
}

#[test]
fn requests_have_their_bytes() {
    let options = PublishOptions {
        ttl: Some(DURATION),
        delay: DURATION,
        priority: Priority::MAX,
        expected: Some(Offset(3)),
        redrive: None,
        lane: None,
    };
    let message = text_message(b"body");
    let message = PublishRequest { source: Source(9), topic: name("t"), message, options };
    let fetch = |from| Request::Fetch {
        topic: name("t"),
        partition: 1,
        from,
        count_max: 300,
        wait: DURATION,
    };
    let settle =
        |settlement| Request::Settle { subscription: name("s"), tokens: vec![token()], settlement };
    let mut forms = Encodings::default();
    for (label, request) in [
        ("publish", Request::Publish(message.clone())),
        ("batch", Request::PublishBatch(vec![message], Routed::default())),
        ("fetch-offset", fetch(FetchFrom::offset(Offset(3)))),
        ("fetch-time", fetch(FetchFrom::Time(WallTime(4)))),
        ("fetch-id", fetch(FetchFrom::Id(name("id")))),
        (
            "trim",
            Request::Trim {
                topic: name("t"),
                partition: 1,
                of: Some(PartitionId(1)),
                below: Offset(5),
            },
        ),
        ("pull", Request::pull(name("s"), 6, Duration::ZERO)),
        ("ack", settle(Settlement::Ack)),
        ("nack", settle(Settlement::Nack { delay: Some(DURATION), dead_letter: true })),
        ("extend", settle(Settlement::Extend { by: Some(DURATION) })),
        ("release", settle(Settlement::Release)),
        (
            "await",
            Request::Await { subscription: name("s"), duration: DURATION, waited: Duration::ZERO },
        ),
        (
            "await-turn",
            Request::Await { subscription: name("s"), duration: DURATION, waited: DURATION },
        ),
    ] {
        forms.add(label, &round_trip(10, &request));
        round_trip(11, &request);
    }
    insta::assert_snapshot!(forms.0);
}

fn errors() -> Vec<Response> {
    let corrupt =
        ReadFailure { partition: PartitionId(1), index: EntryIndex(2), reason: "r".into() };
    let errors = [
        Refused::NoTopic(name("t")),
        Refused::NoPartition(name("t"), 1),
        Refused::NoSubscription(name("s")),
        Refused::OffsetMoved { expected: Offset(1), end: Offset(2) },
        Refused::NumberPassed { number: 1, newest: 2 },
        Refused::PayloadTooLarge(name("t"), 3),
        Refused::TooLargeToForward,
        Refused::ExpiresBeforeDue,
        Refused::NoMessage(name("id")),
        Refused::Overloaded("reason"),
        Refused::OverShare { retry_after: DURATION },
        Refused::Busy { retry_after: DURATION },
        Refused::NotReady,
        Refused::DiskFull,
        Refused::Frozen,
        Refused::Damaged(corrupt),
        Refused::Unread("r".into()),
    ];
    errors.map(Response::Refused).into()
}

#[test]
fn responses_have_their_bytes() {
    let of = PartitionId(1);
    let partition = 2;
    let record = Record::seal(of, header(true), &Body::Message(text_message(b"body")));
    let published = Response::Published { partition, offset: Offset(4), duplicate: true };
    let records = vec![record.clone()];
    let start = Offset(1);
    let delivered = Delivered { topic: name("t"), partition, record, token: token() };
    let mut forms = Encodings::default();
    for (label, response) in [
        ("published", published.clone()),
        ("batch", Response::Batch(vec![published, Response::Unknown])),
        ("batch-errors", Response::Batch(errors())),
        (
            "fetched",
            Response::Fetched { of, partition, records, next: Offset(5), start, end: Offset(6) },
        ),
        ("trimmed", Response::Trimmed { start }),
        ("pulled", Response::Pulled(vec![delivered])),
        ("settled", Response::Settled { count: 3, expired: vec![token()] }),
        ("available", Response::Available(true)),
        ("refused", Response::Refused(Refused::Frozen)),
        ("unknown", Response::Unknown),
    ] {
        let response = PeerResponse::from(response);
        let bytes = wire::encode_response(10, &response);
        forms.add(label, &bytes);
        for level in [10, 11] {
            let decoded = wire::decode_response(wire::encode_response(level, &response));
            assert_eq!(decoded.map(|it| wire::encode_response(10, &it)), Ok(bytes.clone()));
        }
    }
    insta::assert_snapshot!(forms.0);
}
