//! The event log of a run: folds every event into a chain hash, and prints events as they happen.

mod columns;

use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};

use sprawl_core::digest::Digest;

pub(crate) use columns::{Columns, Stand};

use crate::time::elapsed;
use crate::until::Until;

/// The events to print during a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Log {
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
pub(crate) struct Ticks {
    all: Arc<Mutex<Vec<u64>>>,
}

impl Ticks {
    /// Removes and returns the hashes, in event order.
    pub(crate) fn take(&self) -> Vec<u64> {
        std::mem::take(&mut self.all.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The chain hash and print settings of a run.
#[derive(Debug)]
pub(crate) struct Chronicle {
    chain: Digest,
    events: u64,
    log: Log,
    until: Until,
    ticks: Option<Ticks>,
    /// The status of each machine, in a cluster run.
    pub(crate) columns: Columns,
}

impl Chronicle {
    pub(crate) fn new(log: Log, until: Until, ticks: Option<Ticks>) -> Self {
        Self { chain: Digest::default(), events: 0, log, until, ticks, columns: Columns::default() }
    }

    /// Returns an empty log with the same print settings.
    pub(crate) fn beside(&self) -> Self {
        Self::new(self.log, self.until, None)
    }

    /// Adds an event to the chain hash.
    pub(crate) fn event(&mut self, event: impl Hash) {
        self.events += 1;
        event.hash(&mut self.chain);
        if let Some(ticks) = &self.ticks {
            let mut all = ticks.all.lock().unwrap_or_else(PoisonError::into_inner);
            all.push(self.chain.finish());
        }
    }

    /// Returns the chain hash so far, and the number of events.
    pub(crate) fn sum(&self) -> (u64, u64) {
        (self.chain.finish(), self.events)
    }

    /// Whether state changes are printed.
    pub(crate) fn is_short(&self) -> bool {
        self.log == Log::Short || self.is_full()
    }

    /// Whether every input and effect is printed.
    pub(crate) fn is_full(&self) -> bool {
        match self.log {
            Log::None | Log::Short => false,
            Log::Full => true,
            Log::Between(from, to) => (from..=to).contains(&self.events),
        }
    }

    /// Prints a line with the simulated time and the machine columns, unless the time limit has
    /// passed.
    pub(crate) fn print(&self, who: &str, what: &str) {
        if self.until.is_late() {
            return;
        }
        println!("{:>10.4} {}{who:<10} {what}", elapsed().as_secs_f64(), self.columns);
    }
}
