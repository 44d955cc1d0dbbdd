//! The schema registry, the validation of published messages, and decoding by schema.
//!
//! The registry is a part of the catalog, so every node reads it from its view. `registration`,
//! `deletion` and `policy` plan changes as pure functions of a view, and `runner` commits them.

mod access;
mod cache;
pub mod decoding;
mod deletion;
mod enforcement;
mod error;
mod grants;
mod mirroring;
mod operations;
mod policy;
mod readers;
mod registration;
mod requirement;
mod runner;
mod store;
mod subject;
#[cfg(all(test, not(madsim)))]
mod tests;

pub use cache::{DecodeError, SchemaCache, is_wire_format};
pub use enforcement::Incoming;
pub use error::RegistryError;
pub use mirroring::{ExportedSchema, ExportedSubjects, count_schemas};
pub use operations::{Deleted, SchemaInfo, TextForm, VersionInfo};
pub use registration::{NewReference, NewSchema};
pub use requirement::required_subject;
pub(super) use requirement::{check_requirement, missing_subject_warning, requirement_update};
pub(super) use runner::SchemaState;
pub use store::SchemaType;
pub use subject::{Compatibility, Mode, SubjectName, VersionSelector};
