//! `plan`: prints the plan of a seed as JSON, for inspection, editing or saving.

use clap::Args;

use super::select::RunSelector;

#[derive(Args)]
pub(super) struct PlanArgs {
    #[command(flatten)]
    which: RunSelector,
}

impl PlanArgs {
    pub(super) fn run(self) -> u8 {
        match self.which.case() {
            Ok(case) => {
                println!(
                    "{}",
                    serde_json::to_string_pretty(&case).expect("a plan serializes to JSON")
                );
                0
            }
            Err(code) => code,
        }
    }
}
