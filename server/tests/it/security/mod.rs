//! TLS, authentication, authorization, the audit log, quotas and encryption at rest.

mod actors;

mod audit;

mod authentication;

mod authorization;

pub(crate) mod encryption;

mod external;

mod files;

mod host_names;

mod https;

mod peer;
mod peer_tls;

pub(crate) mod pki;

mod quotas;

mod restore;

mod secure_node;
pub(crate) use secure_node::{ADMIN_TOKEN, SecureNode, request_as, request_with};

mod tls;
