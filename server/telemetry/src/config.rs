//! The `OTEL_*` variables. The SDK would ignore an invalid value silently, so they are parsed here.
//!
//! Platforms set them for all programs, so an unusable one only causes a warning. Its default
//! applies, unless that could change who receives the data: then the signal is off.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use opentelemetry_sdk::trace::Sampler;
use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};

/// The standard address of a collector. Used only if an exporter is selected without an endpoint.
const ENDPOINT_DEFAULT: &str = "http://localhost:4318";
/// The longest interval or timeout, in milliseconds: one day.
const MILLIS_MAX: u64 = 86_400_000;
/// The maximum length of the span queue, which is allocated at startup.
const QUEUE_SPANS_MAX: u64 = 1_000_000;

/// The reason why telemetry cannot start.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TelemetryError {
    /// The named variable is invalid.
    #[error("{0}: {1}")]
    Variable(String, String),
    /// An exporter or its client cannot be created.
    #[error("cannot start the export of telemetry: {0}")]
    Start(String),
}

/// The settings of both signals. A signal that is off is `None`.
#[derive(Debug, Default)]
pub(super) struct Config {
    pub(super) traces: Option<(Endpoint, BatchSettings)>,
    /// The endpoint, and the interval between exports.
    pub(super) metrics: Option<(Endpoint, Duration)>,
    /// Resource attributes. A later one replaces an earlier one.
    pub(super) attributes: Vec<(String, String)>,
}

/// The destination of one signal.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    pub(super) timeout: Duration,
    pub(super) ca: Option<Setting<PathBuf>>,
    /// The client's certificate and key.
    pub(super) identity: Option<(Setting<PathBuf>, Setting<PathBuf>)>,
}

/// The settings of sampling and batching of spans.
#[derive(Debug)]
pub(super) struct BatchSettings {
    pub(super) sampler: Sampler,
    pub(super) delay: Duration,
    pub(super) queue_max: usize,
    pub(super) batch_max: usize,
}

/// A value, and the variable that set it.
#[derive(Debug)]
pub(super) struct Setting<T = String> {
    name: String,
    pub(super) value: T,
}

/// Looks up environment variables.
pub(super) struct Variables<'a>(pub(super) &'a dyn Fn(&str) -> Option<OsString>);

impl Config {
    pub(super) fn read(variables: &Variables<'_>) -> Self {
        if variables.choice("OTEL_SDK_DISABLED", &["true", "false"]) == Some("true") {
            return Self::default();
        }
        let mut config = Self::default();
        let traces = variables.endpoint("TRACES", "OTEL_BSP_EXPORT_TIMEOUT");
        if let Some(endpoint) = or_off("traces", traces).flatten() {
            config.traces = Some((endpoint, variables.batch_settings()));
        }
        let metrics = variables.endpoint("METRICS", "OTEL_METRIC_EXPORT_TIMEOUT");
        if let Some(endpoint) = or_off("metrics", metrics).flatten() {
            variables.choice("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", &["cumulative"]);
            let interval = variables.millis("OTEL_METRIC_EXPORT_INTERVAL", 60_000);
            config.metrics = Some((endpoint, interval));
        }
        if config.traces.is_none() && config.metrics.is_none() {
            return config;
        }
        variables.choice("OTEL_LOGS_EXPORTER", &["none"]);
        variables.parsed("OTEL_PROPAGATORS", |list| Ok(list.choices(&["tracecontext"])));
        config.attributes =
            variables.parsed("OTEL_RESOURCE_ATTRIBUTES", Setting::pairs).unwrap_or_default();
        let service = variables.parsed("OTEL_SERVICE_NAME", |name| Ok(name.value.clone()));
        config.attributes.extend(service.map(|name| ("service.name".to_owned(), name)));
        config
    }
}

/// Returns a part that a signal needs, or warns that the signal is off.
pub(super) fn or_off<T>(signal: &str, part: Result<T, TelemetryError>) -> Option<T> {
    part.inspect_err(|error| tracing::warn!("not exporting {signal}: {error}")).ok()
}

fn or_ignored<T>(value: Result<T, TelemetryError>) -> Option<T> {
    value.inspect_err(|error| tracing::warn!("ignoring {error}")).ok()
}

impl Endpoint {
    /// Returns the URL without its query, which may hold a secret.
    pub(super) fn display_url(&self) -> String {
        format!("{}{}", self.url.origin().ascii_serialization(), self.url.path())
    }
}

impl Variables<'_> {
    /// Returns a variable. An empty one counts as unset.
    fn get(&self, name: &str) -> Result<Option<Setting>, TelemetryError> {
        let Some(value) = (self.0)(name) else { return Ok(None) };
        let not_text = || TelemetryError::Variable(name.to_owned(), "must be UTF-8".to_owned());
        let value = value.to_str().ok_or_else(not_text)?.trim().to_owned();
        Ok((!value.is_empty()).then(|| Setting { name: name.to_owned(), value }))
    }

    /// Returns an exporter's option for one signal, or else for all signals.
    fn option(&self, signal: &str, option: &str) -> Result<Option<Setting>, TelemetryError> {
        match self.get(&format!("OTEL_EXPORTER_OTLP_{signal}_{option}"))? {
            Some(setting) => Ok(Some(setting)),
            None => self.get(&format!("OTEL_EXPORTER_OTLP_{option}")),
        }
    }

    /// Parses a variable. An invalid one causes a warning, and counts as unset.
    fn parsed<T>(
        &self,
        name: &str,
        parse: impl Fn(&Setting) -> Result<T, TelemetryError>,
    ) -> Option<T> {
        let setting = or_ignored(self.get(name)).flatten()?;
        or_ignored(parse(&setting))
    }

    /// Parses an exporter's option for one signal, or else for all signals.
    fn parsed_option<T>(
        &self,
        signal: &str,
        option: &str,
        parse: impl Fn(&Setting) -> Result<T, TelemetryError>,
    ) -> Option<T> {
        let own = self.parsed(&format!("OTEL_EXPORTER_OTLP_{signal}_{option}"), &parse);
        own.or_else(|| self.parsed(&format!("OTEL_EXPORTER_OTLP_{option}"), &parse))
    }

    fn choice(&self, name: &str, choices: &[&'static str]) -> Option<&'static str> {
        self.parsed(name, |setting| setting.choice(choices))
    }

    fn number(&self, name: &str, default: u64, max: u64) -> u64 {
        self.parsed(name, |setting| setting.number(max)).unwrap_or(default)
    }

    fn millis(&self, name: &str, default: u64) -> Duration {
        Duration::from_millis(self.number(name, default, MILLIS_MAX))
    }

    /// Returns the endpoint of a signal, if it is on. `deadline` names a second limit on an export.
    fn endpoint(&self, signal: &str, deadline: &str) -> Result<Option<Endpoint>, TelemetryError> {
        let Some(url) = self.url(signal)? else { return Ok(None) };
        let option = |option| self.option(signal, option);
        self.parsed_option(signal, "PROTOCOL", |one| one.choice(&["http/protobuf"]));
        self.parsed_option(signal, "COMPRESSION", |one| one.choice(&["none"]));
        let timeout = self.parsed_option(signal, "TIMEOUT", Setting::timeout).unwrap_or(10_000);
        let deadline = self.parsed(deadline, Setting::timeout).unwrap_or(MILLIS_MAX);
        let timeout = Duration::from_millis(timeout.min(deadline));
        let headers = option("HEADERS")?.map(|one| one.headers()).transpose()?.unwrap_or_default();
        let path = |Setting { name, value }: Setting| Setting { name, value: PathBuf::from(value) };
        let identity = match (option("CLIENT_CERTIFICATE")?, option("CLIENT_KEY")?) {
            (Some(certificate), Some(key)) => Some((path(certificate), path(key))),
            (None, None) => None,
            (Some(one), None) | (None, Some(one)) => {
                return Err(one.invalid("set both the client certificate and the client key"));
            }
        };
        Ok(Some(Endpoint { url, headers, timeout, ca: option("CERTIFICATE")?.map(path), identity }))
    }

    fn url(&self, signal: &str) -> Result<Option<Url>, TelemetryError> {
        let exporter = self.get(&format!("OTEL_{signal}_EXPORTER"))?;
        if exporter.as_ref().is_some_and(|exporter| !exporter.selects_otlp()) {
            return Ok(None);
        }
        if let Some(own) = self.get(&format!("OTEL_EXPORTER_OTLP_{signal}_ENDPOINT"))? {
            return own.url().map(Some);
        }
        let mut url = match self.get("OTEL_EXPORTER_OTLP_ENDPOINT")? {
            Some(base) => base.url()?,
            None if exporter.is_some() => {
                // The default address for gRPC is another one.
                if let Some(protocol) = self.option(signal, "PROTOCOL")?
                    && protocol.value.eq_ignore_ascii_case("grpc")
                {
                    return Err(protocol.invalid("'grpc' is not supported; use http/protobuf"));
                }
                ENDPOINT_DEFAULT.parse().expect("the default is a URL")
            }
            None => return Ok(None),
        };
        let path = format!("{}/v1/{}", url.path().trim_end_matches('/'), signal.to_lowercase());
        url.set_path(&path);
        Ok(Some(url))
    }

    fn batch_settings(&self) -> BatchSettings {
        let queue_max = self.number("OTEL_BSP_MAX_QUEUE_SIZE", 2_048, QUEUE_SPANS_MAX);
        let batch = self.number("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", queue_max.min(512), queue_max);
        BatchSettings {
            sampler: self.sampler(),
            delay: self.millis("OTEL_BSP_SCHEDULE_DELAY", 5_000),
            queue_max: queue_max as usize,
            batch_max: batch as usize,
        }
    }

    fn sampler(&self) -> Sampler {
        const DEFAULT: &str = "parentbased_always_on";
        let names = [
            "always_on",
            "always_off",
            "traceidratio",
            DEFAULT,
            "parentbased_always_off",
            "parentbased_traceidratio",
        ];
        let name = self.choice("OTEL_TRACES_SAMPLER", &names).unwrap_or(DEFAULT);
        let root_name = name.trim_start_matches("parentbased_");
        let root = match root_name {
            "always_on" => Sampler::AlwaysOn,
            "always_off" => Sampler::AlwaysOff,
            _ => {
                let ratio = self.parsed("OTEL_TRACES_SAMPLER_ARG", Setting::ratio);
                Sampler::TraceIdRatioBased(ratio.unwrap_or(1.0))
            }
        };
        if root_name == name { root } else { Sampler::ParentBased(Box::new(root)) }
    }
}

impl<T> Setting<T> {
    pub(super) fn invalid(&self, reason: impl ToString) -> TelemetryError {
        TelemetryError::Variable(self.name.clone(), reason.to_string())
    }
}

impl Setting {
    fn choice(&self, choices: &[&'static str]) -> Result<&'static str, TelemetryError> {
        let found = choices.iter().find(|choice| choice.eq_ignore_ascii_case(&self.value));
        found.copied().ok_or_else(|| {
            self.invalid(format!("'{}' is not supported; use {}", self.value, choices.join(" or ")))
        })
    }

    fn number(&self, max: u64) -> Result<u64, TelemetryError> {
        let number = self.value.parse::<u64>().ok().filter(|number| (1..=max).contains(number));
        number.ok_or_else(|| {
            self.invalid(format!("must be an integer from 1 to {max}, got '{}'", self.value))
        })
    }

    /// Parses a timeout in milliseconds, for which 0 means no limit.
    fn timeout(&self) -> Result<u64, TelemetryError> {
        if self.value == "0" { Ok(MILLIS_MAX) } else { self.number(MILLIS_MAX) }
    }

    /// Returns the supported entries of a list, and warns about the others.
    fn choices(&self, choices: &[&'static str]) -> Vec<&'static str> {
        let entry = |text: &str| Self { name: self.name.clone(), value: text.trim().to_owned() };
        self.value.split(',').filter_map(|text| or_ignored(entry(text).choice(choices))).collect()
    }

    /// Returns whether a list of exporters turns OTLP on.
    fn selects_otlp(&self) -> bool {
        let known = self.choices(&["otlp", "none"]);
        known.contains(&"otlp") && !known.contains(&"none")
    }

    fn ratio(&self) -> Result<f64, TelemetryError> {
        let ratio = self.value.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
        ratio.ok_or_else(|| self.invalid(format!("must be from 0 to 1, got '{}'", self.value)))
    }

    /// Parses a URL. Errors do not quote it, because it may hold a secret.
    fn url(&self) -> Result<Url, TelemetryError> {
        let url = Url::parse(&self.value).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or_else(|| self.invalid("must be an http:// or https:// URL"))?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(self.invalid("must not hold credentials; use OTEL_EXPORTER_OTLP_HEADERS"));
        }
        Ok(url)
    }

    /// Parses `key=value,…` with percent-encoded values. Errors do not quote an entry.
    fn pairs(&self) -> Result<Vec<(String, String)>, TelemetryError> {
        let pair = |(at, entry): (usize, &str)| {
            let parts = entry.split_once('=').filter(|(key, _)| !key.trim().is_empty());
            let pair = parts.and_then(|(key, value)| {
                Some((key.trim().to_owned(), percent_decode(value.trim())?))
            });
            let number = at + 1;
            pair.ok_or_else(|| {
                self.invalid(format!("entry {number} must be KEY=VALUE, with % encoded as %25"))
            })
        };
        let entries = self.value.split(',').enumerate();
        entries.filter(|(_, entry)| !entry.trim().is_empty()).map(pair).collect()
    }

    fn headers(&self) -> Result<HeaderMap, TelemetryError> {
        let mut headers = HeaderMap::new();
        for (at, (name, value)) in self.pairs()?.into_iter().enumerate() {
            let header = HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok());
            let invalid = || self.invalid(format!("entry {} is not a valid HTTP header", at + 1));
            let (name, mut value) = header.ok_or_else(invalid)?;
            value.set_sensitive(true);
            headers.insert(name, value);
        }
        Ok(headers)
    }
}

/// Decodes a value. A `%` without two hexadecimal digits is an error, which the library lets pass.
fn percent_decode(text: &str) -> Option<String> {
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8().ok()?;
    let is_all_decoded = decoded.len() + 2 * text.matches('%').count() == text.len();
    is_all_decoded.then(|| decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

    fn read(set: &[(&str, &str)]) -> Config {
        let get = |name: &str| set.iter().find(|one| one.0 == name).map(|one| one.1.into());
        Config::read(&Variables(&get))
    }

    fn urls(set: &[(&str, &str)]) -> [String; 2] {
        let Config { traces, metrics, .. } = read(set);
        let endpoints = [traces.map(|one| one.0), metrics.map(|one| one.0)];
        endpoints.map(|one| one.map(|endpoint| endpoint.display_url()).unwrap_or_default())
    }

    #[test]
    fn signals_are_off_without_an_endpoint_or_exporter() {
        assert_eq!(urls(&[]), ["", ""]);
        assert_eq!(urls(&[(BASE, ""), ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")]), ["", ""]);
        assert_eq!(urls(&[(BASE, "http://a"), ("OTEL_SDK_DISABLED", "TRUE")]), ["", ""]);
        let selected = urls(&[("OTEL_TRACES_EXPORTER", "otlp")]);
        assert_eq!(selected, ["http://localhost:4318/v1/traces", ""]);
    }

    #[test]
    fn unusable_destination_turns_only_its_signal_off() {
        for setting in [
            ("OTEL_METRICS_EXPORTER", "prometheus"),
            ("OTEL_METRICS_EXPORTER", "otlp,none"),
            ("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", "b:4317"),
            ("OTEL_EXPORTER_OTLP_METRICS_HEADERS", "tenant"),
            ("OTEL_EXPORTER_OTLP_METRICS_CLIENT_KEY", "key.pem"),
        ] {
            assert_eq!(urls(&[(BASE, "http://a"), setting]), ["http://a/v1/traces", ""]);
        }
        for setting in [(BASE, "a:4317"), ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")] {
            assert_eq!(urls(&[("OTEL_TRACES_EXPORTER", "otlp"), setting]), ["", ""]);
        }
    }

    #[test]
    fn other_unusable_values_count_as_unset() {
        let valid = [(BASE, "http://a"), ("OTEL_EXPORTER_OTLP_TIMEOUT", "0")];
        let unusable = [
            ("OTEL_TRACES_EXPORTER", "console, otlp"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json"),
            ("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "5s"),
            ("OTEL_TRACES_SAMPLER", "xray"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "-1"),
            ("OTEL_RESOURCE_ATTRIBUTES", "a=b,c"),
        ];
        let config = read(&[&valid[..], &unusable].concat());
        assert_eq!(format!("{config:?}"), format!("{:?}", read(&valid)));
        assert_eq!(config.traces.expect("on").0.timeout, Duration::from_millis(MILLIS_MAX));
    }

    #[test]
    fn only_the_shared_endpoint_gets_a_path() {
        let own = ("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", "https://b/in?key=secret");
        assert_eq!(urls(&[(BASE, "http://a/x/"), own]), ["http://a/x/v1/traces", "https://b/in"]);
    }

    #[test]
    fn service_name_follows_the_decoded_attributes() {
        let attributes = ("OTEL_RESOURCE_ATTRIBUTES", "service.name=a, team = b%2Cc,");
        let config = read(&[(BASE, "http://a"), attributes, ("OTEL_SERVICE_NAME", "d")]);
        let values: Vec<_> = config.attributes.iter().map(|one| one.1.as_str()).collect();
        assert_eq!(values, ["a", "b,c", "d"]);
    }

    #[test]
    fn incomplete_percent_escapes_are_rejected() {
        assert_eq!(percent_decode("a+%25%c3%A9").as_deref(), Some("a+%é"));
        for text in ["5%", "%2", "%zz", "%%20", "%ff"] {
            assert_eq!(percent_decode(text), None, "{text}");
        }
    }
}
