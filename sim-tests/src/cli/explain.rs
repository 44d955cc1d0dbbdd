//! `explain`: writes an HTML page with a run's faults, leaders, messages and violations.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::failures::git_commit;
use super::select::RunSelector;
use super::{exit, parse_duration};
use crate::explain::{Heading, Timeline, render_page};
use crate::trace::RunOptions;
use crate::until::{PARTIAL_VERDICT, StopCondition};

#[derive(Args)]
pub(super) struct ExplainArgs {
    #[command(flatten)]
    which: RunSelector,
    /// Write a self-contained HTML page to this file [default: report.html]
    #[arg(long, value_name = "FILE", num_args = 0..=1, conflicts_with = "output")]
    html: Option<Option<PathBuf>>,
    /// The same as --html FILE
    #[arg(short, long, default_value = "report.html")]
    output: PathBuf,
    /// Stop at this simulated time, which makes the page smaller
    #[arg(long, value_parser = parse_duration)]
    until: Option<Duration>,
}

impl ExplainArgs {
    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|code| code)
    }

    fn try_run(&self) -> Result<u8, u8> {
        let case = self.which.case()?;
        let plant = self.which.bug.plant();
        let file = self.html.as_ref().and_then(Option::as_ref).unwrap_or(&self.output);
        if self.which.is_read_from(file) {
            eprintln!("'{}' is the plan; name another file for the page", file.display());
            return Err(exit::USAGE);
        }
        let timeline = Timeline::enabled();
        let until = StopCondition { time: self.until, violated: None };
        let result = case
            .run(RunOptions { timeline: timeline.clone(), until, ..RunOptions::quiet() }, plant);
        let violations = result.violations().iter();
        let (chain, events) = result.chain();
        let heading = Heading {
            command: format!("{} replay {}", self.which.bug.tool(), self.which),
            commit: git_commit(),
            violations: violations.map(|(&name, text)| (name.to_owned(), text.clone())).collect(),
            plan: serde_json::to_value(&case).expect("a plan serializes to JSON"),
            chain: format!("{chain:016x} over {events} events"),
        };
        let text = render_page(&heading, &timeline);
        std::fs::write(file, &text).map_err(|error| {
            eprintln!("failed to write '{}': {error}", file.display());
            exit::USAGE
        })?;
        println!("wrote {} ({} KiB)", file.display(), text.len() >> 10);
        if result.violations().is_empty() {
            match self.until {
                Some(_) => println!("{PARTIAL_VERDICT}"),
                None => println!("no invariant was violated"),
            }
        }
        for (invariant, detail) in result.violations() {
            println!("{invariant}: {detail}");
        }
        Ok(0)
    }
}
