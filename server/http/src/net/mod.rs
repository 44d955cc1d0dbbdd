//! Client connections: protocol detection, timeouts and buffering beneath the HTTP API.

pub mod connection;
#[cfg(not(madsim))]
pub(crate) mod h2;
#[cfg(not(madsim))]
pub mod https;
#[cfg(not(madsim))]
pub(crate) mod preface;
#[cfg(not(madsim))]
mod unread_body;
pub mod write_timeout;
