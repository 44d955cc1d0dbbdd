//! The event log of a run: folds every event into a chain hash, and prints events as they happen.

mod columns;

use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};

use sprawl_core::digest::Digest;

pub(crate) use columns::{MachineStatus, StatusColumns};

use crate::time::elapsed;
use crate::until::StopCondition;

/// The events to print during a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verbosity {
    /// Nothing.
    None,
    /// Faults, process starts and state changes.
    Short,
    /// Every input and effect.
    Full,
    /// Every input and effect in an inclusive range of event numbers.
    Between(u64, u64),
}

/// The chain hash after each event, for comparing two runs. Clones share the same list.
#[derive(Clone, Debug, Default)]
pub(crate) struct HashHistory {
    all: Arc<Mutex<Vec<u64>>>,
}

impl HashHistory {
    /// Removes and returns the hashes, in event order.
    pub(crate) fn take(&self) -> Vec<u64> {
        std::mem::take(&mut self.all.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The chain hash and print settings of a run.
#[derive(Debug)]
pub(crate) struct EventLog {
    chain: Digest,
    events: u64,
    verbosity: Verbosity,
    until: StopCondition,
    hashes: Option<HashHistory>,
    /// The status of each machine, in a cluster run.
    pub(crate) columns: StatusColumns,
}

impl EventLog {
    pub(crate) fn new(
        verbosity: Verbosity,
        until: StopCondition,
        hashes: Option<HashHistory>,
    ) -> Self {
        Self {
            chain: Digest::default(),
            events: 0,
            verbosity,
            until,
            hashes,
            columns: StatusColumns::default(),
        }
    }

    /// Returns an empty log with the same print settings.
    pub(crate) fn fork(&self) -> Self {
        Self::new(self.verbosity, self.until, None)
    }

    /// Adds an event to the chain hash.
    pub(crate) fn record(&mut self, event: impl Hash) {
        self.events += 1;
        event.hash(&mut self.chain);
        if let Some(hashes) = &self.hashes {
            let mut all = hashes.all.lock().unwrap_or_else(PoisonError::into_inner);
            all.push(self.chain.finish());
        }
    }

    /// Returns the chain hash so far, and the number of events.
    pub(crate) fn chain(&self) -> (u64, u64) {
        (self.chain.finish(), self.events)
    }

    /// Whether state changes are printed.
    pub(crate) fn prints_changes(&self) -> bool {
        self.verbosity == Verbosity::Short || self.prints_all()
    }

    /// Whether every input and effect is printed.
    pub(crate) fn prints_all(&self) -> bool {
        match self.verbosity {
            Verbosity::None | Verbosity::Short => false,
            Verbosity::Full => true,
            Verbosity::Between(from, to) => (from..=to).contains(&self.events),
        }
    }

    /// Prints a line with the simulated time and the machine columns, unless the time limit has
    /// passed.
    pub(crate) fn print(&self, source: &str, text: &str) {
        if self.until.is_past_deadline() {
            return;
        }
        println!("{:>10.4} {}{source:<10} {text}", elapsed().as_secs_f64(), self.columns);
    }
}
