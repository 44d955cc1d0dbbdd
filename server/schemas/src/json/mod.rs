//! JSON Schema.
//!
//! `jsonschema` validates messages. It has no limit on work or depth, so the schema is first read
//! into a graph that rejects loops, and the message is presented through a meter.

mod compatibility;
mod document;
mod graph;
mod keywords;
mod meter;
mod pattern;
mod schema;

pub(crate) use schema::JsonSchema;
