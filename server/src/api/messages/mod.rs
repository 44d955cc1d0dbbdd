//! Routes that publish messages, read them by offset, and redrive dead letters.

pub(crate) mod append;
pub(crate) mod batch;
pub(crate) mod dead_letters;
pub(crate) mod fetch;
pub(crate) mod publish;
pub(crate) mod submission;
