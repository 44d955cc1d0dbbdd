//! Limits that apply to every format.

/// The size of one schema's text.
pub const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// The references of one schema, including those of its references.
pub const REFERENCES_MAX: usize = 100;
/// The levels of records, objects, arrays and maps in one message.
pub const MESSAGE_DEPTH_MAX: usize = 100;

/// The size of a schema together with its references.
pub(crate) const TOTAL_BYTES_MAX: usize = 4 << 20;
/// The types, fields and subschemas of a schema together with its references.
pub(crate) const DECLARATIONS_MAX: usize = 20_000;
/// The size of a name in Avro and Protobuf, including its namespace.
pub(crate) const NAME_BYTES_MAX: usize = 512;
/// The steps of one compatibility check.
pub(crate) const COMPARISONS_MAX: usize = 1_000_000;
/// The incompatibilities that one check reports.
pub(crate) const INCOMPATIBILITIES_MAX: usize = 20;
