//! Golden tests that pin the stored and wire encodings byte for byte. A change to a snapshot
//! requires a new format version.

mod access;
mod appends;
mod groups;
mod lanes;
mod peer_requests;
mod tagged;
mod task_calls;

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};
use sprawl_core::broker::log::{
    Attempt, BadEntry, Body, CarriedMessage, ControlRecord, Header, LeaseChange, LeaseState,
    Message, Record, Segment, Timing,
};
use sprawl_core::broker::replication::message::{
    EntryId, MatchOutcome, ReplicaMessage, SnapshotMeta,
};
use sprawl_core::cluster::metadata::{
    Change, IsrAddition, IsrChange, IsrState, Leaving, PartitionChange, Registration,
    RestoredSubscription, RestoredTopic, SettingKey, SettingScope, SettingValue, View,
};
use sprawl_core::cluster::remote::{Origin, RemotePartition, StoreMark};
use sprawl_core::cluster::subscription::{
    Condition, Delivery, DeliveryPatch, EXPIRES_TEMPORARY, Expires, Filter, StartFrom,
};
use sprawl_core::cluster::topic::{ConfigPatch, Durability, Tier, TopicConfig};
use sprawl_core::ids::{
    Boot, ChangeIndex, ClusterId, DiskId, EntryIndex, Epoch, NUMBER_MAX, Offset, PartitionId,
    Priority, RequestId,
};
use sprawl_core::time::WallTime;
use sprawl_core::wire;
use sprawl_core::wire::BadFrame;

const REGRESSIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/stored_forms.txt");

fn config() -> Config {
    let persistence = FileFailurePersistence::Direct(REGRESSIONS);
    Config { failure_persistence: Some(Box::new(persistence)), ..Config::default() }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(byte).collect()
}

/// The text of a snapshot: one line per value, with its name and its bytes in hex.
#[derive(Default)]
struct Encodings(String);

impl Encodings {
    fn add(&mut self, name: &str, bytes: &[u8]) {
        self.0.push_str(&format!("{name} {}\n", hex(bytes)));
    }

    fn change(&mut self, name: &str, change: Change) {
        let frame = wire::encode(&change);
        self.add(name, &frame);
        assert_eq!(wire::decode(&frame), Ok(change));
    }

    fn nodes(&mut self) {
        let disk = DiskId(1 << 64);
        let boot = Boot(3);
        let info = registration();
        self.change("register", Change::Register(info.clone()));
        self.change("replace", Change::Replace { disk: DiskId(2), boot, by: info });
        self.change("retire", Change::Retire { disk, boot });
        self.change("decommission", Change::Decommission { disk, mode: Leaving::Empty });
        self.change("decommission-at-once", Change::Decommission { disk, mode: Leaving::AtOnce });
        self.change("give-up", Change::Decommission { disk, mode: Leaving::GivenUp });
        let nodes = vec![(disk, boot), (DiskId(2), Boot(1))];
        let changes = vec![partition_change()];
        let fail = Change::Fail { nodes: nodes.clone(), at: WallTime(9), changes: changes.clone() };
        self.change("fail", fail);
        self.change("rule", Change::ChangePartitions { changes });
        let added = [IsrState::Whole, IsrState::Tail, IsrState::Lost];
        let added = added.map(|state| IsrAddition { disk, boot, state }).to_vec();
        let partition = PartitionId(300);
        let epoch = Epoch(4);
        let version = 5;
        let removed = vec![DiskId(9)];
        let changes = vec![IsrChange { partition, epoch, version, added, removed }];
        self.change("adjust", Change::ChangeIsr { by: (disk, boot), changes });
        self.change("fill", Change::SetDiskFull { nodes: nodes.clone(), is_full: true });
        self.change("revive", Change::Revive { nodes });
        self.change("raise", Change::Raise { level: 2 });
    }

    fn entry(&mut self, name: &str, body: Body) {
        let is_message = !matches!(body, Body::Note(_));
        let record = Record::seal(PartitionId(1), header(is_message), &body);
        self.add(name, record.bytes());
        let opened = Record::open(PartitionId(1), record.bytes().clone());
        assert_eq!(opened.as_ref().map(Record::header), Ok(&header(is_message)));
        assert_eq!(opened.expect("record verifies").body(), Ok(body));
    }
}

fn registration() -> Registration {
    Registration {
        disk: DiskId(1 << 64),
        boot: Boot(3),
        run: 300,
        name: "a".to_owned(),
        address: "192.0.2.1:7946".parse().expect("valid address"),
        http: "[2001:db8::1]:9070".parse().expect("valid address"),
        zone: "z".to_owned(),
        capacity: 200,
        level: 1,
        clean: true,
    }
}

fn partition_change() -> PartitionChange {
    PartitionChange {
        partition: PartitionId(300),
        epoch: Epoch(4),
        version: 5,
        leader: Some(DiskId(6)),
        filled: vec![DiskId(11)],
        removed: vec![DiskId(7)],
        lost: vec![DiskId(8)],
        placed: vec![DiskId(9)],
        dropped: vec![DiskId(10)],
    }
}

/// Returns the default delivery settings of the releases that the forms were recorded with.
fn recorded_delivery() -> Delivery {
    Delivery { expires: Expires::After(EXPIRES_TEMPORARY), ..Delivery::default() }
}

fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().expect("valid name")
}

#[test]
fn each_change_has_its_bytes() {
    let mut forms = Encodings::default();
    forms.change("found", Change::Bootstrap { cluster: ClusterId(7) });
    forms.nodes();
    let config = TopicConfig::default();
    forms.change("create-topic", Change::create_topic(name("t"), config));
    let home = RemotePartition { cluster: ClusterId(7), partition: PartitionId(300) };
    let origins = vec![Some(Origin { home, epoch: Epoch(4), index: EntryIndex(301) }), None];
    let config = TopicConfig { pinned: Some(Tier::Disk), ..TopicConfig::default() };
    let id = name("s");
    let topics = vec![name("t.*")];
    let from = StartFrom::Earliest;
    let at = WallTime(9);
    let subscribers =
        vec![RestoredSubscription { id, topics, from, delivery: recorded_delivery() }];
    let named = name("t");
    let topic =
        RestoredTopic { name: named, config, origins, beyond: PartitionId(301), subscribers };
    forms.change("restore-topic", Change::RestoreTopic { topic, at, settings: Vec::new() });
    for (golden, from) in [
        ("subscribe-latest", StartFrom::Latest),
        ("subscribe-earliest", StartFrom::Earliest),
        ("subscribe-offset", StartFrom::Offset(Offset(300))),
        ("subscribe-time", StartFrom::Time(WallTime(300))),
    ] {
        let id = name("s");
        let topics = vec![name("t.*"), name("u.>")];
        let filter = Filter {
            key: Some(Condition::Prefix("k".to_owned())),
            headers: vec![
                ("h".to_owned(), Condition::OneOf(vec!["v".to_owned()])),
                ("i".to_owned(), Condition::Exists(true)),
            ],
        };
        let backoff = vec![Duration::from_millis(30_250)];
        let delivery = Delivery { filter, backoff, ..recorded_delivery() };
        forms.change(
            golden,
            Change::Subscribe {
                id,
                topics,
                from,
                delivery: Box::new(delivery),
                at: WallTime(9),
                group: None,
                creatable: None,
            },
        );
    }
    let patch = ConfigPatch {
        durability: Some(Durability::Replicated),
        retention: Some(None),
        ttl: Some(Some(Duration::from_secs(1))),
        dead_letter_topic: Some(Some(name("d"))),
        ..ConfigPatch::default()
    };
    forms.change("configure", Change::ConfigureTopic { name: name("t"), patch, reset: true });
    let asked = Some((DiskId(1), Boot(2), RequestId(6)));
    forms.change(
        "delete-topic",
        Change::DeleteTopic { name: name("t"), first: PartitionId(3), requester: asked },
    );
    let unused_since = Some(WallTime(5));
    let id = name("s");
    forms.change(
        "unsubscribe",
        Change::Unsubscribe { id, created: ChangeIndex(4), unused_since, requester: None },
    );
    let subscriptions = vec![name("s")];
    forms.change("used", Change::RecordUse { subscriptions, at: WallTime(5) });
    forms.change("succeed", Change::ForceRecovery { lost: vec![DiskId(2)] });
    let home = RemotePartition { cluster: ClusterId(1), partition: PartitionId(2) };
    let origin = Origin { home, epoch: Epoch(3), index: EntryIndex(4) };
    let partitions = vec![(PartitionId(2), Some(origin)), (PartitionId(3), None)];
    forms.change("regain", Change::ReplaceLostPartitions { topic: name("t"), partitions });
    let store = StoreMark { disk: DiskId(300), boot: Boot(2), version: ChangeIndex(3) };
    forms.change("archive", Change::SetObjectStore { store, instead_of: None });
    insta::assert_snapshot!(forms.0);
}

fn setting_changes() -> [Change; 2] {
    let update = |scope, value| (SettingKey { scope, name: name("n") }, value);
    let settings = vec![
        (name("a"), SettingValue::Text("text".to_owned())),
        (name("b"), SettingValue::Bytes(Bytes::from_static(b"\xff"))),
    ];
    let updates = vec![
        update(SettingScope::Cluster, Some(SettingValue::Flag(true))),
        update(SettingScope::Topic(name("u")), Some(SettingValue::Number(300))),
        update(SettingScope::Subscription(name("s")), None),
    ];
    let config = TopicConfig::default();
    [
        Change::CreateTopic { name: name("u"), config, settings, planned_from: None },
        Change::Set { updates },
    ]
}

#[test]
fn settings_and_snapshots_have_their_bytes() {
    let mut forms = Encodings::default();
    let mut view = View::default();
    let mut snapshot_after = |changes: &[Change]| {
        changes.iter().for_each(|change| view.apply(view.version.next(), change));
        let snapshot = view.snapshot();
        assert_eq!(View::restore(&snapshot).map(|read| read.fingerprint()), Ok(view.fingerprint()));
        snapshot
    };
    let id = name("s");
    let topics = vec![name("t")];
    let at = WallTime(9);
    let base = snapshot_after(&[
        Change::Bootstrap { cluster: ClusterId(7) },
        Change::Register(Registration { level: 3, ..registration() }),
        Change::Raise { level: 2 },
        Change::Subscribe {
            id,
            topics,
            from: StartFrom::Earliest,
            delivery: Box::new(recorded_delivery()),
            at,
            group: None,
            creatable: None,
        },
    ]);
    // Release 0.1.0 ended the snapshot of the same view with a digest.
    let with_digest = unhex(include_str!("golden/snapshot_with_digest.txt").trim());
    assert_eq!(View::restore(&with_digest).map(|read| read.snapshot()), Ok(base));
    let [create, set] = setting_changes();
    let upgraded = snapshot_after(&[Change::Raise { level: 3 }, create.clone(), set.clone()]);
    forms.add("snapshot-level-3", &upgraded);
    tagged::assert_frames_of_snapshot(View::restore(&upgraded).expect("a valid snapshot"));
    forms.change("create-topic-with-settings", create);
    forms.change("set", set);
    let id = name("s");
    let patch = DeliveryPatch {
        max_deliver: Some(7),
        filter: Some(Filter::default()),
        expires: Some(Expires::After(Duration::from_secs(60))),
        ..DeliveryPatch::default()
    };
    forms.change(
        "update-subscription",
        Change::UpdateSubscription { id, created: ChangeIndex(4), patch, at },
    );
    insta::assert_snapshot!(forms.0);
}

fn header(is_message: bool) -> Header {
    Header {
        epoch: Epoch(2),
        index: EntryIndex(3),
        offset: Offset(4),
        time: WallTime(5),
        is_message,
        timing: if is_message { timing() } else { Timing::default() },
    }
}

fn timing() -> Timing {
    let priority = Priority::new(7).expect("valid priority");
    Timing { due: WallTime(6), expires: Some(WallTime(7)), priority }
}

fn text_message(payload: &'static [u8]) -> Message {
    let headers = vec![("h".to_owned(), Some("v".into()))];
    Message { key: Some("k".into()), headers, ..Message::published(name("id"), payload) }
}

fn segment() -> Segment {
    Segment {
        epoch: Epoch(1),
        first: EntryIndex(2),
        last: EntryIndex(3),
        start: Offset(4),
        end: Offset(5),
        from: WallTime(6),
        to: WallTime(7),
        log_bytes: 800,
        object_bytes: 9,
        messages: 1,
        compaction: 2.into(),
    }
}

#[test]
fn offset_reservation_has_its_bytes() {
    let mut forms = Encodings::default();
    forms.change(
        "reserve",
        Change::ReserveOffsets { partition: PartitionId(1), epoch: Epoch(2), until: Offset(3) },
    );
    insta::assert_snapshot!(forms.0);
}

#[test]
fn each_entry_has_its_bytes() {
    let mut forms = Encodings::default();
    forms.entry("message", Body::Message(text_message(b"payload")));
    let leases = [LeaseState::Held(WallTime(8)), LeaseState::Released, LeaseState::Rejected]
        .map(|state| LeaseChange { offset: Offset(2), attempt: 3, state });
    let notes = [
        ("start", ControlRecord::Start { leader: DiskId(9), boot: Boot(1) }),
        (
            "cursor-fixed",
            ControlRecord::CursorFixed {
                subscription: name("s"),
                created: ChangeIndex(3),
                at: Offset(5),
            },
        ),
        ("cursor-dropped", ControlRecord::CursorDropped { subscription: name("s") }),
        (
            "progress",
            ControlRecord::Progress {
                subscription: name("s"),
                acked: vec![(Offset(3), Offset(5))],
            },
        ),
        (
            "attempts",
            ControlRecord::Attempts {
                subscription: name("s"),
                attempts: vec![Attempt { offset: Offset(2), number: 2, due: WallTime(8) }],
            },
        ),
        ("trim", ControlRecord::Trim { below: Offset(3) }),
        ("archived", ControlRecord::Archived { segment: Box::new(segment()) }),
        ("released", ControlRecord::Released { below: EntryIndex(5) }),
        ("compacted", ControlRecord::Compacted { segments: vec![segment()] }),
        ("forgotten", ControlRecord::Forgotten { until: WallTime(7) }),
        ("leases", ControlRecord::Leases { subscription: name("s"), changes: leases.to_vec() }),
    ];
    for (name, note) in notes {
        forms.entry(name, Body::Note(note));
    }
    let timing = Timing { due: WallTime(5), expires: Some(WallTime(6)), priority: Priority::MAX };
    let header = Header {
        epoch: Epoch(1),
        index: EntryIndex(2),
        offset: Offset(3),
        time: WallTime(4),
        is_message: true,
        timing,
    };
    let message = text_message(b"payload");
    let carried = vec![CarriedMessage::new(&header, message)];
    let note = ControlRecord::trim_carrying(Offset(7), carried, vec![Offset(1)]);
    forms.entry("trim-carrying", Body::Note(note));
    insta::assert_snapshot!(forms.0);
}

#[test]
fn each_message_between_replicas_has_its_bytes() {
    let mut forms = Encodings::default();
    let epoch = Epoch(300);
    let commit = EntryIndex(5);
    let previous = EntryId { epoch: Epoch(299), index: EntryIndex(6) };
    let records = vec![Bytes::from_static(b"record")];
    let given = records.clone();
    let starts = vec![(Epoch(1), EntryIndex(1)), (epoch, EntryIndex(7))];
    let durable = EntryIndex(8);
    let last = EntryIndex(9);
    let round = 400;
    let lacks = None;
    let held =
        ReplicaMessage::AppendAnswer { epoch, round, durable, last, commit, gap: true, lacks };
    let answer = |matched| ReplicaMessage::MatchAnswer { epoch, round, matched, lacks };
    let image = SnapshotMeta { applied: EntryIndex(6), bytes: 9 };
    let piece = Bytes::from_static(b"piece");
    for (name, message) in [
        ("match", ReplicaMessage::Match { epoch, version: 7, round, starts }),
        ("match-at", answer(MatchOutcome::At(durable))),
        ("match-forgotten", answer(MatchOutcome::Forgotten)),
        ("match-ahead", answer(MatchOutcome::Ahead { commit })),
        ("append", ReplicaMessage::Append { epoch, round, previous, records: given, commit }),
        ("append-answer", held),
        ("install", ReplicaMessage::Install { epoch, round, image, at: 4, piece }),
        ("install-answer", ReplicaMessage::InstallAnswer { epoch, round, have: 9 }),
        ("lacks", ReplicaMessage::Lacks { from: last, bytes_max: 500 }),
        ("older", ReplicaMessage::Older { from: last, records }),
        ("unmatched", ReplicaMessage::Unmatched { epoch, round }),
        ("stale", ReplicaMessage::Stale { epoch, accepted: Epoch(301) }),
    ] {
        let frame = wire::encode(&message);
        forms.add(name, &frame);
        assert_eq!(wire::decode(&frame), Ok(message));
    }
    insta::assert_snapshot!(forms.0);
}

#[test]
fn an_entry_is_good_in_one_place_only() {
    let record =
        Record::seal(PartitionId(1), header(true), &Body::Message(text_message(b"payload")));
    let elsewhere = Record::open(PartitionId(2), record.bytes().clone());
    assert_eq!(elsewhere, Err(BadEntry::Checksum));
    for at in 0..record.len() {
        let mut bytes = record.bytes().to_vec();
        bytes[at] ^= 0x10;
        assert!(
            Record::open(PartitionId(1), bytes.into()).is_err(),
            "bit flip at byte {at} was not detected"
        );
    }
}

#[test]
fn a_frame_of_another_format_or_with_more_behind_it_is_refused() {
    let mut frame = wire::encode(&7u64);
    assert_eq!(wire::decode::<u64>(&[]), Err(BadFrame::Empty));
    frame.push(0);
    assert!(matches!(wire::decode::<u64>(&frame), Err(BadFrame::Malformed(_))));
    frame[0] = 2;
    assert_eq!(wire::decode::<u64>(&frame), Err(BadFrame::Format(2)));
    // A length of 2^40 is rejected before anything is allocated for it.
    let huge = [1, 253, 0, 0, 0, 0, 0, 1, 0, 0];
    assert_eq!(wire::decode::<String>(&huge), Err(BadFrame::TooLong));
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn no_bytes_make_the_decoders_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = wire::decode::<Change>(&bytes);
        let _ = wire::decode_any::<Change>(&[&[wire::tagged::FORMAT], &bytes[..]].concat());
        let _ = wire::decode::<ControlRecord>(&bytes);
        let _ = wire::decode::<ReplicaMessage>(&bytes);
        if let Ok(record) = Record::open(PartitionId(1), bytes.into()) {
            let _ = record.body();
        }
    }

    #[test]
    fn a_message_comes_back_as_it_was(
        id in "[a-zA-Z0-9é ]{1,60}",
        key in proptest::option::of(".{0,40}"),
        content_type in proptest::option::of("[a-z/]{1,20}"),
        headers in prop::collection::vec((".{0,9}", ".{0,9}"), 0..5),
        payload in prop::collection::vec(any::<u8>(), 0..2_000),
        [epoch, index, offset, time] in prop::array::uniform4(0..=NUMBER_MAX),
    ) {
        let key = key.map(Bytes::from);
        let headers = Message::text_headers(headers);
        let plain = Message::published(name(&id), payload);
        let body = Body::Message(Message { key, content_type, headers, ..plain });
        let header = Header {
            epoch: Epoch(epoch),
            index: EntryIndex(index),
            offset: Offset(offset),
            time: WallTime(time),
            is_message: true,
            timing: timing(),
        };
        let sealed = Record::seal(PartitionId(index), header, &body);
        let opened = Record::open(PartitionId(index), sealed.bytes().clone());
        prop_assert_eq!(opened.as_ref(), Ok(&sealed));
        prop_assert_eq!(opened.map(|record| record.body()), Ok(Ok(body)));
    }
}

#[test]
fn control_records_of_level_10_are_stable() {
    let thin = ControlRecord::ThinTimeIndex { block_bytes_max: 2, block_millis_max: 3 };
    assert_eq!(hex(&wire::encode(&thin)), "01140203");
    assert_eq!(hex(&wire::encode(&ControlRecord::ExpireProducers { below: Offset(4) })), "011504");
    assert_eq!(hex(&wire::encode(&ControlRecord::TrimEmpty)), "0116");
    let start = ControlRecord::StartAfter { leader: DiskId(9), boot: Boot(1), previous: Epoch(2) };
    assert_eq!(hex(&wire::encode(&start)), "0117090102");
}

#[test]
fn trim_of_entries_is_stable() {
    let trim = ControlRecord::TrimEntries { start: Offset(4), first: EntryIndex(7) };
    assert_eq!(hex(&wire::encode(&trim)), "01180407");
}
