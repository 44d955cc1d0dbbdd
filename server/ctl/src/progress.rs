//! Progress bars, drawn on standard error if it is a terminal.

use indicatif::{ProgressBar, ProgressStyle};

/// The smallest amount of work that gets a progress bar.
const VISIBLE_COUNT_MIN: u64 = 100;

/// Creates a bar for `count` items. It is hidden for a small count, or without a terminal.
pub(crate) fn bar(count: u64) -> ProgressBar {
    if count < VISIBLE_COUNT_MIN {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} {per_sec} {eta} left");
    ProgressBar::new(count).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

/// Creates a bar for an amount of bytes, with a message that names the work.
pub(crate) fn byte_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{msg:9} {bar:40} {bytes}/{total_bytes} {elapsed}");
    ProgressBar::new(0).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}
