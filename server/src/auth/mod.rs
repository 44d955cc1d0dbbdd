//! Verification of credentials, independent of any protocol and of the node.

pub mod external;
