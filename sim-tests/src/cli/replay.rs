//! `replay`: repeats one run exactly.

use std::time::Duration;

use clap::{Args, ValueEnum};
use sprawl_core::ids::TopicName;

use super::select::RunSelector;
use super::summary::Summary;
use super::{exit, parse_duration};
use crate::event_log::{LogFilter, PartitionName, StatusColumns, Verbosity};
use crate::search::case::{SeedSpec, TestCase, WorldKind};
use crate::trace::RunOptions;
use crate::until::StopCondition;

/// The values of `--log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum LogArg {
    /// Nothing
    None,
    /// One line per fault, start, vote, election, and change of a partition's leader or ISR, with a
    /// status column per machine; and each violation, with the clients that it names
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

// The options that select lines of the log. Faults and violations are always printed.
#[derive(Args)]
struct FilterArgs {
    /// Print only the events of these nodes, by machine number
    #[arg(long, value_delimiter = ',', value_name = "NUMBER")]
    node: Vec<usize>,
    /// Print the events of these clients or messages, and of no others, such as subscriber-0, c1,
    /// c1-7-0, or the number of a client or connection
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    client: Vec<String>,
    /// Print only the events of these topics
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    topic: Vec<TopicName>,
    /// Print only the events of these partitions, each an id or TOPIC/NUMBER
    #[arg(long, value_delimiter = ',')]
    partition: Vec<PartitionName>,
    /// Print nothing before this simulated time, such as 30s
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    since: Option<Duration>,
}

impl FilterArgs {
    fn filter(&self) -> LogFilter {
        LogFilter {
            nodes: self.node.clone(),
            clients: self.client.clone(),
            topics: self.topic.clone(),
            partitions: self.partition.clone(),
            since: self.since.unwrap_or_default(),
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
    #[command(flatten)]
    lines: FilterArgs,
    /// Stop at this simulated time, such as 35s or the time of a violation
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
        if self.until.is_some() && self.lines.since > self.until {
            eprintln!("--since must not be later than --until");
            return Err(exit::USAGE);
        }
        if let Some(seed) = self.after {
            let before =
                SeedSpec { short: self.which.is_short(), ..SeedSpec::new(seed, WorldKind::Node) };
            before.case().run(RunOptions::quiet(), plant);
        }
        let has_columns =
            matches!(case, TestCase::Cluster(_) | TestCase::Third(_) | TestCase::Mirror(_));
        if !self.hash && self.log != LogArg::None && has_columns {
            println!("{}", StatusColumns::legend());
        }
        let log = if self.hash { Verbosity::None } else { self.log.into() };
        let mut summary = Summary::untimed();
        let until = StopCondition { time: self.until, violated: None };
        let (filter, tamper) = (self.lines.filter(), self.tamper);
        let result =
            case.run(RunOptions { log, filter, until, tamper, ..RunOptions::quiet() }, plant);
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
