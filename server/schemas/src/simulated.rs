//! Replaces the outside libraries in the simulator, whose build they would lengthen by half. Avro
//! schemas run as in production. JSON Schema and Protobuf are refused.

use std::sync::Arc;

use crate::columns::{Column, Columns};
use crate::error::{SchemaError, Violation};
use crate::evolution::{Evolution, ResolvedFields};
use crate::input::Input;
use crate::notation::Notations;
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

    pub(crate) fn decode_for(
        &self,
        _: &Self,
        _: Evolution<'_>,
        _: &[u8],
        _: &mut Output,
    ) -> Result<(), Violation> {
        match *self {}
    }

    pub(crate) fn encode(&self, _: Input<'_>) -> Result<Vec<u8>, Violation> {
        match *self {}
    }

    pub(crate) fn columns(&self) -> Option<Columns> {
        match *self {}
    }

    pub(crate) fn input_columns(&self, _: &[&Self]) -> Vec<Column> {
        match *self {}
    }

    pub(crate) fn notations(&self, _: &[u8]) -> Result<Arc<Notations>, Violation> {
        match *self {}
    }

    pub(crate) fn resolve_fields(&self, _: &Self, _: &[u8], _: &mut ResolvedFields) {
        match *self {}
    }

    pub(crate) fn incompatibilities(&self, _: &Self) -> Vec<Violation> {
        match *self {}
    }
}
