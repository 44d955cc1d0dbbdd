//! `sprawlctl warnings`: lists the active warnings, each with its cause and remedy.

use std::io::{self, IsTerminal as _};

use crate::client::Client;
use crate::models;
use crate::output::{self, Format, plain};

/// Prints the warnings that the client may see. Returns whether the list is complete.
pub(crate) async fn warnings(client: &Client, format: Format) -> anyhow::Result<bool> {
    let response = client.get("/warnings").await?;
    let models::WarningList { warnings, partial } = models::WarningList::read(&response);
    match format {
        Format::Json => output::line(&response.to_string())?,
        Format::Text => list(&warnings)?,
    }
    if partial {
        output::warn("the list is incomplete: a node did not report, or there are too many");
    }
    Ok(!partial)
}

fn list(warnings: &[models::Warning]) -> anyhow::Result<()> {
    if warnings.is_empty() {
        // Scripts compare the output, so only a terminal gets the hint.
        if io::stderr().is_terminal() {
            output::warn("for current faults, such as low memory, run `sprawlctl diagnose`");
        }
        return output::line("no warnings");
    }
    for warning in warnings {
        output::line(&format!("{}: {}", plain(&warning.kind), plain(&warning.summary)))?;
        let details =
            [("since", &warning.since), ("cause", &warning.cause), ("remedy", &warning.remedy)];
        for (field, text) in details {
            output::line(&format!("  {field:6}  {}", plain(text)))?;
        }
    }
    Ok(())
}
