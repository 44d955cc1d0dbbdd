//! The endpoints of streaming SQL: statements, jobs, tables and custom functions.

pub(super) mod functions;
pub(super) mod jobs;
mod live;
mod rows;
pub(super) mod sql;
pub(super) mod tables;
