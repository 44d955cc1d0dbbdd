//! Golden encodings of forwarded requests and their responses. Nodes of different versions exchange
//! them during a rolling upgrade.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::log::{Body, PublishOptions, PublishRequest, Record};
use sprawl_core::broker::request::{
    AckToken, Delivered, FetchFrom, Request, Response, Routed, Settlement,
};
use sprawl_core::broker::routing::wire;
use sprawl_core::broker::rpc::{Hops, PeerRequest, PeerResponse};
use sprawl_core::error::{ReadFailure, Refused};
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId, Priority, Source};
use sprawl_core::time::WallTime;

use super::{Encodings, draft, header, name};

const DURATION: Duration = Duration::from_millis(1_500);

fn token() -> AckToken {
    "1-4-2".parse().expect("valid token")
}

#[test]
fn requests_have_their_bytes() {
    let options = PublishOptions {
        ttl: Some(DURATION),
        delay: DURATION,
        priority: Priority::MAX,
        expected: Some(Offset(3)),
    };
    let message =
        PublishRequest { source: Source(9), topic: name("t"), draft: draft(b"body"), options };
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
        ("trim", Request::Trim { topic: name("t"), partition: 1, below: Offset(5) }),
        ("pull", Request::pull(name("s"), 6, Duration::ZERO)),
        ("ack", settle(Settlement::Ack)),
        ("nack", settle(Settlement::Nack { delay: Some(DURATION), dead_letter: true })),
        ("extend", settle(Settlement::Extend { by: Some(DURATION) })),
        ("release", settle(Settlement::Release)),
        (
            "await",
            Request::Await { subscription: name("s"), lasts: DURATION, waited: Duration::ZERO },
        ),
        (
            "await-turn",
            Request::Await { subscription: name("s"), lasts: DURATION, waited: DURATION },
        ),
    ] {
        let leader_epochs = vec![(PartitionId(1), Epoch(2))];
        let request = Arc::new(request);
        let bytes = wire::encode_request(&PeerRequest {
            hops: Hops::NONE,
            lasts: DURATION,
            leader_epochs,
            request,
        });
        forms.add(label, &bytes);
        assert_eq!(
            wire::decode_request(bytes.clone()).map(|ask| wire::encode_request(&ask)),
            Ok(bytes)
        );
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
    let record = Record::seal(of, header(true), &Body::Message(draft(b"body")));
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
        let bytes = wire::encode_response(&PeerResponse::from(response));
        forms.add(label, &bytes);
        let again =
            wire::decode_response(bytes.clone()).map(|answer| wire::encode_response(&answer));
        assert_eq!(again, Ok(bytes));
    }
    insta::assert_snapshot!(forms.0);
}
