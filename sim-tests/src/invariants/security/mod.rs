//! The checkers of `--security` plans.

mod access;
mod edits;
mod grants;
mod plaintext;
mod rotation;

pub(crate) use access::{AccessChecks, Request};
pub(crate) use edits::{Removal, check_removal};
pub(crate) use grants::{ABSENT_TOPIC, Need, TOPICS};
pub(crate) use plaintext::{CANARY, GossipNonces, check_sent, check_stored};
pub(crate) use rotation::check_secret;
