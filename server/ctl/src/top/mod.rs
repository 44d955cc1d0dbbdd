//! `sprawlctl top`: a live view of the load of nodes, topics and subscriptions, with the advice.

mod frame;
mod screen;

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use serde_json::Value;
use sprawl_server_formats::duration;
use tokio::signal::unix::{SignalKind, signal};

use self::screen::Screen;
use crate::client::{Client, RequestError};
use crate::models;
use crate::output::{self, Format};

/// The shortest time between frames.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The arguments of `top`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The time between frames
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_interval)]
    interval: Duration,
    /// The number of topics, and of subscriptions, to show
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=100))]
    limit: u16,
    /// Print this many plain frames, then exit
    #[arg(short, long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Print one plain frame, then exit
    #[arg(long, conflicts_with = "count")]
    once: bool,
}

fn parse_interval(text: &str) -> anyhow::Result<Duration> {
    let interval = duration::parse(text)?;
    anyhow::ensure!(interval >= INTERVAL_MIN, "the interval must be at least 100ms");
    Ok(interval)
}

/// Shows frames until it is interrupted or has printed `--count` of them.
pub(crate) async fn top(
    client: &Client,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let listen = |kind| signal(kind).context("cannot install a signal handler");
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut quit = listen(SignalKind::quit())?;
    // Dropping this future restores the terminal.
    let show = async {
        let first = fetch(client, arguments.limit).await?;
        let count = arguments.count.or(arguments.once.then_some(1));
        let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        if format == Format::Text && count.is_none() && io::stdout().is_terminal() && !is_dumb {
            show_live(client, &arguments, first).await
        } else {
            print_frames(client, &arguments, first, count, format).await
        }
    };
    tokio::select! {
        biased;
        _ = interrupt.recv() => Ok(true),
        _ = terminate.recv() => Ok(true),
        _ = quit.recv() => Ok(true),
        shown = show => shown,
    }
}

/// Returns the metrics with the field `recommendations`, which is null if there is no answer.
async fn fetch(client: &Client, limit: u16) -> Result<Value, RequestError> {
    let path = format!("/health/metrics?resolution=1s&since=1m&limit={limit}");
    let (metrics, advice) = tokio::join!(client.get(&path), client.get("/ai/recommendations"));
    let Value::Object(mut metrics) = metrics? else {
        return Err(RequestError::Rejected("the response is not a node's metrics".to_owned()));
    };
    let advice = advice.map_or(Value::Null, |advice| advice["recommendations"].clone());
    metrics.insert("recommendations".to_owned(), advice);
    Ok(Value::Object(metrics))
}

async fn fetch_next(client: &Client, arguments: &Arguments) -> Result<Value, RequestError> {
    tokio::time::sleep(arguments.interval).await;
    fetch(client, arguments.limit).await
}

/// Prints one frame after the other. Returns whether none of them failed.
async fn print_frames(
    client: &Client,
    arguments: &Arguments,
    first: Value,
    count: Option<u64>,
    format: Format,
) -> anyhow::Result<bool> {
    let mut first = Some(first);
    let mut is_complete = true;
    for index in 0..count.unwrap_or(u64::MAX) {
        let metrics = match first.take() {
            Some(first) => Ok(first),
            None => fetch_next(client, arguments).await,
        };
        if metrics.as_ref().is_ok_and(|it| models::ClusterMetrics::read(it).partial) {
            output::warn("the figures lack nodes that did not respond");
            is_complete = false;
        }
        let text = match (metrics, format) {
            (Ok(metrics), Format::Json) => metrics.to_string(),
            (Ok(metrics), Format::Text) => {
                let lines = frame::render(&metrics, usize::MAX).into_iter().map(|line| line.text);
                let gap = if index == 0 { "" } else { "\n" };
                format!("{gap}{}", lines.collect::<Vec<_>>().join("\n"))
            }
            (Err(error), _) => {
                output::warn(&error.to_string());
                is_complete = false;
                continue;
            }
        };
        if !output::write(text.as_bytes())? {
            break;
        }
    }
    Ok(is_complete)
}

/// Redraws the terminal until the user quits. While requests fail, it shows the last frame and
/// the error.
async fn show_live(client: &Client, arguments: &Arguments, first: Value) -> anyhow::Result<bool> {
    let mut resized = signal(SignalKind::window_change()).context("cannot watch the terminal")?;
    let mut screen = Screen::open().context("cannot set up the terminal")?;
    let mut metrics = first;
    let mut failure = None;
    let mut next = Box::pin(fetch_next(client, arguments));
    loop {
        let footer = match &failure {
            Some(error) => output::cell(&format!("q quits. Not up to date: {error}")),
            None => "q quits".to_owned(),
        };
        let lines = frame::render(&metrics, screen.body_height());
        screen.draw(&lines, &footer).context("cannot write to the terminal")?;
        tokio::select! {
            biased;
            () = screen.quit_key() => return Ok(true),
            _ = resized.recv() => {}
            fetched = &mut next => {
                match fetched {
                    Ok(fetched) => {
                        metrics = fetched;
                        failure = None;
                    }
                    Err(error) => failure = Some(error),
                }
                next = Box::pin(fetch_next(client, arguments));
            }
        }
    }
}
