//! Connector tests that need no outside server. `server/tests/interop/streams` has the others.

mod config;
mod endpoint;
mod fixture;
mod pgoutput;
mod postgres;
mod s3;
mod webhook;
