//! Reads a suite's settings from the environment.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;

use crate::nats;

const SYSTEMS: [&str; 4] = ["sprawl", "jetstream", "baseline", "append"];

/// The settings of one run of a suite.
pub(crate) struct Settings {
    folder: PathBuf,
    /// The duration of a measurement.
    pub(crate) duration: Duration,
    /// The amount of payload that is stored before a restart.
    pub(crate) restart_bytes: f64,
    /// Whether comparisons include Sprawl, the baseline server, and appends to a plain file.
    pub(crate) has_sprawl: bool,
    pub(crate) has_baseline: bool,
    pub(crate) has_append: bool,
    /// The path of `nats-server`, if comparisons include JetStream.
    pub(crate) nats_server: Option<PathBuf>,
}

impl Settings {
    /// `seconds` is the default duration of a measurement.
    pub(crate) fn from_env(folder: &Path, seconds: f64) -> anyhow::Result<Self> {
        let systems = variable("BENCH_SYSTEMS").unwrap_or_else(|| SYSTEMS.join(","));
        let systems: Vec<&str> = systems.split_terminator(',').collect();
        ensure!(
            systems.iter().all(|system| SYSTEMS.contains(system)),
            "BENCH_SYSTEMS must be a comma-separated subset of {}",
            SYSTEMS.join(", ")
        );
        Ok(Self {
            folder: folder.to_owned(),
            duration: Duration::try_from_secs_f64(positive_number("BENCH_SECONDS", seconds)?)?,
            restart_bytes: positive_number("BENCH_RESTART_GB", 20.0)? * 1e9,
            has_sprawl: systems.contains(&"sprawl"),
            has_baseline: systems.contains(&"baseline"),
            has_append: systems.contains(&"append"),
            nats_server: if systems.contains(&"jetstream") { nats::program() } else { None },
        })
    }

    /// Creates a directory that is deleted on drop. It must outlive the servers that use it.
    pub(crate) fn data_dir(&self) -> std::io::Result<TempDir> {
        tempfile::tempdir_in(&self.folder)
    }
}

pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

/// Reads a positive number from an environment variable.
pub(crate) fn positive_number(name: &str, default: f64) -> anyhow::Result<f64> {
    let Some(text) = variable(name) else { return Ok(default) };
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite() && *number > 0.0);
    number.with_context(|| format!("{name} must be a positive number, not '{text}'"))
}
