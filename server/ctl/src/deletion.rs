//! Says what a deletion will destroy or stop, and asks a user at a terminal first.

use std::io::{self, IsTerminal as _};

use anyhow::{Context as _, ensure};
use clap::Args;
use sprawl_server_formats::text;

use crate::client::{Client, RequestError};
use crate::{models, output};

/// The flag of the commands that delete something.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Consent {
    /// Do not ask before deleting; only a terminal is ever asked
    #[arg(short, long)]
    yes: bool,
}

impl Consent {
    /// Fails if the user declines. Scripts are not asked, because they could not answer.
    pub(crate) fn ask(self) -> anyhow::Result<()> {
        if self.yes || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Ok(());
        }
        eprint!("Continue? [y/N] ");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer).context("cannot read standard input")?;
        let answer = answer.trim();
        let agrees = answer.eq_ignore_ascii_case("y") || text::boolean(answer) == Some(true);
        ensure!(agrees, "nothing was changed");
        Ok(())
    }

    /// Prints the consequences of deleting the resource at `path`, and asks if there may be any.
    pub(crate) async fn review(self, client: &Client, path: &str) -> anyhow::Result<()> {
        if announce(client, &format!("{path}/consequences"), path).await {
            self.ask()?;
        }
        Ok(())
    }
}

/// Prints the report at the path `report` on standard error. Returns whether there may be
/// consequences. `resource` is a path that exists if the thing to delete does.
pub(crate) async fn announce(client: &Client, report: &str, resource: &str) -> bool {
    let report = match client.get(report).await {
        Ok(report) => models::Consequences::read(&report),
        Err(error) => {
            // A node of an older release has the resource, but no report.
            let is_absent =
                matches!(error, RequestError::NotFound(_)) && client.get(resource).await.is_err();
            // The deletion itself reports these failures.
            if is_absent || client.found_no_node() {
                return false;
            }
            // What cannot be examined must still be deletable.
            output::warn(&format!("the consequences are unknown: {error}"));
            return true;
        }
    };
    for consequence in &report.consequences {
        output::warn(&consequence.detail);
    }
    for reason in &report.incomplete {
        output::warn(&format!("there may be more consequences: {reason}"));
    }
    !report.consequences.is_empty() || !report.incomplete.is_empty()
}
