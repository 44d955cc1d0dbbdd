//! Reads the WITH clause of a job or a live query.

use std::ops::RangeInclusive;
use std::time::Duration;

use sprawl_core::cluster::topic::{DEAD_LETTERS, PARTITIONS_MAX};
use sprawl_core::ids::TopicName;
use sprawl_core::streams::{OutputFormat, Plan};
use sprawl_core::tasks::jobs::{LARGE_STATE_BYTES_MAX, PARALLELISM_MAX, UNLIMITED_RETENTION};
use sprawl_core::zoo::is_planted;
use sprawl_server_formats::size;

use crate::error::{Result, SqlError, error, quoted, refuse, suggest};
use crate::statement::{JobOptions, Start};
use crate::syntax::{Name, Setting};
use crate::units::parse_duration;

const JOB_OPTIONS: [&str; 15] = [
    "topic",
    "partitions",
    "key",
    "parallelism",
    "start",
    "grace",
    "idle_timeout",
    "retention",
    "state_limit",
    "state_ttl",
    "format",
    "errors_topic",
    "clock_tolerance",
    "mqtt_retain",
    "accept_data_loss",
];
const STATE_BYTES_MIN: u64 = 1 << 10;
const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_CLOCK_TOLERANCE_MS: i64 = 60_000;
const DEFAULT_GRACE_MS: i64 = 5_000;

/// Settings whose names are known and different.
pub(super) struct Options<'a>(&'a [Setting]);

impl<'a> Options<'a> {
    pub(super) fn of_job(settings: &'a [Setting]) -> Result<Self> {
        Self::new(settings, &JOB_OPTIONS)
    }

    pub(super) fn of_live_query(settings: &'a [Setting]) -> Result<Self> {
        Self::new(settings, &["grace", "clock_tolerance"])
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a Setting> {
        self.0.iter().find(|setting| setting.name.value == name)
    }

    pub(super) fn grace(&self) -> Result<i64> {
        Ok(self.read("grace", milliseconds)?.unwrap_or(0))
    }

    /// Gives a plan that has a watermark its default `grace`, and the option `clock_tolerance`.
    pub(super) fn add_timing(&self, plan: &mut Plan) -> Result<()> {
        let has_default_grace = plan.source.time.is_some() && self.get("grace").is_none();
        if has_default_grace && !is_planted("window-without-grace") {
            plan.grace = DEFAULT_GRACE_MS;
        }
        let tolerance = self.read("clock_tolerance", milliseconds)?;
        if plan.source.time.is_some() {
            plan.clock_tolerance = Some(tolerance.unwrap_or(DEFAULT_CLOCK_TOLERANCE_MS));
        }
        Ok(())
    }

    /// Gives the option `mqtt_retain` to a plan that has its final key.
    pub(super) fn add_mqtt_retain(&self, plan: &mut Plan) -> Result<()> {
        let Some(setting) = self.get("mqtt_retain") else { return Ok(()) };
        if !boolean(setting)? {
            return Ok(());
        }
        if plan.key.len() > 1 || plan.key.is_empty() && plan.aggregation.is_some() {
            let message = "mqtt_retain needs a key of one column, which is the MQTT topic name";
            let hint = "group by one text, such as 'stats/' || room, or name it in the option key; \
                        with a window, write CREATE STREAM";
            return refuse(setting.name.at, message, hint);
        }
        plan.retains_for_mqtt = true;
        Ok(())
    }

    /// Gives a plan the options `state_ttl` and `format`.
    pub(super) fn add_ttl_and_format(&self, plan: &mut Plan) -> Result<()> {
        plan.state_ttl = self.read("state_ttl", |setting| match milliseconds(setting)? {
            ..=0 => Err(invalid(setting, "it must be positive")),
            ttl => Ok(ttl),
        })?;
        plan.format = self.read("format", format)?;
        Ok(())
    }

    /// Reads the options that are not part of the plan, for the job with this name.
    pub(super) fn for_job(&self, name: &Name) -> Result<JobOptions> {
        let named = |suffix: &str| -> TopicName {
            format!("{}{suffix}", name.value).parse().expect("a valid job name")
        };
        let duration = |option, minimum, default| {
            let read = |setting: &Setting| match milliseconds(setting)? {
                length if length < minimum => Err(invalid(setting, "it must be positive")),
                length => Ok(Duration::from_millis(length as u64)),
            };
            self.read(option, read).map(|duration| duration.unwrap_or(default))
        };
        let parallelism = self.read("parallelism", |set| count(set, 1..=PARALLELISM_MAX))?;
        Ok(JobOptions {
            topic: self.read("topic", output_topic)?.unwrap_or_else(|| named("")),
            errors_topic: self
                .read("errors_topic", errors_topic)?
                .unwrap_or_else(|| named(".errors")),
            partitions: self.read("partitions", |setting| count(setting, 1..=PARTITIONS_MAX))?,
            parallelism: parallelism.unwrap_or(1),
            start: self.read("start", start)?.unwrap_or(Start::Earliest),
            idle_timeout: duration("idle_timeout", 1, DEFAULT_IDLE_TIMEOUT)?,
            retention: duration("retention", 0, UNLIMITED_RETENTION)?,
            state_limit: self.read("state_limit", state_limit)?.unwrap_or(LARGE_STATE_BYTES_MAX),
            accepts_data_loss: self.read("accept_data_loss", boolean)?.unwrap_or(false),
        })
    }

    fn new(settings: &'a [Setting], known: &[&str]) -> Result<Self> {
        for (index, Setting { name, .. }) in settings.iter().enumerate() {
            if !known.contains(&name.value.as_str()) {
                let all = format!("the options here are: {}", known.join(", "));
                let hint = suggest(&name.value, known.iter().copied(), &all);
                return refuse(name.at, format!("unknown option {}", quoted(&name.value)), hint);
            }
            if Self(&settings[..index]).get(&name.value).is_some() {
                return refuse(
                    name.at,
                    format!("option {} is set twice", name.value),
                    "remove one",
                );
            }
        }
        Ok(Self(settings))
    }

    fn read<T>(&self, name: &str, parse: impl Fn(&Setting) -> Result<T>) -> Result<Option<T>> {
        self.get(name).map(parse).transpose()
    }
}

fn invalid(Setting { name, value }: &Setting, hint: impl AsRef<str>) -> SqlError {
    error(value.at, format!("invalid {} {}", name.value, quoted(&value.value)), hint)
}

/// A number without a unit counts seconds, as in the node's configuration.
fn milliseconds(setting: &Setting) -> Result<i64> {
    let text = &setting.value.value;
    let unit =
        if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') { "s" } else { "" };
    parse_duration(&format!("{text}{unit}")).map_err(|reason| {
        invalid(
            setting,
            format!("{reason}; write a duration such as '500ms', '10s', '1h30m' or '7d'"),
        )
    })
}

fn count(setting: &Setting, range: RangeInclusive<u32>) -> Result<u32> {
    setting.value.value.parse().ok().filter(|count| range.contains(count)).ok_or_else(|| {
        invalid(setting, format!("write a whole number from {} to {}", range.start(), range.end()))
    })
}

fn errors_topic(setting: &Setting) -> Result<TopicName> {
    let name = &setting.value.value;
    if matches!(name.split_once('.'), Some((DEAD_LETTERS, _))) {
        return name.parse::<TopicName>().map_err(|reason| invalid(setting, reason.to_string()));
    }
    output_topic(setting)
}

fn output_topic(setting: &Setting) -> Result<TopicName> {
    match setting.value.value.parse::<TopicName>() {
        Ok(topic) if topic.is_system() => {
            Err(invalid(setting, "a job cannot write to a topic whose name starts with _"))
        }
        parsed => parsed.map_err(|reason| invalid(setting, reason.to_string())),
    }
}

fn boolean(setting: &Setting) -> Result<bool> {
    let text = setting.value.value.to_ascii_lowercase();
    text.parse().map_err(|_| invalid(setting, "write true or false"))
}

fn start(setting: &Setting) -> Result<Start> {
    match setting.value.value.to_ascii_lowercase().as_str() {
        "earliest" => Ok(Start::Earliest),
        "latest" => Ok(Start::Latest),
        _ => Err(invalid(setting, "write 'earliest' or 'latest'")),
    }
}

fn format(setting: &Setting) -> Result<OutputFormat> {
    match setting.value.value.to_ascii_lowercase().as_str() {
        "json" => Ok(OutputFormat::Json),
        "avro" => Ok(OutputFormat::Avro),
        "protobuf" => Ok(OutputFormat::Protobuf),
        _ => Err(invalid(setting, "write 'json', 'avro' or 'protobuf'")),
    }
}

fn state_limit(setting: &Setting) -> Result<u64> {
    let range = STATE_BYTES_MIN..=LARGE_STATE_BYTES_MAX;
    size::parse_decimal(&setting.value.value).filter(|bytes| range.contains(bytes)).ok_or_else(
        || {
            let least = STATE_BYTES_MIN >> 10;
            let most = LARGE_STATE_BYTES_MAX >> 30;
            invalid(setting, format!("write a size from '{least}KiB' to '{most}GiB'"))
        },
    )
}
