//! Verification of credentials, independent of any protocol and of the node.

pub mod external;
pub mod header;
pub mod password;
pub mod provider_settings;
pub mod scram;
pub mod sign_on;
