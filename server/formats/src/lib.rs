//! The text and binary formats that the node, SQL and the command-line tools share.

pub mod binary_batch;
pub mod duration;
pub mod metrics;
pub mod size;
pub mod text;
