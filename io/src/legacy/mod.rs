//! The readers of the layouts of older releases.

#[cfg(not(madsim))]
pub(crate) mod rocks_log;
