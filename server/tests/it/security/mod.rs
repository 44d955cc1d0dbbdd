//! TLS, authentication, authorization, the audit log, quotas and encryption at rest.

mod audit;

mod authentication;

mod authorization;

mod encryption;

mod external;

mod peer_tls;

mod pki;

mod quotas;

mod tls;
