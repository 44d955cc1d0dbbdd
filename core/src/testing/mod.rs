//! Models and checkers for tests. A production node does not use them.

pub mod placement_checker;
pub mod raft_model;
