//! `sprawlctl warnings`: lists the active warnings, each with its cause and remedy.

use std::io::{self, IsTerminal as _};

use serde_json::Value;

use crate::client::Client;
use crate::output::{self, Format, plain};
use crate::show;

/// Prints the warnings that the client may see.
pub(crate) async fn warnings(client: &Client, format: Format) -> anyhow::Result<bool> {
    show::one(client, "/warnings", list, format).await
}

fn list(response: &Value) -> anyhow::Result<()> {
    if response["partial"] == true {
        output::warn("the list is incomplete: a node did not report, or there are too many");
    }
    let Some(all) = response["warnings"].as_array().filter(|all| !all.is_empty()) else {
        // Scripts compare the output, so only a terminal gets the hint.
        if io::stderr().is_terminal() {
            output::warn("for current faults, such as low memory, run `sprawlctl diagnose`");
        }
        return output::line("no warnings");
    };
    for warning in all {
        output::line(&format!("{}: {}", plain(&warning["kind"]), plain(&warning["summary"])))?;
        for field in ["since", "cause", "remedy"] {
            output::line(&format!("  {field:6}  {}", plain(&warning[field])))?;
        }
    }
    Ok(())
}
