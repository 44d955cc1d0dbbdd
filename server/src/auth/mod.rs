//! Verification of credentials, independent of any protocol and of the node.

pub mod external;
#[cfg(not(madsim))]
pub mod ldap;
#[cfg(not(madsim))]
pub mod oidc;
pub(crate) mod password;
#[cfg(not(madsim))]
pub(crate) mod provider;
mod scram;
pub(crate) mod throttle;
pub(crate) mod token;
