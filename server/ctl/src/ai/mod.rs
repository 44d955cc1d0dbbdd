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
use crate::output::{Format, plain, row};
use crate::{models, output, show, units};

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
    if models::Completeness::read(&response).partial {
        output::warn(predictions::PARTIAL_NOTICE);
        return Ok(false);
    }
    Ok(true)
}

fn print_status(response: &Value) -> anyhow::Result<()> {
    let insight = models::InsightStatus::read(response);
    output::table(&[row!["status", insight.status], row!["controller", insight.coordinator]])?;
    output::line("")?;
    let titles = [
        "RESOURCE", "STATUS", "SAMPLES", "STEP", "PERIOD", "TREND/H", "COVERAGE", "MODEL", "ERROR",
    ];
    show::table(&insight.models, &titles, |model| {
        let members = model.members.iter().filter(|member| member.weight > 0.0);
        let best =
            members.max_by(|a, b| a.weight.total_cmp(&b.weight)).cloned().unwrap_or_default();
        row![
            model.resource,
            model.status,
            model.samples,
            units::known(model.step_seconds, units::span),
            units::known(model.period_seconds, units::span),
            units::amount(model.trend_per_hour),
            units::share(model.coverage),
            best.name,
            units::amount(best.error)
        ]
    })
}

fn print_anomalies(response: &Value) -> anyhow::Result<()> {
    let anomalies = models::AnomalyList::read(response).anomalies;
    if anomalies.is_empty() {
        return output::line("no anomalies");
    }
    let titles = ["TIME", "RESOURCE", "NODE", "TOPIC", "KIND", "EXPLANATION"];
    show::table(&anomalies, &titles, |anomaly| {
        row![
            anomaly.time,
            anomaly.resource,
            anomaly.node,
            anomaly.topic,
            anomaly.kind,
            anomaly.explanation
        ]
    })
}

fn print_recommendations(response: &Value) -> anyhow::Result<()> {
    let list = models::RecommendationList::read(response);
    let current = plain(&list.current_nodes);
    let recommended = plain(&list.recommended_nodes);
    output::line(&format!("nodes: {current} now, {recommended} recommended"))?;
    if list.recommendations.is_empty() {
        return output::line("no recommendations");
    }
    for advice in list.recommendations {
        let text = |field: &Option<String>| output::cell(&plain(field));
        let cost = advice.monthly_cost_change.filter(|change| *change != 0.0);
        let cost = cost.map_or(String::new(), |change| format!(", monthly cost {change:+.2}"));
        let confidence = units::share(advice.confidence);
        output::line(&format!(
            "\n{}: {}\n  {}",
            text(&advice.action),
            text(&advice.summary),
            text(&advice.reason)
        ))?;
        output::line(&format!("  confidence {confidence}{cost}, since {}", text(&advice.since)))?;
    }
    Ok(())
}

fn print_training(response: &Value) -> anyhow::Result<()> {
    let training = models::TrainingResult::read(response);
    let series = plain(&training.series);
    let samples = plain(&training.samples);
    let status = plain(&training.status);
    output::line(&format!("refitted {series} series from {samples} samples; status: {status}"))
}
