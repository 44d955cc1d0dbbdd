//! Clients of external identity providers. They implement the traits of
//! [`sprawl_server_service::auth::external`], and use the real network, so they are not compiled
//! for simulation.

pub(crate) mod client;
pub mod ldap;
pub mod oidc;

pub use client::StartError;
