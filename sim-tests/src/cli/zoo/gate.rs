//! `zoo --gate`: catches the planted bugs that are part of `make test`.

use std::io;

use super::ZooArgs;
use crate::search::zoo::{Gate, all_bugs};
use crate::worlds::cluster::partitions::TaskWorld;

impl ZooArgs {
    pub(super) fn run_gate(&self) -> io::Result<u8> {
        let mut code = 0;
        for gate in [Gate::Own, Gate::Partitions, Gate::Coordinator, Gate::Sessions, Gate::Job] {
            let bug = all_bugs().filter(|bug| bug.gate == Some(gate)).collect();
            let search = Self { bug, jobs: self.jobs, ..Self::default() };
            code = code.max(search.run_in(gate)?);
        }
        Ok(code)
    }

    fn run_in(self, gate: Gate) -> io::Result<u8> {
        // An empty list would select all bugs.
        assert!(!self.bug.is_empty(), "no bug is marked for {gate:?}");
        let (small, runs) = match gate {
            Gate::Own => return self.run_quick(),
            Gate::Partitions => (None, 300),
            Gate::Coordinator => (Some(TaskWorld::Coordinator), 500),
            Gate::Sessions => (Some(TaskWorld::Sessions), 200),
            Gate::Job => (Some(TaskWorld::Job), 300),
        };
        Self { partitions: small.is_none(), small, runs: Some(runs), ..self }.run_short()
    }
}
