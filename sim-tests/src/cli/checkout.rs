//! The differences between the simulator in a checkout of the sources, and an installed one.

use std::path::Path;

/// Whether the working directory is inside a checkout, where `cargo sim` works.
pub(super) fn is_inside() -> bool {
    let is_root = |folder: &Path| folder.join("sim-tests/Cargo.toml").is_file();
    std::env::current_dir().is_ok_and(|here| here.ancestors().any(is_root))
}

/// Returns the command that runs this simulator, for help texts and hints.
pub(super) fn command() -> &'static str {
    if is_inside() { "cargo sim" } else { "sprawl-sim" }
}

/// Returns the directory for the plans of failed runs.
pub(super) fn failures_dir() -> &'static Path {
    Path::new(if is_inside() { "target/sim-failures" } else { "sim-failures" })
}
