//! `plan`: what a seed stands for, as JSON: to look at, to change, to keep.

use clap::Args;

use super::which::Which;

#[derive(Args)]
pub(super) struct Plan {
    #[command(flatten)]
    which: Which,
}

impl Plan {
    pub(super) fn run(self) -> u8 {
        match self.which.case() {
            Ok(case) => {
                println!("{}", serde_json::to_string_pretty(&case).expect("a plan is data"));
                0
            }
            Err(code) => code,
        }
    }
}
