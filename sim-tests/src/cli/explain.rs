//! `explain`: writes an HTML timeline of a run's events and the messages between nodes.

use std::path::PathBuf;

use clap::Args;

use super::exit;
use super::failures::git_commit;
use super::select::RunSelector;
use crate::explain::{Heading, Timeline, render_page};
use crate::trace::RunOptions;

#[derive(Args)]
pub(super) struct ExplainArgs {
    #[command(flatten)]
    which: RunSelector,
    /// Output file: a self-contained HTML page
    #[arg(short, long, default_value = "report.html")]
    output: PathBuf,
}

impl ExplainArgs {
    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|code| code)
    }

    fn try_run(&self) -> Result<u8, u8> {
        let (case, plant) = (self.which.case()?, self.which.bug.plant());
        let timeline = Timeline::enabled();
        let result =
            case.run(RunOptions { timeline: timeline.clone(), ..RunOptions::quiet() }, plant);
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
        std::fs::write(&self.output, &text).map_err(|error| {
            eprintln!("failed to write '{}': {error}", self.output.display());
            exit::USAGE
        })?;
        println!("{}: {} KiB", self.output.display(), text.len() >> 10);
        for (invariant, detail) in result.violations() {
            println!("{invariant}: {detail}");
        }
        Ok(0)
    }
}
