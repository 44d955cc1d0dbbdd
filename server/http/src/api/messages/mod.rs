//! Routes that publish messages, read them by offset, and redrive dead letters.

pub(crate) mod append;
pub(crate) mod batch;
mod binary_publish;
pub(crate) mod binary_read;
pub(crate) mod dead_letters;
pub(crate) mod fetch;
mod prepared_batch;
pub(crate) mod publish;
pub(crate) mod search;
pub(crate) mod submission;
