//! Tests of the registry's rules, on a view without a node.

use bytes::Bytes;
use sprawl_core::broker::log::Message;
use sprawl_core::cluster::metadata::{View, former_name_setting};
use sprawl_core::ids::TopicName;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::streams::{Column, DataType, Field};
use sprawl_schemas::Format;

use super::cache::{DecodeError, SchemaCache};
use super::enforcement::{Rejection, Validator};
use super::error::RegistryError;
use super::ownership::MessagePart;
use super::registration::{self, NewReference, NewSchema, TEXT_BYTES_MAX};
use super::requirement::requirement_update;
use super::store::{Edit, Registry};
use super::subject::VersionSelector::{self, Latest, Number};
use super::subject::{Compatibility, Mode, Policy, Subject, SubjectName};
use super::{deletion, policy};

const ID: &str = r#"{"name":"id","type":"long"}"#;
const NOTE: &str = r#"{"name":"note","type":"string"}"#;
const OPTIONAL_NOTE: &str = r#"{"name":"note","type":"string","default":""}"#;

#[derive(Default)]
struct Fixture {
    view: View,
    cache: SchemaCache,
}

type Outcome<T> = Result<T, RegistryError>;

impl Fixture {
    fn edit<T>(&mut self, plan: impl FnOnce(&mut Edit<'_>) -> Outcome<T>) -> Outcome<T> {
        let mut edit = Edit::new(Registry(&self.view))?;
        let result = plan(&mut edit)?;
        let updates = edit.finish();
        assert_eq!(self.view.validate_settings(&updates), Ok(()));
        for (key, value) in updates {
            self.view.settings.put(key, value);
        }
        Ok(result)
    }

    fn register(&mut self, subject: &str, schema: &NewSchema) -> Outcome<u32> {
        let cache = self.cache.clone();
        self.edit(|edit| registration::register(edit, &cache, &name(subject), schema))
    }

    fn delete(&mut self, subject: &str, permanent: bool) -> Outcome<Vec<u32>> {
        self.edit(|edit| deletion::delete_subject(edit, &name(subject), permanent))
    }

    fn delete_version(&mut self, version: VersionSelector, permanent: bool) -> Outcome<u32> {
        self.edit(|edit| deletion::delete_version(edit, &name("a"), version, permanent))
    }

    fn set_level(&mut self, subject: Option<&str>, level: Compatibility) {
        let subject = subject.map(name);
        self.edit(|edit| policy::set_config(edit, subject.as_ref(), Some(level), None))
            .expect("the level is set");
    }

    fn set_mode(&mut self, mode: Mode, force: bool) -> Outcome<Option<Mode>> {
        self.edit(|edit| policy::set_mode(edit, None, Some(mode), force))
    }

    fn validate(&self, payload: &[u8]) -> Result<(), Rejection> {
        Validator::new(Registry(&self.view), &self.cache).validate("a", payload)
    }
}

fn name(subject: &str) -> SubjectName {
    subject.parse().expect("a valid subject")
}

fn schema(schema_type: Format, text: &str) -> NewSchema {
    NewSchema {
        schema_type,
        text: text.to_owned(),
        references: Vec::new(),
        id: None,
        version: None,
        metadata: None,
        normalize: false,
    }
}

fn record(fields: &[&str]) -> NewSchema {
    let text = format!(r#"{{"type":"record","name":"Order","fields":[{}]}}"#, fields.join(","));
    schema(Format::Avro, &text)
}

/// Returns a schema that is an array of the record in the latest version of `subject`.
fn referrer(subject: &str) -> NewSchema {
    let reference = NewReference { name: "Order".into(), subject: name(subject), version: Latest };
    let array = schema(Format::Avro, r#"{"type":"array","items":"Order"}"#);
    NewSchema { references: vec![reference], ..array }
}

fn is_incompatible(result: Outcome<u32>) -> bool {
    matches!(result, Err(RegistryError::Incompatible(..)))
}

fn is_not_permitted<T>(result: Outcome<T>) -> bool {
    matches!(result, Err(RegistryError::NotPermitted(_)))
}

#[test]
fn equal_schemas_share_an_id_and_a_repeat_changes_nothing() {
    let mut fixture = Fixture::default();
    assert_eq!(fixture.register("a", &record(&[ID])), Ok(1));
    assert_eq!(fixture.register("b", &record(&[ID])), Ok(1));
    let before = Registry(&fixture.view).state();
    assert_eq!(fixture.register("a", &record(&[&format!(" {ID}\n")])), Ok(1));
    assert_eq!(Registry(&fixture.view).state(), before);
    assert_eq!(fixture.register("a", &record(&[ID, OPTIONAL_NOTE])), Ok(2));
}

#[test]
fn subject_level_overrides_the_global_one_and_decides_the_direction() {
    let mut fixture = Fixture::default();
    for subject in ["a", "b"] {
        assert_eq!(fixture.register(subject, &record(&[ID])), Ok(1));
    }
    assert!(is_incompatible(fixture.register("a", &record(&[ID, NOTE]))));
    fixture.set_level(None, Compatibility::Forward);
    fixture.set_level(Some("b"), Compatibility::Full);
    assert_eq!(fixture.register("a", &record(&[ID, NOTE])), Ok(2));
    assert!(is_incompatible(fixture.register("a", &record(&[NOTE]))));
    assert!(is_incompatible(fixture.register("b", &record(&[ID, NOTE]))));
}

#[test]
fn transitive_level_covers_all_versions_that_are_not_deleted() {
    let mut fixture = Fixture::default();
    for subject in ["a", "b"] {
        assert_eq!(fixture.register(subject, &record(&[ID])), Ok(1));
        assert_eq!(fixture.register(subject, &record(&[ID, OPTIONAL_NOTE])), Ok(2));
    }
    fixture.set_level(Some("a"), Compatibility::BackwardTransitive);
    assert_eq!(fixture.register("b", &record(&[ID, NOTE])), Ok(3));
    assert!(is_incompatible(fixture.register("a", &record(&[ID, NOTE]))));
    assert_eq!(fixture.delete_version(Number(1), false), Ok(1));
    assert_eq!(fixture.register("a", &record(&[ID, NOTE])), Ok(3));
}

#[test]
fn deletion_takes_two_steps_and_ids_are_not_reused() {
    let mut fixture = Fixture::default();
    let payload = b"\0\0\0\0\x01\x0e";
    assert_eq!(fixture.register("a", &record(&[ID])), Ok(1));
    assert_eq!(fixture.delete("a", true), Err(RegistryError::SubjectNotDeleted("a".into())));
    assert_eq!(fixture.delete("a", false), Ok(vec![1]));
    assert_eq!(fixture.delete("a", false), Err(RegistryError::SubjectDeleted("a".into())));
    assert_eq!(fixture.cache.to_json(&fixture.view, payload).as_deref(), Ok(r#"{"id":7}"#));
    assert!(fixture.validate(payload).is_err());
    assert_eq!(fixture.delete("a", true), Ok(vec![1]));
    assert_eq!(fixture.cache.to_json(&fixture.view, payload), Err(DecodeError::UnknownId(1)));
    let state = Registry(&fixture.view).state().expect("a state");
    assert_eq!([state.subjects, state.versions, state.schemas, state.bytes], [0; 4]);
    assert_eq!(fixture.view.settings.len(), 1);
    assert_eq!(fixture.register("a", &record(&[ID])), Ok(2));
}

#[test]
fn schema_outlives_a_version_while_another_subject_has_it() {
    let mut fixture = Fixture::default();
    for subject in ["a", "b"] {
        assert_eq!(fixture.register(subject, &record(&[ID])), Ok(1));
    }
    assert_eq!(fixture.delete_version(Latest, false), Ok(1));
    assert_eq!(fixture.delete_version(Latest, true), Ok(1));
    assert!(Registry(&fixture.view).schema(1).is_ok());
}

#[test]
fn referenced_version_is_kept_until_its_referrer_is_gone() {
    let mut fixture = Fixture::default();
    assert!(matches!(fixture.register("b", &referrer("a")), Err(RegistryError::InvalidSchema(_))));
    assert_eq!(fixture.register("a", &record(&[ID])), Ok(1));
    assert_eq!(fixture.register("b", &referrer("a")), Ok(2));
    assert_eq!(deletion::referrers(Registry(&fixture.view), &name("a"), 1), Ok(vec![2]));
    let referenced = RegistryError::Referenced { subject: "a".into(), version: 1, referrer: 2 };
    for permanent in [false, true] {
        assert_eq!(fixture.delete("a", permanent), Err(referenced.clone()));
        assert_eq!(fixture.delete("b", permanent), Ok(vec![1]));
        assert_eq!(fixture.delete("a", permanent), Ok(vec![1]));
    }
}

#[test]
fn import_keeps_ids_and_read_only_mode_rejects_changes() {
    let mut fixture = Fixture::default();
    let imported = |fields| NewSchema { id: Some(40), version: Some(7), ..record(fields) };
    assert!(is_not_permitted(fixture.register("a", &imported(&[ID]))));
    assert_eq!(fixture.set_mode(Mode::Import, false), Ok(Some(Mode::ReadWrite)));
    assert_eq!(fixture.register("a", &imported(&[ID])), Ok(40));
    assert!(is_not_permitted(fixture.register("b", &imported(&[NOTE]))));
    assert_eq!(fixture.set_mode(Mode::ReadOnly, false), Ok(Some(Mode::Import)));
    assert!(is_not_permitted(fixture.register("b", &record(&[NOTE]))));
    assert!(is_not_permitted(fixture.delete("a", false)));
    assert!(is_not_permitted(fixture.set_mode(Mode::Import, false)));
    assert_eq!(fixture.set_mode(Mode::ReadWrite, false), Ok(Some(Mode::ReadOnly)));
    assert_eq!(fixture.register("a", &record(&[ID, OPTIONAL_NOTE])), Ok(41));
    assert_eq!(fixture.delete("a", false), Ok(vec![7, 8]));
}

#[test]
fn largest_schema_is_stored_in_chunks() {
    let mut fixture = Fixture::default();
    let of_size = |bytes: usize| {
        let text = format!(r#"{{"title":"x{}"}}"#, "é".repeat((bytes - 13) / 2));
        schema(Format::Json, &text)
    };
    let largest = of_size(TEXT_BYTES_MAX);
    let too_large = of_size(TEXT_BYTES_MAX + 2);
    assert!(matches!(fixture.register("a", &too_large), Err(RegistryError::TooLarge(_))));
    assert_eq!(fixture.register("a", &largest), Ok(1));
    let registry = Registry(&fixture.view);
    assert!(registry.text(1, &registry.schema(1).expect("a schema")) == Ok(largest.text));
}

#[test]
fn payload_must_have_an_id_of_the_subject() {
    let mut fixture = Fixture::default();
    let is_stale = |result: Result<(), Rejection>| result.expect_err("rejected").may_be_stale;
    assert!(is_stale(fixture.validate(b"{}")));
    assert_eq!(fixture.register("a", &record(&[ID])), Ok(1));
    assert_eq!(fixture.register("b", &record(&[NOTE])), Ok(2));
    assert!(fixture.validate(b"\0\0\0\0\x01\x0e").is_ok());
    assert!(is_stale(fixture.validate(b"\0\0\0\0\x02\x02x")));
    assert!(!is_stale(fixture.validate(b"\0\0\0\0\x01")));
    assert!(!is_stale(fixture.validate(br#"{"id":7}"#)));
}

#[test]
fn plain_json_may_fit_any_version_and_the_error_describes_the_newest() {
    let mut fixture = Fixture::default();
    fixture.set_level(None, Compatibility::None);
    for kind in ["string", "integer"] {
        let text = format!(r#"{{"properties":{{"amount":{{"type":"{kind}"}}}}}}"#);
        fixture.register("a", &schema(Format::Json, &text)).expect("a new version");
    }
    assert!(fixture.validate(br#"{"amount":1}"#).is_ok());
    assert!(fixture.validate(br#"{"amount":"1"}"#).is_ok());
    let reason = fixture.validate(br#"{"amount":true}"#).expect_err("invalid").error.to_string();
    assert!(reason.contains("version 2") && reason.contains("amount"), "{reason}");
    assert_eq!(fixture.cache.misses(), 2);
}

#[test]
fn full_registry_keeps_a_reserve_for_other_teams() {
    let mut fixture = Fixture::default();
    let policy = Policy { mode: Some(Mode::ReadOnly), ..Policy::default() };
    let mut add = |team: &str, numbers: std::ops::Range<u32>| {
        fixture.edit(|edit| {
            for number in numbers {
                let empty = Subject::empty(name(&format!("{team}.{number}")));
                edit.put_subject(&Subject { policy, ..empty })?;
            }
            edit.check_share(|subject| subject.as_str().starts_with(team))
        })
    };
    (0..200).for_each(|step| assert_eq!(add("red", step * 50..step * 50 + 50), Ok(())));
    assert_eq!(add("red", 10_000..10_001), Err(RegistryError::Full("10000 subjects".into())));
    assert_eq!(add("blue", 0..1), Ok(()));
}

#[test]
fn order_of_versions_decides_whether_a_field_was_dropped() {
    let mut fixture = Fixture::default();
    // The later version has the lower id.
    let narrow = fixture.register("other-value", &record(&[ID])).expect("a version");
    let wide = fixture.register("a-value", &record(&[ID, NOTE])).expect("a version");
    assert_eq!(fixture.register("a-value", &record(&[ID])), Ok(narrow));
    let payload = [&[0][..], &wide.to_be_bytes(), b"\x02\x02x"].concat();
    let read = |topic: &str| {
        let topic = topic.parse().expect("a valid name");
        let read = fixture.cache.decode_for(&fixture.view, &topic, narrow, &|_| false, &payload);
        read.map(|document| document.into_json())
    };
    assert_eq!(read("a").as_deref(), Ok(r#"{"id":1}"#));
    assert_eq!(read("other").as_deref(), Ok(r#"{"id":1,"note":"x"}"#));
}

#[test]
fn prefix_counts_only_for_a_schema_of_the_topic() {
    let mut fixture = Fixture::default();
    let subjects = ["a-value", "a-key", "a-b-value", "com.acme.Order", "order-events", "m.proto"];
    for (size, subject) in subjects.into_iter().enumerate() {
        let text = format!(r#"{{"type":"fixed","name":"F","size":{size}}}"#);
        fixture.register(subject, &schema(Format::Avro, &text)).expect("a new subject");
    }
    // Any version links the record's own subject to the topic.
    fixture.register("shop-com.acme.Order", &record(&[ID])).expect("a new subject");
    let topic = |name: &str| TopicName::parse_any(name).expect("a valid topic");
    let (key, value) = former_name_setting(&topic("restored"), &topic("a"));
    fixture.view.settings.put(key, Some(value));
    let update = requirement_update(&fixture.view, &topic("c"), Some("a-b-value".into()));
    let (key, value) = update.expect("a change");
    fixture.view.settings.put(key, value);
    fixture.view.version.0 += 1;
    let accepted = |name: &str, part: MessagePart, header: Option<(&str, &'static str)>| {
        let is_accepted = |id: &u8| {
            let bytes = Some(Bytes::from(vec![0, 0, 0, 0, *id]));
            let headers =
                header.iter().map(|(name, value)| (name.to_string(), Some((*value).into())));
            let message = Message {
                key: bytes.clone(),
                payload: bytes,
                headers: headers.collect(),
                ..Message::default()
            };
            fixture.cache.wire_format(&fixture.view, &topic(name), &message, part).is_ok()
        };
        (1..=6).filter(is_accepted).collect::<Vec<_>>()
    };
    for name in ["a", "_dead.a", "restored"] {
        assert_eq!(accepted(name, MessagePart::Value, None), [1], "{name}");
        assert_eq!(accepted(name, MessagePart::Key, None), [2], "{name}");
    }
    for name in ["a-b", "c"] {
        assert_eq!(accepted(name, MessagePart::Value, None), [3], "{name}");
    }
    assert!(accepted("frames", MessagePart::Value, None).is_empty());
    assert_eq!(accepted("shop", MessagePart::Value, None), [4]);
    for origin in ["Sprawl-Dead-Topic", "sprawl-source-topic", "kafka_dlt-original-topic"] {
        assert_eq!(accepted("failed", MessagePart::Value, Some((origin, "a"))), [1]);
    }
    let named = Some(("__value_schema_id", "\0\0\0\0\x01"));
    assert_eq!(accepted("frames", MessagePart::Value, named).len(), 6);
}

#[test]
fn normalize_is_kept_beside_the_level_and_needs_the_feature_level() {
    let mut fixture = Fixture::default();
    let subject = name("a");
    let normalize =
        |edit: &mut Edit<'_>| policy::set_config(edit, Some(&subject), None, Some(true));
    fixture.view.level = SAFE_DEFAULTS_LEVEL - 1;
    assert!(fixture.edit(normalize).is_err());
    fixture.view.level = SAFE_DEFAULTS_LEVEL;
    fixture.set_level(Some("a"), Compatibility::Full);
    assert_eq!(fixture.edit(normalize), Ok(Compatibility::Full));
    let message = |fields: &str| {
        schema(Format::Protobuf, &format!("syntax = 'proto3'; message M {{ {fields} }}"))
    };
    assert_eq!(fixture.register("a", &message("int32 a = 1; int32 b = 2;")), Ok(1));
    assert_eq!(fixture.register("a", &message("int32 b = 2; int32 a = 1;")), Ok(1));
    let removed = fixture.edit(|edit| policy::remove_config(edit, Some(&subject)));
    assert_eq!(removed.map(|config| config?.normalize), Ok(Some(true)));
    assert_eq!(fixture.register("a", &message("int32 b = 2; int32 a = 1;")), Ok(2));
}

#[test]
fn older_plan_reads_by_the_newest_version_with_its_columns() {
    let mut fixture = Fixture::default();
    let versions = ["int32 amount = 1;", "int64 amount = 1;", "int64 amount = 1; bool paid = 2;"];
    let mut ids = Vec::new();
    for fields in versions.into_iter().chain(["int64 cents = 1; bool paid = 2;"]) {
        let text = format!("syntax = \"proto3\"; message Order {{ {fields} }}");
        ids.push(fixture.register("a-value", &schema(Format::Protobuf, &text)).expect("a version"));
    }
    let reader = |topic: &str, name: &str, data_type| {
        let topic = topic.parse().expect("a valid name");
        let column = Column::Typed(Field::new(name, data_type));
        fixture.cache.fitting_reader_schema(&fixture.view, None, &topic, &[&column])
    };
    assert_eq!(reader("a", "amount", DataType::Int), Some(ids[0]));
    assert_eq!(reader("a", "amount", DataType::BigInt), Some(ids[2]));
    assert_eq!(reader("a", "cents", DataType::BigInt), Some(ids[3]));
    assert_eq!(reader("a", "unknown", DataType::Text), Some(ids[3]));
    assert_eq!(reader("b", "amount", DataType::Int), None);
}
