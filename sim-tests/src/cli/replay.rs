//! `replay`: repeats one run exactly.

use std::time::Duration;

use clap::{Args, ValueEnum};
use sprawl_core::ids::TopicName;

use super::select::RunSelector;
use super::summary::Summary;
use super::watchdog::run_watched;
use super::{exit, parse_duration};
use crate::event_log::{LogFilter, PartitionName, StatusColumns, Verbosity};
use crate::search::case::{RunResult, SeedSpec, TestCase, WorldKind};
use crate::trace::RunOptions;
use crate::until::{PARTIAL_VERDICT, StopCondition};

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
    fn is_empty(&self) -> bool {
        self.node.is_empty()
            && self.client.is_empty()
            && self.topic.is_empty()
            && self.partition.is_empty()
            && self.since.is_none()
    }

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
    /// Events to print, followed by the run's statistics [default: short if the run fails or lines
    /// are selected, and otherwise only the result]
    #[arg(long, value_enum)]
    log: Option<LogArg>,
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
        let case = self.which.case()?;
        let plant = self.which.bug.plant();
        if self.until.is_some() && self.lines.since > self.until {
            eprintln!("--since must not be later than --until");
            return Err(exit::USAGE);
        }
        if self.tamper && !matches!(case, TestCase::Node(_)) {
            eprintln!("warning: --tamper is meant for single-node runs, and may change nothing");
        }
        if let Some(seed) = self.after {
            let before =
                SeedSpec { short: self.which.is_short(), ..SeedSpec::new(seed, WorldKind::Node) };
            before.case().run(RunOptions::quiet(), plant);
        }
        let quiet = RunOptions { tamper: self.tamper, ..RunOptions::quiet() };
        if self.hash {
            let (chain, events) = run_watched(&case, quiet, &self.which.bug).chain();
            println!("{chain:016x} {events}");
            return Ok(0);
        }
        if self.log.is_none() && self.until.is_none() && self.lines.is_empty() {
            // Only a failure needs its log, and a second run repeats it exactly.
            let result = run_watched(&case, quiet.clone(), &self.which.bug);
            if result.violations().is_empty() && result.vacuous().is_none() {
                print_pass(&case, &result);
                self.which.bug.print_where_caught();
                return Ok(0);
            }
        }
        let log = self.log.unwrap_or(LogArg::Short).into();
        let has_columns =
            !matches!(case, TestCase::Node(_) | TestCase::Storage(_) | TestCase::Gossip(_));
        if log != Verbosity::None && has_columns {
            println!("{}", StatusColumns::legend());
        }
        let until = StopCondition { time: self.until, violated: None };
        let options = RunOptions { log, filter: self.lines.filter(), until, ..quiet };
        let result = run_watched(&case, options, &self.which.bug);
        let mut code = exit::of_violations(result.violations().keys().copied());
        if self.until.is_none() {
            if self.log.is_some() || code == 0 {
                let mut summary = Summary::untimed();
                summary.add(&result);
                code = summary.report();
            }
            print_chain(&result);
        }
        for (invariant, detail) in result.violations() {
            println!("{invariant}: {detail}");
        }
        if result.violations().is_empty() {
            if self.until.is_some() {
                eprintln!("{PARTIAL_VERDICT}");
            }
            self.which.bug.print_where_caught();
        } else {
            println!(
                "next: `{} shrink {}` finds a smaller plan; `explain` instead of `shrink` draws \
                 the run",
                self.which.bug.tool(),
                self.which
            );
        }
        Ok(code)
    }
}

fn print_pass(case: &TestCase, result: &RunResult) {
    let (planned, nodes) = case.size();
    let faults = result.drawn_faults().unwrap_or(planned as u64);
    println!("{} passed: every invariant held", case.world_and_seed());
    println!("nodes: {nodes}, faults: {faults}, client operations: {}", result.operations());
    let withheld = result.withheld_faults();
    if withheld > 0 {
        println!("faults withheld by the fault budget, or for lack of a target: {withheld}");
    }
    print_chain(result);
    println!("add --log short to see its events and statistics");
}

fn print_chain(result: &RunResult) {
    let (chain, events) = result.chain();
    println!("chain: {chain:016x} over {events} events");
}
