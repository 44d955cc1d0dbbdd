//! Protobuf schemas and the binary encoding.
//!
//! `protox` and `prost-reflect` compile a schema. Messages are walked here, because a dynamic
//! message allocates for every field and its errors do not name the field.

mod builtin;
mod columns;
mod compatibility;
mod compile;
mod decode;
mod editions;
mod encode;
mod model;
mod options;
mod prepare;
mod print;
mod validate;

pub(crate) use model::ProtobufSchema;
