//! The callers of a node: their connections, certificates, identity providers and byte budgets.

pub mod budget;
pub(crate) mod caller;
pub(crate) mod certificates;
pub(crate) mod identity_providers;
pub mod quota;
pub(crate) mod selector;
