//! SchemaIdsAreStable, SchemaVersionsAreCompatible and SchemasAreEnforced, and the schemas with
//! which clients test them. Their compatibility is known without asking the schema engines.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::json;

use crate::invariants::{Findings, wording};

/// A topic that requires the schemas of its own subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypedTopic(pub(crate) &'static str);

impl TypedTopic {
    pub(crate) const ALL: [Self; 2] = [Self("typed_a"), Self("typed_b")];

    pub(crate) fn subject(self) -> String {
        format!("{}-value", self.0)
    }
}

/// An Avro schema of a record with the field `id`. Two schemas of one topic are incompatible if the
/// type of that field differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TestSchema {
    pub(crate) topic: TypedTopic,
    /// Whether `id` is a string or an integer.
    pub(crate) is_text: bool,
    /// Makes the schema differ from others in a compatible way.
    pub(crate) variant: u64,
}

impl TestSchema {
    pub(crate) fn text(self) -> String {
        let id = json!({"name": "id", "type": if self.is_text { "string" } else { "long" }});
        let extra = json!({"name": format!("f{}", self.variant), "type": "int", "default": 0});
        json!({"type": "record", "name": self.topic.0, "fields": [id, extra]}).to_string()
    }

    /// Returns a message in wire format, which fits the schema or lacks a field.
    pub(crate) fn message(self, id: u32, is_valid: bool) -> Vec<u8> {
        let body: &[u8] = match (is_valid, self.is_text) {
            (true, false) => &[2, 2],
            (true, true) => &[2, b'a', 2],
            (false, _) => &[2],
        };
        [&[0], &id.to_be_bytes()[..], body].concat()
    }
}

impl fmt::Display for TestSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_text { "a string" } else { "an integer" };
        write!(f, "schema variant {} of '{}' with {kind} id field", self.variant, self.topic.0)
    }
}

/// The acknowledged registrations of a run.
#[derive(Default)]
pub(crate) struct SchemaHistory {
    by_id: BTreeMap<u32, TestSchema>,
    /// The schemas in the subject of their topic.
    in_subjects: BTreeMap<TestSchema, u32>,
    /// The ids whose deletion a client has requested.
    deleted: BTreeSet<u32>,
}

impl SchemaHistory {
    /// Checks that an id never names two schemas, not even after a permanent deletion.
    pub(crate) fn on_id(&mut self, id: u32, schema: TestSchema, findings: &Findings) {
        let first = *self.by_id.entry(id).or_insert(schema);
        if first != schema {
            let detail = format!("id {id} was given to {first} and to {schema}");
            findings.violated("SchemaIdsAreStable", detail);
        }
    }

    /// Checks a registration in the subject of the schema's topic. Clients never delete the first
    /// version of that subject, so all of its versions must be compatible.
    pub(crate) fn on_registered(&mut self, id: u32, schema: TestSchema, findings: &Findings) {
        self.on_id(id, schema, findings);
        let first = *self.in_subjects.entry(schema).or_insert(id);
        if first != id {
            findings.violated("SchemaIdsAreStable", format!("{schema} got ids {first} and {id}"));
        }
        let conflicts =
            |other: &&TestSchema| other.topic == schema.topic && other.is_text != schema.is_text;
        if let Some(other) = self.in_subjects.keys().find(conflicts) {
            let detail = format!("one subject accepted both {other} and {schema}");
            findings.violated("SchemaVersionsAreCompatible", detail);
        }
    }

    pub(crate) fn on_deleting(&mut self, id: u32) {
        self.deleted.insert(id);
    }

    /// Returns the schemas in the subjects of their topics, with their ids.
    pub(crate) fn registered(&self) -> Vec<(TestSchema, u32)> {
        self.in_subjects.iter().map(|(schema, id)| (*schema, *id)).collect()
    }

    /// Checks the response to a read of an id that was acknowledged before.
    pub(crate) fn on_read(&self, id: u32, status: u16, text: Option<&str>, findings: &Findings) {
        let expected = self.by_id[&id].text();
        if status == 404 || status == 200 && text != Some(&expected) {
            let detail = format!(
                "id {id} is {expected}, but a read got status {status} with {}",
                wording::optional(text, "no schema")
            );
            findings.violated("SchemaIdsAreStable", detail);
        }
    }

    /// Checks the response to a publish through a node that knows the topic's requirement.
    pub(crate) fn on_published(&self, id: u32, is_valid: bool, status: u16, findings: &Findings) {
        let wrong = match (is_valid, status) {
            (false, 200..300) => "an invalid message was accepted",
            (true, 422) if !self.deleted.contains(&id) => "a valid message was rejected",
            _ => return,
        };
        findings.violated("SchemasAreEnforced", format!("{wrong} under schema {id}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    const FIRST: TestSchema = TestSchema { topic: TypedTopic::ALL[0], is_text: false, variant: 0 };

    fn after_first(then: impl Fn(&mut SchemaHistory, &Findings)) -> Vec<&'static str> {
        violations_of(|findings| {
            let mut history = SchemaHistory::default();
            history.on_registered(1, FIRST, findings);
            then(&mut history, findings);
        })
    }

    #[test]
    fn ids_and_schemas_match_one_to_one() {
        let register = |id, variant| {
            let schema = TestSchema { variant, ..FIRST };
            after_first(|history, findings| history.on_registered(id, schema, findings))
        };
        assert_eq!([register(1, 0), register(2, 1)], [HOLDS; 2]);
        assert_eq!([register(1, 1), register(2, 0)], [["SchemaIdsAreStable"]; 2]);
    }

    #[test]
    fn subject_holds_one_type_of_id() {
        let schema = TestSchema { is_text: true, ..FIRST };
        let found = after_first(|history, findings| history.on_registered(2, schema, findings));
        assert_eq!(found, ["SchemaVersionsAreCompatible"]);
    }

    #[test]
    fn acknowledged_schema_is_never_missing_or_different() {
        let read = |status, text: Option<&str>| {
            after_first(|history, findings| history.on_read(1, status, text, findings))
        };
        assert_eq!([read(200, Some(&FIRST.text())), read(503, None)], [HOLDS; 2]);
        assert_eq!([read(404, None), read(200, Some("{}"))], [["SchemaIdsAreStable"]; 2]);
    }

    #[test]
    fn only_valid_messages_are_accepted() {
        let publish = |is_valid, status| {
            after_first(|history, findings| history.on_published(1, is_valid, status, findings))
        };
        assert_eq!([publish(true, 200), publish(false, 422), publish(true, 503)], [HOLDS; 3]);
        assert_eq!([publish(true, 422), publish(false, 200)], [["SchemasAreEnforced"]; 2]);
    }
}
