//! The folders of a node's stripes (rule X9).
//!
//! Stripe 0 is `db`, and stripe N is `db/stripes/N`, with the same files in it and next to it. All
//! stripes thus move with `db`, and an older release ignores the further ones while they are empty.

use std::io;
use std::path::{Path, PathBuf};

use super::opening::marker_path;
use crate::storage::OpenError;

/// The folder of the further stripes, within that of stripe 0.
const STRIPES: &str = "stripes";

/// The path of a stripe, given that of stripe 0.
pub(super) fn stripe_path(first: &Path, stripe: usize) -> PathBuf {
    if stripe == 0 { first.to_owned() } else { first.join(STRIPES).join(stripe.to_string()) }
}

/// The number of stripes that exist. The identity file may count fewer: a start may have crashed
/// while it created them, or the file may come from a backup.
pub(super) fn existing_stripes(first: &Path) -> io::Result<usize> {
    let mut count = 1;
    loop {
        let path = stripe_path(first, count);
        if !path.try_exists()? && !marker_path(&path).try_exists()? {
            return Ok(count);
        }
        count += 1;
    }
}

/// Names the stripe in an error, unless it is the first.
pub(super) fn in_stripe(stripe: usize, error: OpenError) -> OpenError {
    match error {
        error if stripe == 0 => error,
        OpenError::Failed(reason) => OpenError::Failed(format!("stripe {stripe}: {reason}")),
        error @ OpenError::Truncated { .. } => {
            OpenError::Failed(format!("stripe {stripe}: {error}"))
        }
    }
}
