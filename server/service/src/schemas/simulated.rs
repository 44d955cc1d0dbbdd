//! Replaces `engine.rs` in the simulator, which is built without `sprawl-schemas`. No schema
//! parses, so the registry stays empty.

pub(super) const REFERENCES_MAX: usize = 100;

pub(super) enum Format {
    Avro,
    Json,
    Protobuf,
}

#[expect(dead_code, reason = "only a parser reads references")]
pub(super) struct Reference {
    pub(super) name: String,
    pub(super) text: String,
}

#[derive(Debug)]
pub(super) enum Schema {}

impl Schema {
    pub(super) fn parse(_: Format, _: &str, _: &[Reference]) -> Result<Self, String> {
        Err("schemas are not simulated".to_owned())
    }

    pub(super) fn canonical(&self) -> &str {
        match *self {}
    }

    pub(super) fn text(&self) -> &str {
        match *self {}
    }

    pub(super) fn serialized(&self) -> Option<&str> {
        match *self {}
    }

    pub(super) fn validate(&self, _: &[u8]) -> Result<(), String> {
        match *self {}
    }

    pub(super) fn to_json(&self, _: &[u8]) -> Result<String, String> {
        match *self {}
    }
}

pub(super) fn can_read(reader: &Schema, _: &Schema) -> Vec<String> {
    match *reader {}
}

pub(super) fn schema_id(_: &[u8]) -> Option<(u32, &[u8])> {
    None
}
