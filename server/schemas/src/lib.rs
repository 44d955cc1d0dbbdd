//! Avro, JSON Schema and Protobuf schemas: parsing, compatibility, validation and decoding.
//!
//! The crate does no I/O. A schema resolves only the [`Reference`]s that its caller passes in.
//!
//! Schemas and messages are untrusted. The work and the memory that a message takes are at most
//! proportional to its size, and every function fits into a stack of 2 MiB.
//!
//! # Messages as JSON
//!
//! A decoder writes a [`Document`](sprawl_core::streams::Document), and an encoder reads one.
//!
//! | Value | JSON |
//! |---|---|
//! | Avro union, Protobuf wrapper, `Struct`, `Value` | The value inside |
//! | Avro record in a union with another record or a map | It also has `"@branch": NAME` |
//! | Other branch that would be encoded as a different one | The value inside, with a tag |
//! | Integer, decimal | A number with all of its digits |
//! | Timestamp | Milliseconds since the epoch |
//! | Bytes, Avro `fixed` | Base64 text |
//! | Enum | The symbol; the number if a Protobuf enum does not declare it |
//! | Float that is not finite | `"NaN"`, `"Infinity"` or `"-Infinity"` |
//! | Absent Protobuf field | Its default, or `null` if it tracks presence and declares none |

mod avro;
mod columns;
mod error;
mod evolution;
mod input;
#[cfg(not(madsim))]
mod json;
mod limits;
mod metadata;
mod normalize;
mod notation;
mod output;
#[cfg(not(madsim))]
mod protobuf;
mod reference;
mod schema;
mod schema_text;
mod shape;
#[cfg(madsim)]
mod simulated;
mod stored_shape;
pub mod wire;

pub use columns::{Column, Columns};
pub use error::{SchemaError, Violation};
pub use evolution::{Evolution, ResolvedFields, WrittenNames};
pub use limits::{MESSAGE_DEPTH_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX};
pub use metadata::Metadata;
pub use notation::{Notation, Notations, NumberUnits, TimeUnit};
pub use reference::Reference;
pub use schema::{Format, Schema, can_read};
pub use shape::Shape;
