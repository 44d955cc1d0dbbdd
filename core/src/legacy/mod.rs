//! The layouts of older releases, and their conversion to the current types.

mod change;
mod plan;
mod staleness;
