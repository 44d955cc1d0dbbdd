//! Golden encodings of forwarded requests and their responses. Nodes of different versions exchange
//! them during a rolling upgrade.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::log::{Body, Record, Submission, Terms};
use sprawl_core::broker::request::{
    AckToken, Delivered, FetchFrom, Request, Response, Routed, Verdict,
};
use sprawl_core::broker::routing::wire;
use sprawl_core::broker::rpc::{Answer, Ask, Hops};
use sprawl_core::error::{Refused, Unreadable};
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId, Priority, Source};
use sprawl_core::time::WallTime;

use super::{Forms, draft, header, name};

const SPAN: Duration = Duration::from_millis(1_500);

fn token() -> AckToken {
    "1-4-2".parse().expect("valid token")
}

#[test]
fn requests_have_their_bytes() {
    let terms =
        Terms { ttl: Some(SPAN), delay: SPAN, priority: Priority::MAX, expected: Some(Offset(3)) };
    let message = Submission { source: Source(9), topic: name("t"), draft: draft(b"body"), terms };
    let fetch =
        |from| Request::Fetch { topic: name("t"), partition: 1, from, count_max: 300, wait: SPAN };
    let settle =
        |verdict| Request::Settle { subscription: name("s"), tokens: vec![token()], verdict };
    let mut forms = Forms::default();
    for (label, request) in [
        ("publish", Request::Publish(message.clone())),
        ("batch", Request::PublishBatch(vec![message], Routed::default())),
        ("fetch-offset", fetch(FetchFrom::Offset(Offset(3)))),
        ("fetch-time", fetch(FetchFrom::Time(WallTime(4)))),
        ("fetch-id", fetch(FetchFrom::Id(name("id")))),
        ("trim", Request::Trim { topic: name("t"), partition: 1, below: Offset(5) }),
        ("pull", Request::Pull { subscription: name("s"), count_max: 6, wait: Duration::ZERO }),
        ("ack", settle(Verdict::Ack)),
        ("nack", settle(Verdict::Nack { delay: Some(SPAN), dead_letter: true })),
        ("extend", settle(Verdict::Extend { by: Some(SPAN) })),
        ("release", settle(Verdict::Release)),
        ("await", Request::Await { subscription: name("s"), lasts: SPAN }),
    ] {
        let (believed, request) = (vec![(PartitionId(1), Epoch(2))], Arc::new(request));
        let bytes = wire::encode_ask(&Ask { hops: Hops::NONE, lasts: SPAN, believed, request });
        forms.add(label, &bytes);
        assert_eq!(wire::decode_ask(bytes.clone()).map(|ask| wire::encode_ask(&ask)), Ok(bytes));
    }
    insta::assert_snapshot!(forms.0);
}

fn errors() -> Vec<Response> {
    let corrupt =
        Unreadable { partition: PartitionId(1), index: EntryIndex(2), reason: "r".into() };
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
        Refused::OverShare { retry_after: SPAN },
        Refused::Busy { retry_after: SPAN },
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
    let (of, partition) = (PartitionId(1), 2);
    let record = Record::seal(of, header(true), &Body::Message(draft(b"body")));
    let published = Response::Published { partition, offset: Offset(4), duplicate: true };
    let (records, next, start, end) = (vec![record.clone()], Offset(5), Offset(1), Offset(6));
    let delivered = Delivered { topic: name("t"), partition, record, token: token() };
    let mut forms = Forms::default();
    for (label, response) in [
        ("published", published.clone()),
        ("batch", Response::Batch(vec![published, Response::Unknown])),
        ("batch-errors", Response::Batch(errors())),
        ("fetched", Response::Fetched { of, partition, records, next, start, end }),
        ("trimmed", Response::Trimmed { start }),
        ("pulled", Response::Pulled(vec![delivered])),
        ("settled", Response::Settled { count: 3, expired: vec![token()] }),
        ("available", Response::Available(true)),
        ("refused", Response::Refused(Refused::Frozen)),
        ("unknown", Response::Unknown),
    ] {
        let bytes = wire::encode_answer(&Answer::from(response));
        forms.add(label, &bytes);
        let again = wire::decode_answer(bytes.clone()).map(|answer| wire::encode_answer(&answer));
        assert_eq!(again, Ok(bytes));
    }
    insta::assert_snapshot!(forms.0);
}
