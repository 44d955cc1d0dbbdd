//! The parts of `sprawl-schemas` that the registry uses. The simulator replaces this file.

pub(super) use sprawl_schemas::wire::schema_id;
pub(super) use sprawl_schemas::{Format, REFERENCES_MAX, Reference, Schema, can_read};
