//! Stream wrappers that the listeners of all protocols use.

pub mod lazy_flush;
pub mod liveness;
pub mod metered;
