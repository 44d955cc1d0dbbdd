//! Tests of the three schema formats through the crate's public interface.

mod avro;
mod evolution;
mod fixtures;
mod hostile;
mod json;
mod notations;
mod protobuf;
mod unions;
