//! Tests of peer_tls.
