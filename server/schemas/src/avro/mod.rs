//! Avro schemas and the binary encoding.
//!
//! `apache-avro` is not built for untrusted input: its parser copies a type for each alias and
//! expands defaults without a bound, and its decoder builds a tree of the whole message. The tests
//! compare the decoder with its encoder.

mod columns;
mod compatibility;
mod decode;
mod default_check;
mod encode;
mod model;
mod name;
mod parse;
mod resolution;

pub(crate) use model::AvroSchema;
