//! `diff`: finds the first event that differs between two runs.

use clap::Args;

use super::select::{BugArg, SeedOptions};
use crate::event_log::{HashHistory, Verbosity};
use crate::search::case::TestCase;
use crate::trace::RunOptions;

#[derive(Args)]
pub(super) struct DiffArgs {
    /// First seed or plan file
    one: String,
    /// Second seed or plan file. May equal the first, to see the effect of --bug
    other: String,
    #[command(flatten)]
    expansion: SeedOptions,
    /// Number of events to show before the first difference
    #[arg(long, default_value_t = 12)]
    context: u64,
    #[command(flatten)]
    bug: BugArg,
}

/// Number of events shown after the first difference.
const EVENTS_AFTER: u64 = 3;

impl DiffArgs {
    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|code| code)
    }

    /// Compares the runs. The bug, if any, is planted only in the second.
    fn try_run(&self) -> Result<u8, u8> {
        let plant = self.bug.plant();
        let sides: [(&str, TestCase, bool); 2] = [
            (&self.one, self.expansion.case(&self.one)?, false),
            (&self.other, self.expansion.case(&self.other)?, true),
        ];
        let run = |(_, case, planted): &(&str, TestCase, bool), options| match planted {
            true => case.run(options, plant),
            false => case.run(options, || ()),
        };
        let [one, other] = sides.each_ref().map(|side| {
            let hashes = HashHistory::default();
            run(side, RunOptions { hashes: Some(hashes.clone()), ..RunOptions::quiet() });
            hashes.take()
        });
        let common = one.iter().zip(&other).take_while(|(one, other)| one == other).count();
        if common == one.len() && common == other.len() {
            println!("the runs are identical ({common} events)");
            return Ok(0);
        }
        let first = common as u64 + 1;
        println!(
            "first difference at event {first}; the runs have {} and {} events",
            one.len(),
            other.len()
        );
        for side in &sides {
            println!("{}{}:", side.0, if side.2 { self.bug.argument() } else { String::new() });
            let log = Verbosity::Between(first.saturating_sub(self.context), first + EVENTS_AFTER);
            run(side, RunOptions { log, ..RunOptions::quiet() });
        }
        Ok(0)
    }
}
