//! Tests of the public API, against mock nodes.

mod administration;
mod compression;
mod consumer;
mod encryption;
mod handlers;
mod mock;
mod producer;
mod routing;
mod wire;
mod writer;
