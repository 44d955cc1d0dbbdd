//! `explain`: writes an HTML timeline of a run's events and the messages between nodes.

use std::path::PathBuf;

use clap::Args;

use super::exit;
use super::failures::commit;
use super::which::Which;
use crate::explain::{Heading, Story, page};
use crate::trace::Watch;

#[derive(Args)]
pub(super) struct Explain {
    #[command(flatten)]
    which: Which,
    /// Output file: a self-contained HTML page
    #[arg(short, long, default_value = "report.html")]
    output: PathBuf,
}

impl Explain {
    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|code| code)
    }

    fn try_run(&self) -> Result<u8, u8> {
        let (case, plant) = (self.which.case()?, self.which.bug.plant());
        let story = Story::heard();
        let ran = case.run(Watch { story: story.clone(), ..Watch::none() }, plant);
        let violations = ran.violations().iter();
        let (chain, events) = ran.chain();
        let heading = Heading {
            command: format!("{} replay {}", self.which.bug.tool(), self.which),
            commit: commit(),
            violations: violations.map(|(&name, text)| (name.to_owned(), text.clone())).collect(),
            plan: serde_json::to_value(&case).expect("a plan serializes to JSON"),
            chain: format!("{chain:016x} over {events} events"),
        };
        let text = page(&heading, &story);
        std::fs::write(&self.output, &text).map_err(|error| {
            eprintln!("failed to write '{}': {error}", self.output.display());
            exit::USAGE
        })?;
        println!("{}: {} KiB", self.output.display(), text.len() >> 10);
        for (invariant, detail) in ran.violations() {
            println!("{invariant}: {detail}");
        }
        Ok(0)
    }
}
