//! Searches over plans: shrinking a failure, mutation for coverage, and finding planted bugs.

pub(crate) mod case;
pub(crate) mod condition;
pub(crate) mod mutate;
pub(crate) mod shrink;
#[cfg(zoo)]
pub(crate) mod zoo;
