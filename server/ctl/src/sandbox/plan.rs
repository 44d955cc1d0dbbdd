//! The description of a sandbox that its supervisor receives.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use super::Arguments;
use crate::random;

/// The name of the server's executable.
const SERVER: &str = "sprawl";

/// The nodes to start, and their places.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Plan {
    pub(super) server: PathBuf,
    /// The folder for all data and logs, which the supervisor creates.
    pub(super) folder: PathBuf,
    pub(super) size: u16,
    pub(super) node_flags: Vec<String>,
    pub(super) prefers_usual_ports: bool,
    pub(super) has_demo: bool,
    /// The seed of the faults; without one, there are none.
    pub(super) seed: Option<u64>,
    pub(super) chaos_interval: Duration,
}

impl Plan {
    pub(super) fn new(arguments: &Arguments) -> anyhow::Result<Self> {
        let random_seed = u64::from_str_radix(&random::run_id()?, 16)?;
        let folder = env::temp_dir().join(format!("sprawl-sandbox-{}", random::run_id()?));
        Ok(Self {
            server: find_server()?,
            folder: std::path::absolute(folder)?,
            size: arguments.size,
            node_flags: arguments.node_flags.clone(),
            // Test runs must not compete for ports, or receive the requests of other programs.
            prefers_usual_ports: !arguments.free_ports && arguments.command.is_empty(),
            has_demo: arguments.demo,
            seed: arguments.chaos.then_some(arguments.seed.unwrap_or(random_seed)),
            chaos_interval: arguments.chaos_interval,
        })
    }
}

/// Prefers the server beside this program, which has the same version.
fn find_server() -> anyhow::Result<PathBuf> {
    let beside = env::current_exe().ok().map(|program| program.with_file_name(SERVER));
    let path = env::var_os("PATH").unwrap_or_default();
    let on_path = env::split_paths(&path).map(|folder| folder.join(SERVER));
    let found = beside.into_iter().chain(on_path).find(|candidate| candidate.is_file());
    found.context("cannot find the server; install `sprawl` beside sprawlctl or on the PATH")
}
