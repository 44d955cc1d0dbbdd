//! `replay`: repeats one run exactly.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::sums::Sums;
use super::which::Which;
use super::{exit, span};
use crate::event_log::{Columns, Log};
use crate::search::case::{Case, Kind, Origin};
use crate::trace::Watch;
use crate::until::Until;

/// The values of `--log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Shown {
    /// Nothing
    None,
    /// One line per fault, start, vote, election, and change of a partition's leader or ISR, with a
    /// status column per machine
    Short,
    /// Every input and effect of every state machine
    Full,
}

impl From<Shown> for Log {
    fn from(shown: Shown) -> Self {
        match shown {
            Shown::None => Log::None,
            Shown::Short => Log::Short,
            Shown::Full => Log::Full,
        }
    }
}

#[derive(Args)]
pub(super) struct Replay {
    #[command(flatten)]
    which: Which,
    /// Events to print
    #[arg(long, value_enum, default_value = "short")]
    log: Shown,
    /// Stop at this simulated time, such as 35s
    #[arg(long, value_parser = span, conflicts_with = "hash")]
    until: Option<Duration>,
    /// Print only the chain hash over all events
    #[arg(long)]
    hash: bool,
    /// First run this single-node seed in the same process, which must not affect the result
    #[arg(long)]
    after: Option<u64>,
    /// Change one payload byte, to check that the chain hash changes; single-node runs only
    #[arg(long)]
    tamper: bool,
}

impl Replay {
    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|code| code)
    }

    fn try_run(&self) -> Result<u8, u8> {
        let (case, plant) = (self.which.case()?, self.which.bug.plant());
        if let Some(seed) = self.after {
            let before = Origin { short: self.which.is_short(), ..Origin::new(seed, Kind::Node) };
            before.case().run(Watch::none(), plant);
        }
        if !self.hash && self.log != Shown::None && !matches!(case, Case::Node(_)) {
            println!("{}", Columns::legend());
        }
        let log = if self.hash { Log::None } else { self.log.into() };
        let mut sums = Sums::untimed();
        let until = Until { time: self.until, violated: None };
        let ran = case.run(Watch { log, until, tamper: self.tamper, ..Watch::none() }, plant);
        let (chain, events) = ran.chain();
        if self.hash {
            println!("{chain:016x} {events}");
            return Ok(0);
        }
        let mut code = exit::of_violations(ran.violations().keys().copied());
        if self.until.is_none() {
            sums.add(&ran);
            code = sums.conclude();
            println!("chain: {chain:016x} over {events} events");
        }
        for (invariant, detail) in ran.violations() {
            println!("{invariant}: {detail}");
        }
        Ok(code)
    }
}
