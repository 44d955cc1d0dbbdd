//! Re-exports that keep released paths resolving after an item has moved.

/// Items that were released under `api`, which re-exports this module.
pub(crate) mod moved_from_api {
    pub use crate::service::fetch::{MESSAGES_MAX, WAIT_MAX};
    pub use crate::service::node::SHARDS_WAIT_MAX;
}

/// Items that were released under `serve`, which re-exports this module.
pub(crate) mod moved_from_serve {
    pub use crate::settings::{HEAD_BYTES_MAX, HEADERS_MAX, Limits, Settings};
}
