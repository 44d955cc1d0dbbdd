//! Authentication of a connection, by its client certificate or by a SASL exchange.

mod authentication;
mod messages;
mod session;

pub use authentication::{Authentication, UnknownMethod};
pub(super) use session::Session;
