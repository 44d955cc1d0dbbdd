//! `replay`: repeats one run exactly.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::select::RunSelector;
use super::summary::Summary;
use super::{exit, parse_duration};
use crate::event_log::{StatusColumns, Verbosity};
use crate::search::case::{SeedSpec, TestCase, WorldKind};
use crate::trace::RunOptions;
use crate::until::StopCondition;

/// The values of `--log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum LogArg {
    /// Nothing
    None,
    /// One line per fault, start, vote, election, and change of a partition's leader or ISR, with a
    /// status column per machine
    Short,
    /// Every input and effect of every state machine
    Full,
}

impl From<LogArg> for Verbosity {
    fn from(arg: LogArg) -> Self {
        match arg {
            LogArg::None => Verbosity::None,
            LogArg::Short => Verbosity::Short,
            LogArg::Full => Verbosity::Full,
        }
    }
}

#[derive(Args)]
pub(super) struct ReplayArgs {
    #[command(flatten)]
    which: RunSelector,
    /// Events to print
    #[arg(long, value_enum, default_value = "short")]
    log: LogArg,
    /// Stop at this simulated time, such as 35s
    #[arg(long, value_parser = parse_duration, conflicts_with = "hash")]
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

impl ReplayArgs {
    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|code| code)
    }

    fn try_run(&self) -> Result<u8, u8> {
        let (case, plant) = (self.which.case()?, self.which.bug.plant());
        if let Some(seed) = self.after {
            let before =
                SeedSpec { short: self.which.is_short(), ..SeedSpec::new(seed, WorldKind::Node) };
            before.case().run(RunOptions::quiet(), plant);
        }
        if !self.hash && self.log != LogArg::None && !matches!(case, TestCase::Node(_)) {
            println!("{}", StatusColumns::legend());
        }
        let log = if self.hash { Verbosity::None } else { self.log.into() };
        let mut summary = Summary::untimed();
        let until = StopCondition { time: self.until, violated: None };
        let result =
            case.run(RunOptions { log, until, tamper: self.tamper, ..RunOptions::quiet() }, plant);
        let (chain, events) = result.chain();
        if self.hash {
            println!("{chain:016x} {events}");
            return Ok(0);
        }
        let mut code = exit::of_violations(result.violations().keys().copied());
        if self.until.is_none() {
            summary.add(&result);
            code = summary.report();
            println!("chain: {chain:016x} over {events} events");
        }
        for (invariant, detail) in result.violations() {
            println!("{invariant}: {detail}");
        }
        Ok(code)
    }
}
