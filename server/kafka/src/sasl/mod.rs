//! Authentication of a connection, by its client certificate or by a SASL exchange.

mod messages;
mod session;

pub(super) use session::Session;
