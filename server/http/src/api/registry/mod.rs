//! /registry: the schema registry, with the REST API of Confluent Schema Registry.
//!
//! Unlike the other routes, these ignore unknown query parameters, because Confluent's clients
//! send many that have no effect here.

pub(super) mod compatibility;
mod document;
pub(super) mod encode;
pub(super) mod ids;
mod request;
mod response;
pub(super) mod search;
pub(super) mod settings;
mod slash;
pub(super) mod subjects;
pub(super) mod versions;

pub(super) use document::RegistryRules;
pub(super) use response::add_error_fields;
pub(super) use slash::accept_trailing_slash;

/// The start of every route of the registry.
pub(super) const PREFIX: &str = "/registry/";
