//! `sprawlctl ai backtest`: runs the models of the broker over a file, row by row.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use serde::Serialize;
use sprawl_core::insight::anomaly::{Anomaly, AnomalyDetector};
use sprawl_core::insight::forecast::{Forecast, Forecaster};
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration;

use super::series_file::{self, Row};
use crate::input_file::{self, EncodingOption};
use crate::output::Format;
use crate::{output, units};

/// The number of gaps between the first rows from which the step is taken.
const STEP_GAPS: usize = 32;
/// The number of anomalies that the summary lists.
const LISTED_ANOMALIES_MAX: usize = 50;

/// The arguments of `ai backtest`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// A CSV file with a timestamp and a value per row, oldest first; - is standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    encoding: EncodingOption,
    /// How far ahead to forecast after each row
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_horizon)]
    horizon: Duration,
}

fn parse_horizon(text: &str) -> anyhow::Result<Duration> {
    let horizon = duration::parse(text)?;
    ensure!(horizon.as_millis() > 0, "the horizon must be at least 1ms");
    Ok(horizon)
}

/// Prints a summary, or one JSON object per row.
pub(super) fn run(arguments: &Arguments, format: Format) -> anyhow::Result<bool> {
    let Arguments { file, encoding, horizon } = arguments;
    let rows = read(input_file::open(file)?, *encoding);
    let rows = rows.with_context(|| format!("cannot read {}", file.display()))?;
    let replay = Replay::new(&rows, *horizon);
    match format {
        Format::Json => print_rows(replay)?,
        Format::Text => print_summary(replay)?,
    }
    Ok(true)
}

fn read(input: impl Read, encoding: EncodingOption) -> anyhow::Result<Vec<Row>> {
    let rows = series_file::read(input, encoding)?;
    let backward = rows.windows(2).filter(|pair| pair[1].time < pair[0].time).count();
    let is_ever_forward = rows.windows(2).any(|pair| pair[1].time > pair[0].time);
    ensure!(backward == 0 || is_ever_forward, "the rows are newest first; sort them oldest first");
    Ok(rows)
}

/// The results of the models after they have read one row, and no later one.
struct Outcome<'a> {
    row: &'a Row,
    anomaly: Option<Anomaly>,
    /// The forecast for the time of the row plus the horizon.
    forecast: Option<Forecast>,
}

/// Feeds the rows to the models, and yields the outcome of each.
struct Replay<'a> {
    rows: &'a [Row],
    rows_read: usize,
    horizon: Duration,
    latest: WallTime,
    /// The first positive gaps between rows in milliseconds, at most `STEP_GAPS`.
    gaps: Vec<u64>,
    detector: AnomalyDetector,
    /// `None` until the step is known.
    forecaster: Option<Forecaster>,
}

impl<'a> Replay<'a> {
    fn new(rows: &'a [Row], horizon: Duration) -> Self {
        Self {
            rows,
            rows_read: 0,
            horizon,
            latest: WallTime(0),
            gaps: Vec::new(),
            detector: AnomalyDetector::new(0.0),
            forecaster: None,
        }
    }

    /// Returns the most frequent of the first gaps, and the smallest if several tie.
    fn step(&self) -> Option<Duration> {
        let count = |gap: u64| self.gaps.iter().filter(|other| **other == gap).count();
        let gap = self.gaps.iter().copied().max_by_key(|gap| (count(*gap), Reverse(*gap)));
        gap.map(Duration::from_millis)
    }

    /// Notes the gap before the latest row. Returns a forecaster that has read every row so far,
    /// once there are enough gaps.
    fn start_forecaster(&mut self) -> Option<Forecaster> {
        let seen = &self.rows[..self.rows_read];
        let [before, row] = seen.last_chunk()?;
        self.gaps.extend(row.time.0.checked_sub(before.time.0).filter(|gap| *gap > 0));
        if self.gaps.len() < STEP_GAPS {
            return None;
        }
        let mut forecaster = Forecaster::new(self.step()?, &[self.horizon]);
        for row in seen {
            forecaster.observe(row.time, row.value);
        }
        Some(forecaster)
    }
}

impl<'a> Iterator for Replay<'a> {
    type Item = Outcome<'a>;

    fn next(&mut self) -> Option<Outcome<'a>> {
        let row = self.rows.get(self.rows_read)?;
        self.rows_read += 1;
        self.latest = self.latest.max(row.time);
        match &mut self.forecaster {
            Some(forecaster) => forecaster.observe(row.time, row.value),
            None => self.forecaster = self.start_forecaster(),
        }
        // The forecaster counts from the latest time, which a row out of order lies before.
        let ahead = self.horizon.saturating_sub(Duration::from_millis(self.latest.0 - row.time.0));
        let forecast = self.forecaster.as_ref().and_then(|forecaster| forecaster.forecast(ahead));
        Some(Outcome { row, anomaly: self.detector.observe(row.time, row.value), forecast })
    }
}

/// One line of the JSON output.
#[derive(Serialize)]
struct JsonRow<'a> {
    timestamp: &'a str,
    value: f64,
    anomaly: bool,
    forecast: Option<f64>,
    lower: Option<f64>,
    upper: Option<f64>,
}

fn print_rows(replay: Replay<'_>) -> anyhow::Result<()> {
    for Outcome { row, anomaly, forecast } in replay {
        let line = JsonRow {
            timestamp: &row.timestamp,
            value: row.value,
            anomaly: anomaly.is_some(),
            forecast: forecast.as_ref().map(|forecast| forecast.value),
            lower: forecast.as_ref().map(|forecast| forecast.lower),
            upper: forecast.as_ref().map(|forecast| forecast.upper),
        };
        if !output::write(&serde_json::to_vec(&line)?)? {
            break;
        }
    }
    Ok(())
}

/// Sums over the forecasts whose target time has a row.
#[derive(Default)]
struct Accuracy {
    count: u32,
    covered: u32,
    error: f64,
    /// The error of repeating the latest value.
    naive_error: f64,
}

impl Accuracy {
    fn add(&mut self, forecast: &Forecast, latest: f64, actual: f64) {
        self.count += 1;
        self.covered += u32::from((forecast.lower..=forecast.upper).contains(&actual));
        self.error += (forecast.value - actual).abs();
        self.naive_error += (latest - actual).abs();
    }

    fn describe(&self) -> Vec<(&'static str, String)> {
        if self.count == 0 {
            let why = "none: the models are still learning, or no row lies one horizon later";
            return vec![("forecasts checked", why.to_owned())];
        }
        let mean = |sum: f64| units::number(sum / f64::from(self.count));
        let error = mean(self.error);
        let naive = mean(self.naive_error);
        vec![
            ("forecasts checked", self.count.to_string()),
            ("mean error", format!("{error}; repeating the latest value gives {naive}")),
            ("within 90% interval", format!("{}%", mean(100.0 * f64::from(self.covered)))),
        ]
    }
}

/// Returns the value that is nearest to one horizon after a row, within half a step.
fn value_after(values: &BTreeMap<u64, f64>, row: &Row, horizon: u64, step: u64) -> Option<f64> {
    let target = row.time.0 + horizon;
    let near = values.range(target.saturating_sub(step / 2)..=target + step / 2);
    let later = near.filter(|(time, _)| **time > row.time.0);
    later.min_by_key(|(time, _)| time.abs_diff(target)).map(|(_, value)| *value)
}

fn print_summary(mut replay: Replay<'_>) -> anyhow::Result<()> {
    let rows = replay.rows;
    let horizon = replay.horizon;
    let values = rows.iter().map(|row| (row.time.0, row.value)).collect();
    let mut accuracy = Accuracy::default();
    let mut anomalies = 0;
    let mut step = None;
    let mut listed = vec![["LINE", "TIME", "KIND", "EXPLANATION"].map(str::to_owned).to_vec()];
    while let Some(Outcome { row, anomaly, forecast }) = replay.next() {
        if let Some(forecast) = forecast {
            step = step.or_else(|| replay.step());
            let [horizon, step] = [horizon, step.unwrap_or_default()].map(|it| it.as_millis());
            if let Some(actual) = value_after(&values, row, horizon as u64, step as u64) {
                accuracy.add(&forecast, row.value, actual);
            }
        }
        anomalies += usize::from(anomaly.is_some());
        if let Some(anomaly) = anomaly
            && anomalies <= LISTED_ANOMALIES_MAX
        {
            let kind = anomaly.kind.name().to_owned();
            let explanation = anomaly.explain("The value", &units::number);
            listed.push(vec![row.line.to_string(), row.timestamp.clone(), kind, explanation]);
        }
    }
    let span = |span: Option<Duration>| {
        span.map_or_else(|| "-".to_owned(), |span| units::span(span.as_secs_f64()))
    };
    let period = replay.forecaster.as_ref().and_then(|forecaster| forecaster.status().period);
    let mut fields = vec![
        ("rows", rows.len().to_string()),
        ("step", span(replay.step())),
        ("period", span(period)),
        ("horizon", span(Some(horizon))),
    ];
    fields.extend(accuracy.describe());
    fields.push(("anomalies", anomalies.to_string()));
    let fields = fields.into_iter().map(|(name, value)| vec![name.to_owned(), value]);
    output::table(&fields.collect::<Vec<_>>())?;
    if anomalies > 0 {
        output::line("")?;
        output::table(&listed)?;
    }
    if anomalies > LISTED_ANOMALIES_MAX {
        let more = anomalies - LISTED_ANOMALIES_MAX;
        output::line(&format!("and {more} more; --output json marks all of them"))?;
    }
    Ok(())
}
