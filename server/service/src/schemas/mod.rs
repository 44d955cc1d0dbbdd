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
mod guid;
mod job_output;
mod mirroring;
mod notations;
mod operations;
mod ownership;
mod policy;
mod readers;
mod registration;
mod requirement;
mod rows;
mod runner;
mod search;
mod store;
mod subject;
#[cfg(all(test, not(madsim)))]
mod tests;

pub use cache::{DecodeError, SchemaCache};
pub use enforcement::Incoming;
pub use error::RegistryError;
pub use guid::Guid;
pub use mirroring::{ExportedSchema, ExportedSubjects, count_schemas};
pub use notations::TopicNotations;
pub use operations::{Deleted, SchemaInfo, TextForm, VersionInfo};
pub use ownership::MessagePart;
pub use policy::Config;
pub use registration::{NewReference, NewSchema};
pub use requirement::required_subject;
pub(super) use requirement::{check_requirement, missing_subject_warning, requirement_update};
pub use rows::DecodedRow;
pub(super) use runner::SchemaState;
pub use search::VersionFilter;
pub use sprawl_schemas::{Format, Metadata};
pub use sprawl_schemas::{Notation, Shape, TimeUnit};
pub use subject::{Compatibility, Mode, SubjectName, VersionSelector};

use crate::Service;

/// The operations of the schema registry, and the checks of messages against it.
#[derive(Clone, Copy, Debug)]
pub struct Schemas<'a> {
    service: &'a Service,
    state: &'a SchemaState,
}

impl<'a> Schemas<'a> {
    pub(crate) fn new(service: &'a Service, state: &'a SchemaState) -> Self {
        Self { service, state }
    }
}
