//! Avro schemas and the binary encoding.
//!
//! `apache-avro` is not built for untrusted input: its parser copies a type for each alias and
//! expands defaults without a bound, and its decoder builds a tree of the whole message. Only its
//! rules for names are used here. The tests compare the decoder with its encoder.

mod columns;
mod compatibility;
mod decode;
mod default_check;
mod encode;
mod model;
mod parse;
mod resolution;

#[cfg(not(madsim))]
use apache_avro::schema::Name;

#[cfg(madsim)]
use crate::simulated::Name;

pub(crate) use model::AvroSchema;
