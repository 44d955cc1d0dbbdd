//! `sprawlctl ai predictions`: the forecast of one resource, or of each.

use std::time::Duration;

use clap::{Args, ValueEnum};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use sprawl_server_formats::duration;

use crate::client::RetryingClient;
use crate::output::{Format, row};
use crate::{models, output, units};

/// The warning for a response that lacks the data of some nodes.
pub(super) const PARTIAL_NOTICE: &str = "some nodes did not answer, so their data is missing";

/// The arguments of `ai predictions`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The resource to forecast [default: all, or message_rate with --topic]
    #[arg(short, long, value_enum, ignore_case = true)]
    resource: Option<Resource>,
    /// How far ahead to forecast
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration::parse)]
    horizon: Duration,
    /// Forecast this topic instead of the cluster
    #[arg(short, long)]
    topic: Option<String>,
    /// Forecast the node with this name instead of the cluster
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Resource {
    Cpu,
    Memory,
    Network,
    Disk,
    #[value(name = "message_rate", alias = "message-rate")]
    MessageRate,
}

impl Resource {
    fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Network => "network",
            Self::Disk => "disk",
            Self::MessageRate => "message_rate",
        }
    }

    fn format(self, value: Option<f64>) -> String {
        match self {
            Self::Cpu | Self::Memory | Self::Disk => units::percent(value),
            Self::Network => units::byte_rate(value),
            Self::MessageRate => units::known(value, |rate| format!("{}/s", units::number(rate))),
        }
    }
}

/// Prints one row, or one JSON object, per resource.
pub(super) async fn run(
    node: &RetryingClient,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let resources = match (arguments.resource, &arguments.topic) {
        (Some(resource), _) => vec![resource],
        (None, Some(_)) => vec![Resource::MessageRate],
        (None, None) => Resource::value_variants().to_vec(),
    };
    let mut query = format!("horizon={}ms", arguments.horizon.as_millis());
    for (name, value) in [("topic", &arguments.topic), ("node", &arguments.node)] {
        let encoded = value.as_deref().map(|value| utf8_percent_encode(value, NON_ALPHANUMERIC));
        query.extend(encoded.map(|value| format!("&{name}={value}")));
    }
    let titles =
        ["RESOURCE", "STATUS", "IN", "VALUE", "LOWER", "UPPER", "PEAK", "CONFIDENCE", "MODEL"];
    let mut rows = vec![titles.map(str::to_owned).to_vec()];
    let mut is_partial = false;
    for resource in resources {
        let path = format!("/ai/predictions?resource={}&{query}", resource.name());
        let response = node.request(Method::GET, &path, None, Duration::ZERO).await?;
        let prediction = models::Prediction::read(&response);
        is_partial |= prediction.partial;
        if format == Format::Json {
            output::line(&response.to_string())?;
        }
        let horizon = units::span(arguments.horizon.as_secs_f64());
        rows.push(row![
            resource.name(),
            prediction.status,
            horizon,
            resource.format(prediction.value),
            resource.format(prediction.lower),
            resource.format(prediction.upper),
            resource.format(prediction.peak),
            units::share(prediction.confidence),
            prediction.model
        ]);
    }
    if format == Format::Text {
        output::table(&rows)?;
    }
    if is_partial {
        output::warn(PARTIAL_NOTICE);
    }
    Ok(!is_partial)
}
