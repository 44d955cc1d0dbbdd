//! The event log of a run: folds every event into a chain hash, and prints events as they happen.

mod clients;
mod columns;
mod filter;
mod requests;
mod steps;
mod task_calls;
mod words;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use sprawl_core::cluster::metadata::View;
use sprawl_core::digest::Digest;

pub(crate) use clients::ViolationPrinter;
pub(crate) use columns::{MachineStatus, StatusColumns};
use filter::LineSelector;
pub(crate) use filter::{LineKind, LogFilter, PartitionName};
pub(crate) use requests::{PendingRequests, Subject};

use crate::time::{Progress, elapsed};

/// The number of events between two reports to the watchdog.
const EVENTS_PER_REPORT: u64 = 64;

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
    selector: LineSelector,
    /// The time after which nothing is printed.
    until: Option<Duration>,
    violations: ViolationPrinter,
    /// The pending requests of each machine, if steps are printed.
    requests: BTreeMap<usize, PendingRequests>,
    hashes: Option<HashHistory>,
    /// The status of each machine, in a cluster run.
    pub(crate) columns: StatusColumns,
}

impl EventLog {
    pub(crate) fn new(
        verbosity: Verbosity,
        filter: LogFilter,
        until: Option<Duration>,
        hashes: Option<HashHistory>,
    ) -> Self {
        let violations = match verbosity {
            Verbosity::Short | Verbosity::Full => ViolationPrinter::enabled(until),
            Verbosity::None | Verbosity::Between(..) => ViolationPrinter::default(),
        };
        Self {
            chain: Digest::default(),
            events: 0,
            verbosity,
            selector: LineSelector::new(filter),
            until,
            violations,
            requests: BTreeMap::new(),
            hashes,
            columns: StatusColumns::default(),
        }
    }

    /// Returns an empty log with the same print settings.
    pub(crate) fn fork(&self) -> Self {
        let fork = Self::new(self.verbosity, self.selector.filter.clone(), self.until, None);
        Self { violations: self.violation_printer(), ..fork }
    }

    pub(crate) fn violation_printer(&self) -> ViolationPrinter {
        self.violations.clone()
    }

    /// Adds an event to the chain hash.
    pub(crate) fn record(&mut self, event: impl Hash) {
        self.events += 1;
        if self.events.is_multiple_of(EVENTS_PER_REPORT) {
            Progress::report(elapsed());
        }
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

    /// Lets the filter learn the partitions of the topics that it names.
    pub(crate) fn on_view(&mut self, view: &View) {
        if self.verbosity != Verbosity::None {
            self.selector.on_view(view);
        }
    }

    /// Prints an event of a client. The short log has only the clients that the filter names, and
    /// keeps the events of the others for a violation that names them.
    pub(crate) fn print_client(&mut self, text: impl FnOnce() -> String) {
        if !self.prints_changes() {
            return;
        }
        let text = text();
        self.selector.client_ids.on_event(&text);
        if self.prints_all() || !self.selector.filter.clients.is_empty() {
            self.print(LineKind::Step, "client", &text);
        } else {
            self.violations.remember(&text);
        }
    }

    /// Prints a line with the simulated time and the machine columns, if the filter selects it.
    pub(crate) fn print(&self, kind: LineKind, source: &str, text: &str) {
        let now = elapsed();
        let is_due = now >= self.selector.filter.since && self.until.is_none_or(|end| now <= end);
        if is_due && self.selector.selects(kind, source, text) {
            println!("{:>10.4} {}{source:<10} {text}", now.as_secs_f64(), self.columns);
        }
    }
}
