//! Verification of credentials, independent of any protocol and of the node.

pub mod external;
pub(crate) mod password;
mod scram;
pub(crate) mod throttle;
pub(crate) mod token;
