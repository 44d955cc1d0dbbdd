//! The options of the metrics history, of prediction and of advice.

use std::path::PathBuf;
use std::sync::Arc;

use sprawl_core::insight::history::HISTORY_BYTES_MAX;
use sprawl_core::insight::thresholds::{Origin, Threshold, Thresholds};
use sprawl_server_service::settings::{
    InsightSettings, MonitorSettings, ThresholdSource, WebhookUrl,
};

use super::options::OptionId;
use super::value_error::ValueError;
use super::{ConfigError, RawOptions, Source, boolean, file};

/// Minimum of `--metrics-history-size`.
const HISTORY_BYTES_MIN: u64 = 1 << 20;
/// Maximum of `--metrics-topic-limit`.
const TOPIC_SERIES_MAX: usize = 100_000;
/// Maximum of `--node-price`.
const PRICE_MAX: f64 = 1e12;

/// The validated options of the metrics history, of prediction and of advice.
#[derive(Clone, Debug, PartialEq)]
pub struct InsightConfig {
    history_bytes_max: Option<usize>,
    interfaces: Vec<String>,
    topic_series_max: Option<usize>,
    balances_by_load: bool,
    node_price: Option<f64>,
    webhook: Option<WebhookUrl>,
    thresholds: Thresholds,
    source: LocalThresholds,
}

// The price is never NaN.
impl Eq for InsightConfig {}

impl InsightConfig {
    /// Returns `--metrics-history-size` in bytes, or 0 if it is not set.
    pub(super) fn fixed_bytes(&self) -> u64 {
        self.history_bytes_max.unwrap_or(0) as u64
    }

    /// Returns the settings of the metrics history, without its directory.
    #[must_use]
    pub fn monitor(&self) -> MonitorSettings {
        let default = MonitorSettings::default();
        MonitorSettings {
            history_bytes_max: self.history_bytes_max.unwrap_or(default.history_bytes_max),
            interfaces: self.interfaces.clone(),
            topic_series_max: self.topic_series_max.unwrap_or(default.topic_series_max),
            ..default
        }
    }

    /// Returns the settings of prediction and advice.
    #[must_use]
    pub fn settings(&self) -> InsightSettings {
        InsightSettings {
            balances_by_load: self.balances_by_load,
            node_price: self.node_price,
            webhook: self.webhook.clone(),
            thresholds: self.thresholds.clone(),
            threshold_source: Some(Arc::new(self.source.clone())),
        }
    }
}

/// The thresholds from flags and variables, and the file that adds to them.
#[derive(Clone, Debug, PartialEq)]
struct LocalThresholds {
    fixed: Thresholds,
    file: Option<PathBuf>,
}

impl LocalThresholds {
    fn read(&self) -> Result<Thresholds, ConfigError> {
        let mut raw = RawOptions::default();
        if let Some(path) = &self.file {
            for (option, value) in file::read(path, &mut Vec::new())? {
                raw.set_if_absent(option.key, Source::Key(option.key_name()), value);
            }
        }
        raw.add_thresholds(self.fixed.clone(), |_| true)
    }
}

impl ThresholdSource for LocalThresholds {
    fn load(&self) -> Result<Thresholds, String> {
        self.read().map_err(|error| error.to_string())
    }
}

impl RawOptions {
    /// `file` has the values of the configuration file, whose thresholds override variables.
    pub(super) fn insight(&self, file: &Self) -> Result<InsightConfig, ConfigError> {
        let source = LocalThresholds {
            fixed: self.add_thresholds(Thresholds::default(), |origin| origin != Origin::File)?,
            file: self.0.get(&OptionId::Config).map(|(_, path)| PathBuf::from(path)),
        };
        let thresholds = file.add_thresholds(source.fixed.clone(), |_| true)?;
        thresholds.validate().map_err(|error| ConfigError::CommandLine(error.to_string()))?;
        let history =
            self.size(OptionId::HistorySize, HISTORY_BYTES_MIN, HISTORY_BYTES_MAX as u64)?;
        Ok(InsightConfig {
            history_bytes_max: history.map(|bytes| bytes as usize),
            interfaces: self.parsed(OptionId::Interfaces, interfaces)?.unwrap_or_default(),
            topic_series_max: self.parsed(OptionId::TopicSeries, topic_limit)?,
            balances_by_load: self.parsed(OptionId::BalanceBy, is_by_load)?.unwrap_or(true),
            node_price: self.parsed(OptionId::NodePrice, price)?,
            webhook: self.parsed(OptionId::AdviceWebhook, webhook)?,
            thresholds,
            source,
        })
    }

    fn add_thresholds(
        &self,
        mut thresholds: Thresholds,
        includes: impl Fn(Origin) -> bool,
    ) -> Result<Thresholds, ConfigError> {
        for threshold in Threshold::ALL {
            let key = OptionId::Threshold(threshold);
            let origin = match self.0.get(&key) {
                Some((Source::Flag(_), _)) => Origin::Flag,
                Some((Source::Key(_), _)) => Origin::File,
                Some((Source::Variable(_), _)) => Origin::Variable,
                None => continue,
            };
            let value = self.parsed(key, |text| threshold_value(threshold, text))?;
            if let Some(value) = value
                && includes(origin)
            {
                thresholds.set(threshold, value, origin).expect("the range was checked");
            }
        }
        Ok(thresholds)
    }
}

fn threshold_value(threshold: Threshold, text: &str) -> Result<f64, ValueError> {
    if threshold.is_switch() {
        let is_on = boolean(text).map_err(|why| ValueError::Syntax(why.to_owned()))?;
        return Ok(is_on.into());
    }
    let number = text.parse().map_err(|_| ValueError::NotANumber)?;
    Ok(threshold.check(number)?)
}

fn interfaces(text: &str) -> Result<Vec<String>, &'static str> {
    let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
    let names: Vec<String> = names.map(str::to_owned).collect();
    if names.is_empty() { Err("must name an interface, such as eth0") } else { Ok(names) }
}

fn topic_limit(text: &str) -> Result<usize, ValueError> {
    let limit = text.parse().ok().filter(|limit| *limit <= TOPIC_SERIES_MAX);
    limit.ok_or(ValueError::LimitRange { max: TOPIC_SERIES_MAX })
}

fn is_by_load(text: &str) -> Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "load" => Ok(true),
        "count" => Ok(false),
        _ => Err("must be load or count"),
    }
}

fn price(text: &str) -> Result<f64, &'static str> {
    let price = text.parse().ok().filter(|price| (0.0..=PRICE_MAX).contains(price));
    price.ok_or("must be a number without a currency, such as 140 or 72.5")
}

fn webhook(text: &str) -> Result<WebhookUrl, &'static str> {
    let url = reqwest::Url::parse(text.trim()).ok();
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
    url.map(|url| WebhookUrl(url.into())).ok_or("must be an http:// or https:// URL")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{CliAction, read};

    fn start(flags: &[&str]) -> Result<InsightConfig, String> {
        let variable = |name: &str| name.contains("MSG_RATE_SCALE_UP").then(|| "600".to_owned());
        match read(flags.iter().map(|flag| (*flag).to_owned()).collect(), &variable) {
            Ok(CliAction::Start(config, _)) => Ok(config.insight),
            Ok(CliAction::Check(_, text) | CliAction::Print(text)) => Err(text),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn file_beats_variable_until_a_reload_finds_the_key_gone() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(&file, "msg_rate_scale_up_threshold = 700\n").expect("write the file");
        let config = start(&["--config", file.path().to_str().expect("UTF-8")]).expect("valid");
        assert_eq!(config.thresholds.get(Threshold::RateUp), 700.0);
        std::fs::write(&file, "").expect("write the file");
        let reloaded = config.source.load().expect("valid");
        assert_eq!(reloaded.get(Threshold::RateUp), 600.0);
        assert_eq!(reloaded.origin(Threshold::RateUp), Origin::Variable);
    }

    #[test]
    fn invalid_options_are_explained_without_secrets() {
        for (flag, wanted) in [
            ("--node-price=NaN", "must be a number"),
            ("--metrics-history-size=513MiB", "must be between"),
            ("--balance-by=size", "load or count"),
            ("--learning-rate=2", "between 0 and 1"),
            ("--cpu-scale-up-threshold=10", "must be below"),
            ("--advice-webhook=ftp://127.0.0.1/hush", "must be an http:// or https:// URL"),
        ] {
            let error = start(&[flag]).expect_err(flag);
            assert!(error.contains(wanted) && !error.contains("hush"), "{error}");
        }
    }
}
