//! Tests of the connectors that need no outside server. `server/tests/streams` has the others.

mod config;
mod endpoint;
mod fixture;
mod pgoutput;
mod postgres;
mod s3;
mod webhook;
