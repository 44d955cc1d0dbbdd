//! Models and checkers for tests. A production node does not use them.

mod pages;
pub mod placement_checker;
pub mod raft_model;

pub use pages::MemoryPages;
