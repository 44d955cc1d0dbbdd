//! `sprawlctl ai thresholds`: shows, changes and reloads the thresholds of the advice.

use std::time::Duration;

use anyhow::Context as _;
use clap::Subcommand;
use reqwest::Method;
use serde_json::Value;

use crate::client::RetryingClient;
use crate::output::{Format, plain};
use crate::{models, output, values};

/// The subcommands of `ai thresholds`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Shows each threshold, its value after adaptation, and its source (the default)
    Show,
    /// Changes the named thresholds, and keeps the others
    Set {
        /// A threshold and a number, true, false, or none to remove an earlier change
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_assignment)]
        assignments: Vec<(String, Value)>,
    },
    /// Reads the thresholds from the configuration file again
    Reload,
}

/// Runs a subcommand, and prints the resulting thresholds.
pub(super) async fn run(
    node: &RetryingClient,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let (method, path, body) = match command.unwrap_or(Command::Show) {
        Command::Show => (Method::GET, "/ai/thresholds", None),
        Command::Set { assignments } => {
            (Method::PUT, "/ai/thresholds", Some(Value::Object(assignments.into_iter().collect())))
        }
        Command::Reload => (Method::POST, "/ai/thresholds/reload", None),
    };
    let response = node.request(method, path, body.as_ref(), Duration::ZERO).await?;
    match format {
        Format::Json => output::line(&response.to_string())?,
        Format::Text => print_table(&response)?,
    }
    check_reloaded(&response)?;
    Ok(true)
}

/// Fails with the names of the nodes that did not reload, if there are any.
fn check_reloaded(response: &Value) -> anyhow::Result<()> {
    let nodes = models::Thresholds::read(response).not_reloaded;
    anyhow::ensure!(
        nodes.is_empty(),
        "these nodes did not confirm the reload: {}",
        nodes.join(", ")
    );
    Ok(())
}

fn print_table(response: &Value) -> anyhow::Result<()> {
    let text = |value: &Value| match value.as_f64() {
        Some(number) => ((number * 1e6).round() / 1e6).to_string(),
        None => plain(value),
    };
    let mut rows = vec![["THRESHOLD", "VALUE", "EFFECTIVE", "SOURCE"].map(str::to_owned).to_vec()];
    let thresholds = models::Thresholds::read(response);
    for (name, source) in &thresholds.sources {
        let effective = thresholds.effective.get(name).unwrap_or(&response[name]);
        rows.push(vec![name.clone(), text(&response[name]), text(effective), plain(source)]);
    }
    output::table(&rows)
}

/// Parses `NAME=VALUE`. The node checks the name and the range.
fn parse_assignment(text: &str) -> anyhow::Result<(String, Value)> {
    let (name, value) = text
        .split_once('=')
        .filter(|(name, _)| !name.trim().is_empty())
        .context("expected NAME=VALUE, such as cpu_scale_up_threshold=75")?;
    let value = match value.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Value::Bool(true),
        "false" | "no" | "off" => Value::Bool(false),
        word if word == "default" || values::is_none(word) => Value::Null,
        number => {
            let number = number.parse().ok().filter(|number: &f64| number.is_finite());
            number.context("expected a number such as 0.75, true, false or none")?.into()
        }
    };
    Ok((name.trim().to_ascii_lowercase().replace('-', "_"), value))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reload_fails_with_the_nodes_that_did_not_reload() {
        assert!(check_reloaded(&json!({})).is_ok());
        assert!(check_reloaded(&json!({"not_reloaded": []})).is_ok());
        let error = check_reloaded(&json!({"not_reloaded": ["b", "c"]})).expect_err("two failed");
        assert!(error.to_string().ends_with(": b, c"), "{error}");
    }
}
