//! The parts of authentication that do not depend on the node.

pub(crate) mod throttle;
pub(crate) mod token;

pub use sprawl_server_auth::{external, header, password, provider_settings, scram, sign_on};
