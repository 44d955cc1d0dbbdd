//! Aliases that keep the public paths of release 0.1.0 working.
//!
//! The modules here mirror the old tree and hold only the names that have moved or changed. The
//! workspace itself must not use them: `make lint` compiles it once with `--cfg no_compat`.

#![allow(missing_docs, reason = "each alias is documented at its current path")]


pub(crate) mod archive {

pub mod contract {
pub use crate::testing::object_store::{check};
}
}

pub(crate) mod peer {

pub mod contract {
pub use crate::testing::network::{Bench, check};
}
}

pub(crate) mod storage {

pub mod contract {
pub use crate::testing::storage::{Bench, check};
}
}
