//! Tasks: state machines that run where a partition of a `_sys` topic is led, and keep their state
//! in its log.

pub mod groups;
