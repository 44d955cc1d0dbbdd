//! `sprawlctl warnings`: lists the active warnings, each with its cause and remedy.

use std::io::{self, IsTerminal as _};

use serde_json::Value;

use crate::client::Client;
use crate::output::{self, Format, plain};
use crate::{models, show};

/// Prints the warnings that the client may see.
pub(crate) async fn warnings(client: &Client, format: Format) -> anyhow::Result<bool> {
    show::one(client, "/warnings", list, format).await
}

fn list(response: &Value) -> anyhow::Result<()> {
    let models::WarningList { warnings, partial } = models::WarningList::read(response);
    if partial {
        output::warn("the list is incomplete: a node did not report, or there are too many");
    }
    if warnings.is_empty() {
        // Scripts compare the output, so only a terminal gets the hint.
        if io::stderr().is_terminal() {
            output::warn("for current faults, such as low memory, run `sprawlctl diagnose`");
        }
        return output::line("no warnings");
    }
    for warning in &warnings {
        output::line(&format!("{}: {}", plain(&warning.kind), plain(&warning.summary)))?;
        let details =
            [("since", &warning.since), ("cause", &warning.cause), ("remedy", &warning.remedy)];
        for (field, text) in details {
            output::line(&format!("  {field:6}  {}", plain(text)))?;
        }
    }
    Ok(())
}
