//! `sprawlctl ai`: the models, forecasts, anomalies, advice and thresholds of a cluster, and
//! backtests of the same models on a file.

mod backtest;
mod fields;
mod predictions;
mod series_file;
mod thresholds;

use std::time::Duration;

use clap::Subcommand;
use reqwest::Method;
use serde_json::Value;

use crate::client::Client;
use crate::output::{Format, plain};
use crate::{output, show, units};

/// The time for which a failed request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The subcommands of `ai`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Shows the models, how much data they have, and their recent error (the default)
    Status,
    /// Shows forecasts with their 90 % intervals
    Predictions(predictions::Arguments),
    /// Lists the recent anomalies, newest first
    Anomalies,
    /// Shows the current scaling advice
    Recommendations,
    /// Refits the models from the stored history
    Train,
    /// Shows, changes or reloads the thresholds of the advice
    Thresholds {
        #[command(subcommand)]
        command: Option<thresholds::Command>,
    },
    /// Runs the forecaster and the anomaly detector over a CSV file, without a node
    Backtest(backtest::Arguments),
}

/// Runs a subcommand of `ai`.
pub(crate) async fn ai(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    type Print = fn(&Value) -> anyhow::Result<()>;
    let node = client.with_retries(RETRY_TIMEOUT);
    let (method, path, print): (_, _, Print) = match command.unwrap_or(Command::Status) {
        Command::Status => (Method::GET, "/ai/status", print_status),
        Command::Anomalies => (Method::GET, "/ai/anomalies", print_anomalies),
        Command::Recommendations => (Method::GET, "/ai/recommendations", print_recommendations),
        Command::Train => (Method::POST, "/ai/train", print_training),
        Command::Predictions(arguments) => return predictions::run(&node, arguments, format).await,
        Command::Thresholds { command } => return thresholds::run(&node, command, format).await,
        Command::Backtest(arguments) => return backtest::run(&arguments, format),
    };
    let response = node.request(method, path, None, Duration::ZERO).await?;
    match format {
        Format::Json => output::line(&response.to_string())?,
        Format::Text => print(&response)?,
    }
    if response["partial"] == true {
        output::warn(predictions::PARTIAL_NOTICE);
    }
    Ok(true)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn print_status(response: &Value) -> anyhow::Result<()> {
    let summary = [("status", &response["status"]), ("controller", &response["coordinator"])];
    show::fields(summary.into_iter())?;
    output::line("")?;
    let titles = [
        "RESOURCE", "STATUS", "SAMPLES", "STEP", "PERIOD", "TREND/H", "COVERAGE", "MODEL", "ERROR",
    ];
    let mut rows = vec![titles.map(str::to_owned).to_vec()];
    for model in items(&response["models"]) {
        let weight = |member: &Value| member["weight"].as_f64().unwrap_or(0.0);
        let members = items(&model["members"]).iter().filter(|member| weight(member) > 0.0);
        let best = members.max_by(|a, b| weight(a).total_cmp(&weight(b))).unwrap_or(&Value::Null);
        rows.push(vec![
            plain(&model["resource"]),
            plain(&model["status"]),
            plain(&model["samples"]),
            units::known(&model["step_seconds"], units::span),
            units::known(&model["period_seconds"], units::span),
            units::amount(&model["trend_per_hour"]),
            units::share(&model["coverage"]),
            plain(&best["name"]),
            units::amount(&best["error"]),
        ]);
    }
    output::table(&rows)
}

fn print_anomalies(response: &Value) -> anyhow::Result<()> {
    if items(&response["anomalies"]).is_empty() {
        return output::line("no anomalies");
    }
    let titles = ["TIME", "RESOURCE", "NODE", "TOPIC", "KIND", "EXPLANATION"];
    let fields = ["time", "resource", "node", "topic", "kind", "explanation"];
    show::items(&response["anomalies"], titles, fields)
}

fn print_recommendations(response: &Value) -> anyhow::Result<()> {
    let current = &response["current_nodes"];
    let recommended = &response["recommended_nodes"];
    output::line(&format!("nodes: {} now, {} recommended", plain(current), plain(recommended)))?;
    let recommendations = items(&response["recommendations"]);
    if recommendations.is_empty() {
        return output::line("no recommendations");
    }
    for advice in recommendations {
        let text = |field: &str| output::cell(&plain(&advice[field]));
        let cost = advice["monthly_cost_change"].as_f64().filter(|change| *change != 0.0);
        let cost = cost.map_or(String::new(), |change| format!(", monthly cost {change:+.2}"));
        let confidence = units::share(&advice["confidence"]);
        output::line(&format!("\n{}: {}\n  {}", text("action"), text("summary"), text("reason")))?;
        output::line(&format!("  confidence {confidence}{cost}, since {}", text("since")))?;
    }
    Ok(())
}

fn print_training(response: &Value) -> anyhow::Result<()> {
    let [series, samples, status] = ["series", "samples", "status"].map(|it| plain(&response[it]));
    output::line(&format!("refitted {series} series from {samples} samples; status: {status}"))
}
