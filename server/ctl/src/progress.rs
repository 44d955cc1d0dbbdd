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
