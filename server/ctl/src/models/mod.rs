//! Typed models of the responses of a node. Each has only the fields that commands use.
//!
//! A command keeps the response as JSON, so that JSON output passes all of it through, and calls a
//! model's `read` to print text or to decide something.
//!
//! The node may be older or newer than `sprawlctl`, so `read` never fails. It ignores unknown
//! fields, and a field that is missing, null or of another type gets its default. For this reason:
//!
//! - A field that is printed is an `Option`, even if current nodes always send it. `None` prints as
//!   a dash.
//! - States and kinds are strings, so that a value from a newer node is printed as it is.
//! - Settings that are printed in full, and items that JSON output prints one by one, stay JSON.
//!
//! An integer that is only printed rounded, with a unit, is read as `f64`. The models that are read
//! for every message borrow their text from the response.

mod access;
mod backups;
mod cluster;
mod connections;
mod consequences;
mod consumers;
mod from_json;
mod insight;
mod messages;
mod metrics;
mod mirrors;
mod problems;
mod schemas;
mod store;
mod streams;
mod topics;

pub(crate) use access::*;
pub(crate) use backups::*;
pub(crate) use cluster::*;
pub(crate) use connections::*;
pub(crate) use consequences::*;
pub(crate) use consumers::*;
pub(crate) use from_json::FromJson;
pub(crate) use insight::*;
pub(crate) use messages::*;
pub(crate) use metrics::*;
pub(crate) use mirrors::*;
pub(crate) use problems::*;
pub(crate) use schemas::*;
pub(crate) use store::*;
pub(crate) use streams::*;
pub(crate) use topics::*;
