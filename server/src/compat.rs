//! Aliases that keep the public paths of release 0.1.0 working.
//!
//! The modules here mirror the old tree and hold only the names that have moved or changed. The
//! workspace itself must not use them: `make lint` compiles it once with `--cfg no_compat`.

#![allow(missing_docs, reason = "each alias is documented at its current path")]

pub mod api {
    pub use crate::service::{MESSAGES_MAX, SHARDS_WAIT_MAX, WAIT_MAX};
}

pub(crate) mod config {
    #[cfg(not(madsim))]
    pub use crate::config::{CliAction as Asked, ObjectStoreConfig as Place};
}

pub(crate) mod duration {
    pub use sprawl_server_formats::duration::{
        InvalidDuration as BadSpan, InvalidTime as BadMoment, parse_time as moment,
    };
}

pub mod quiet {
    pub use crate::net::lazy_flush::LazyFlush as Quiet;
}

pub(crate) mod serve {
    pub use crate::serve::Listeners as Doors;
    pub use crate::settings::{HEAD_BYTES_MAX, HEADERS_MAX, Limits};
}
