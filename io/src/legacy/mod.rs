//! The readers of the layouts of older releases.

mod migration;
#[cfg(not(madsim))]
pub(crate) mod rocks_log;

pub use migration::LegacyLog;
