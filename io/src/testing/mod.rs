//! Conformance suites. The real and the simulated implementation of each I/O trait pass the same
//! one.

pub mod network;
pub mod object_store;
pub mod storage;
