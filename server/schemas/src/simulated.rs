//! Replaces the outside libraries in the simulator, whose build they would lengthen by half. Avro
//! schemas run as in production. JSON Schema and Protobuf are refused.

use std::fmt;

use crate::columns::{Column, Columns};
use crate::error::{SchemaError, Violation};
use crate::input::Input;
use crate::output::Output;
use crate::reference::Reference;

pub(crate) type JsonSchema = Unsupported;
pub(crate) type ProtobufSchema = Unsupported;

/// A schema of a format that is not simulated.
pub(crate) enum Unsupported {}

impl Unsupported {
    pub(crate) fn parse(_: &str, _: &[Reference]) -> Result<(Self, String), SchemaError> {
        Err(SchemaError::new("only Avro schemas are simulated"))
    }

    pub(crate) fn is_serialized(_: &str) -> bool {
        false
    }

    pub(crate) fn serialized(&self) -> &str {
        match *self {}
    }

    pub(crate) fn validate(&self, _: &[u8]) -> Result<(), Violation> {
        match *self {}
    }

    pub(crate) fn decode(&self, _: &[u8], _: &mut Output) -> Result<(), Violation> {
        match *self {}
    }

    pub(crate) fn encode(&self, _: Input<'_>) -> Result<Vec<u8>, Violation> {
        match *self {}
    }

    pub(crate) fn columns(&self) -> Option<Columns> {
        match *self {}
    }

    pub(crate) fn input_columns(&self) -> Vec<Column> {
        match *self {}
    }

    pub(crate) fn incompatibilities(&self, _: &Self) -> Vec<Violation> {
        match *self {}
    }
}

/// The full name of an Avro type.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Name(String);

impl Name {
    pub(crate) fn new_with_enclosing_namespace(
        name: &str,
        namespace: Option<&str>,
    ) -> Result<Self, SchemaError> {
        match namespace.filter(|namespace| !namespace.is_empty() && !name.contains('.')) {
            _ if name.is_empty() => Err(SchemaError::new("the name is empty")),
            Some(namespace) => Ok(Self(format!("{namespace}.{name}"))),
            None => Ok(Self(name.to_owned())),
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.0.rsplit_once('.').map_or(&self.0, |(_, name)| name)
    }

    pub(crate) fn namespace(&self) -> Option<&str> {
        self.0.rsplit_once('.').map(|(namespace, _)| namespace)
    }
}

impl AsRef<str> for Name {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
