//! Node configuration. Flags override environment variables, which override the configuration file,
//! which overrides the defaults.
//!
//! Each option is defined once, with its flag and its variable.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use sprawl_core::broker::log::PAYLOAD_BYTES_MAX;
use sprawl_core::broker::{AdaptiveOptions, ShardOptions};
use sprawl_core::cluster::creation::CreationPolicy;
use sprawl_core::cluster::gossip::ZONE_BYTES_MAX;
use sprawl_core::cluster::metadata::{CAPACITY_MAX, CAPACITY_NORMAL};
use sprawl_core::ids::{NAME_BYTES_MAX, SHARDS_MAX};
use sprawl_io::archive::s3_layout::S3Layout;
use sprawl_io::scrubber::SCRUB_RATE;
use sprawl_server_formats::{size, text};
use sprawl_server_http::api::StartOption;
use sprawl_server_service::clients::TrustedProxies;
use sprawl_server_service::host::CpuAllowance;
use sprawl_server_service::hosts::AllowedHosts;
use sprawl_server_service::origins::AllowedOrigins;
use tracing_subscriber::EnvFilter;

mod adaptive;
mod addresses;
mod archive;
mod creation;
mod environment;
mod file;
mod flags;
mod general_options;
mod help;
mod insight;
mod kafka;
mod listener_options;
mod listener_text;
mod options;
mod protocols;
mod proxies;
mod s3;
pub mod security;
mod show;
#[cfg(test)]
mod spelling_tests;
#[cfg(test)]
mod tests;
mod value_error;

use addresses::{host, seeds};
pub use archive::{Archive, ObjectStoreConfig};
pub use insight::InsightConfig;
pub use kafka::KafkaListenerConfig;
use options::{OptionId, OptionSpec, ValueKind};
pub use protocols::{ListenerConfig, MqttConfig, MqttListenerConfig, ProtocolConfig};
use security::SecurityConfig;
use value_error::ValueError;

/// Minimum of `--disk-max-size`. Below it, the database's own files do not fit.
const DISK_BYTES_MIN: u64 = 64 << 20;
/// Maximum of `--disk-max-size`.
const DISK_BYTES_MAX: u64 = 1 << 50;
/// Minimum of `--memory-max-size`.
const MEMORY_BYTES_MIN: u64 = 1 << 20;
/// Maximum of `--memory-max-size`.
const MEMORY_BYTES_MAX: u64 = 1 << 40;
/// Minimum of `--memory-limit`.
const MEMORY_LIMIT_MIN: u64 = 128 << 20;
/// Minimum non-zero value of `--copy-rate` and `--archive-rate`, in bytes per second.
const RATE_MIN: NonZeroU64 = NonZeroU64::new(64 << 10).expect("non-zero constant");
/// Minimum of `--body-max-size`.
const BODY_BYTES_MIN: u64 = 1 << 10;
/// Maximum of `--body-max-size`. A body needs to hold little more than one payload.
const BODY_BYTES_MAX: u64 = PAYLOAD_BYTES_MAX as u64;

/// The validated configuration of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Listen address for other nodes. Its port is part of the default data directory's name.
    pub bind: SocketAddr,
    /// Host and port advertised to other nodes. The port is 0 until one is assigned.
    pub advertise: (String, u16),
    /// Listen address of the HTTP API. Port 0 picks a free port.
    pub http: SocketAddr,
    /// Listen address of the separate health port, if any.
    pub health: Option<SocketAddr>,
    /// Data directory; `None` means `./data/node-<bind port>`.
    pub data_dir: Option<PathBuf>,
    /// Node name; `None` means the advertised address at the first start.
    pub name: Option<String>,
    /// Host and port of each seed node.
    pub seeds: Vec<(String, u16)>,
    /// Whether to bootstrap a cluster even if the seeds do not respond.
    pub founds: bool,
    /// Shared secret of the cluster.
    pub cluster_key: Option<Secret>,
    /// Whether to compress traffic to other nodes.
    pub compresses: bool,
    /// Failure domain of the node; empty if not set.
    pub zone: String,
    /// Placement weight, relative to other nodes.
    pub capacity: u32,
    /// Object store settings; `None` keeps all messages on disk.
    pub archive: Option<Archive>,
    /// Addressing style and key prefix, if the object store is S3.
    pub s3_layout: S3Layout,
    /// Size limit of the database in bytes; `None` allows the whole disk.
    pub disk_max_bytes: Option<u64>,
    /// Age at which messages are evicted from the read cache even if it has space.
    pub memory_max_age: Option<Duration>,
    /// Whether the node stores data only in memory, and loses it on exit.
    pub in_memory: bool,
    /// Rate limit for backfilling new replicas, in bytes per second; `None` means no limit.
    pub copy_rate: Option<NonZeroU64>,
    /// The behaviours that adapt to measured latency and reads.
    pub adaptive: AdaptiveOptions,
    /// Maximum size of a request body in bytes.
    pub body_max_bytes: usize,
    /// The limits on creating topics and subscriptions.
    pub creation: CreationPolicy,
    /// Number of shards.
    pub shards: u16,
    /// Log filter, in the syntax of `tracing`.
    pub log_level: String,
    /// Log format.
    pub log_format: LogFormat,
    /// The web origins whose pages may use the API.
    pub cors_origins: AllowedOrigins,
    /// The host names under which clients may reach the node.
    pub allowed_hosts: AllowedHosts,
    /// The options of the metrics history, of prediction and of advice.
    pub insight: InsightConfig,
    /// The options of the listeners besides HTTP.
    pub protocols: ProtocolConfig,
    /// The scrubber's rate in bytes per second; `None` if it runs only on request.
    pub scrub_rate: Option<NonZeroU64>,
    /// The memory budget of the dedup windows in bytes; `None` for the default.
    pub dedup_max_bytes: Option<u64>,
    /// The memory limit in bytes; `None` for that of the cgroup or the machine.
    pub memory_limit: Option<u64>,
    /// The size of the read cache in bytes; `None` to follow the memory limit.
    pub cache_max_bytes: Option<u64>,
    /// The cores against which CPU use is measured; `None` for all that the node can use.
    pub cpu_allowance: Option<CpuAllowance>,
    /// The named Kafka listeners.
    pub kafka_listeners: Vec<KafkaListenerConfig>,
    /// The longest timeout of a Kafka transaction; `None` for the default.
    pub kafka_transaction_timeout_max: Option<Duration>,
    /// The maximum size of a Kafka request in bytes; `None` for the default.
    pub kafka_request_bytes_max: Option<usize>,
    /// The further MQTT listeners.
    pub mqtt_listeners: Vec<MqttListenerConfig>,
    /// The proxies that may report a client's address.
    pub proxies: TrustedProxies,
    /// The security options.
    pub security: SecurityConfig,
    /// Settings that have no effect, or probably not the intended one; to be logged at startup.
    pub warnings: Vec<String>,
}

impl Config {
    /// Returns the bytes of memory that options have assigned, whatever the memory limit.
    #[must_use]
    pub fn fixed_bytes(&self) -> u64 {
        let history = self.insight.fixed_bytes();
        self.cache_max_bytes.unwrap_or(0) + self.dedup_max_bytes.unwrap_or(0) + history
    }
}

/// A secret whose `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

/// The format of log output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line.
    Json,
}

/// The action that the command line requests.
#[derive(Clone, Debug)]
pub enum CliAction {
    /// Start a node. The list has the options that are set, without secrets.
    Start(Box<Config>, Vec<StartOption>),
    /// Check the files that the configuration names, and then print this text and exit.
    Check(Box<Config>, String),
    /// Print this text (such as the help or the version) and exit.
    Print(String),
}

/// A configuration error. It prints as one line, and the node is not started.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The command line is invalid.
    #[error("{0}; try --help")]
    CommandLine(String),
    /// The file cannot be read.
    #[error("cannot read configuration file {0}: {1}")]
    File(PathBuf, std::io::Error),
    /// The file is not valid TOML, or has an invalid structure.
    #[error("invalid configuration file {0}: {1}")]
    Toml(PathBuf, String),
    /// The file has an unknown key.
    #[error("invalid configuration file {file}: unknown key '{key}'; valid keys: {known}")]
    UnknownKey {
        /// Path of the file.
        file: PathBuf,
        /// The unknown key.
        key: String,
        /// All valid keys, the most similar first.
        known: String,
    },
    /// A required option of the storage type is not set. Holds the option's flag.
    #[error("this storage type requires {0}")]
    Missing(&'static str),
    /// An option has an invalid value.
    #[error("{0}: {1}")]
    Value(Source, String),
}

/// The origin of an option's value, for error messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A command-line flag.
    Flag(&'static str),
    /// An environment variable.
    Variable(&'static str),
    /// A key in the configuration file.
    Key(String),
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Flag(name) => write!(f, "flag --{name}"),
            Self::Variable(name) => write!(f, "environment variable {name}"),
            Self::Key(name) => write!(f, "configuration file key {name}"),
        }
    }
}

/// Reads the configuration from this process's arguments, environment and configuration file.
///
/// # Errors
///
/// Fails if the command line, the file or a value is invalid.
pub fn from_process() -> Result<CliAction, ConfigError> {
    let mut arguments = Vec::new();
    for (position, argument) in std::env::args_os().enumerate().skip(1) {
        let invalid = |_| ConfigError::CommandLine(format!("argument {position} is not UTF-8"));
        arguments.push(argument.into_string().map_err(invalid)?);
    }
    let is_text = |name| std::env::var_os(name).is_none_or(|value| value.to_str().is_some());
    if let Some(option) = all_options().find(|option| !is_text(option.variable)) {
        let why = "the value is not UTF-8".to_owned();
        return Err(ConfigError::Value(Source::Variable(option.variable), why));
    }
    let variable = |name: &str| std::env::var_os(name).and_then(|value| value.into_string().ok());
    let mut action = read(arguments, &variable)?;
    if let CliAction::Start(config, _) | CliAction::Check(config, _) = &mut action {
        config.warnings.extend(std::env::vars_os().filter_map(|(name, value)| {
            environment::unknown_variable(name.to_str()?, &value.to_string_lossy())
        }));
    }
    Ok(action)
}

/// Reads a configuration from the given arguments and environment.
///
/// # Errors
///
/// Fails if the command line, the file or a value is invalid.
pub fn read(
    arguments: Vec<String>,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<CliAction, ConfigError> {
    let flags = match flags::parse(arguments)? {
        flags::Parsed::Print(text) => return Ok(CliAction::Print(text)),
        flags::Parsed::Flags(flags) => flags,
    };
    let mut raw = RawOptions::default();
    let variables = |name: &'static str| variable(name).filter(|value| !value.is_empty());
    for option in all_options() {
        if let Some(value) = flags.get(option.flag) {
            raw.set_if_absent(option.key, Source::Flag(option.flag), value.clone());
        } else if let Some(value) = variable(option.variable)
            && (!value.is_empty() || option.key.must_not_be_empty())
        {
            raw.set_if_absent(option.key, Source::Variable(option.variable), value);
        }
    }
    let mut warnings = Vec::new();
    raw.drop_service_links(&mut warnings);
    raw.expand_home(OptionId::Config, &variables, &mut warnings)?;
    let mut from_file = RawOptions::default();
    if let Some((_, path)) = raw.0.get(&OptionId::Config) {
        for (option, value) in file::read(&PathBuf::from(path), &mut warnings)? {
            from_file.set_if_absent(option.key, Source::Key(option.key_name()), value.clone());
            raw.set_if_absent(option.key, Source::Key(option.key_name()), value);
        }
    }
    raw.reject_empty_secrets()?;
    raw.expand_home(OptionId::DataDir, &variables, &mut warnings)?;
    raw.expand_home(OptionId::ArchiveFolder, &variables, &mut warnings)?;
    raw.apply_aws_variables(&variables);
    for option in all_options() {
        if matches!(option.key, OptionId::Security(_, ValueKind::Path)) {
            raw.expand_home(option.key, &variables, &mut warnings)?;
        }
    }
    let config = validate_all(&raw, &from_file, warnings)?;
    let shown = flags.contains_key(flags::SHOW).then(|| raw.show());
    if flags.contains_key(flags::CHECK) {
        let text = shown.unwrap_or_else(|| "the configuration is valid\n".to_owned());
        return Ok(CliAction::Check(config, text));
    }
    Ok(shown.map_or_else(|| CliAction::Start(config, raw.start_options()), CliAction::Print))
}

fn validate_all(
    raw: &RawOptions,
    from_file: &RawOptions,
    mut warnings: Vec<String>,
) -> Result<Box<Config>, ConfigError> {
    let mut config = raw.validate(from_file)?;
    raw.validate_security(&mut config)?;
    warnings.append(&mut config.warnings);
    if !matches!(config.archive, Some(Archive { place: ObjectStoreConfig::S3(_), .. })) {
        warnings.extend(raw.unused_minio_variables());
    } else {
        warnings.extend(raw.plain_s3_endpoint());
    }
    warnings.extend(raw.padded_values());
    config.protocols = raw.protocols(config.http.ip())?;
    let listeners = raw.parsed(OptionId::KafkaListeners, |text| kafka::listeners(text, &config))?;
    config.kafka_listeners = listeners.unwrap_or_default();
    config.mqtt_listeners = raw.mqtt_listeners(&config)?;
    config.proxies = raw.proxies(&config)?;
    let fixed_bytes = config.fixed_bytes();
    config.memory_limit =
        raw.parsed(OptionId::MemoryLimit, |text| memory_limit(text, fixed_bytes))?;
    Ok(Box::new(Config { warnings, ..config }))
}

/// Returns all options.
fn all_options() -> impl Iterator<Item = &'static OptionSpec> + Clone {
    let tables = [listener_options::OPTIONS, general_options::OPTIONS, s3::OPTIONS];
    tables.into_iter().chain(security::TABLES).flatten()
}

/// Formats a value for a one-line error message, hiding the user and password if it is a URL.
fn printable(value: &str) -> String {
    let value = value.rsplit_once('@').map_or(value.to_owned(), |(_, host)| format!("…@{host}"));
    value.replace(char::is_control, "\u{fffd}")
}

/// Unparsed option values with their sources. The first source that sets an option wins.
#[derive(Default)]
struct RawOptions(BTreeMap<OptionId, (Source, String)>);

impl RawOptions {
    fn set_if_absent(&mut self, key: OptionId, source: Source, value: String) {
        self.0.entry(key).or_insert((source, value));
    }

    /// Parses the value of an option. Returns `None` if it is not set.
    fn parsed<T, E: std::fmt::Display>(
        &self,
        key: OptionId,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, ConfigError> {
        let Some((source, value)) = self.0.get(&key) else { return Ok(None) };
        let parsed = parse(if key.is_verbatim() { value } else { value.trim() });
        parsed.map(Some).map_err(|error| {
            let why = match key.is_secret() {
                true => error.to_string(),
                false => format!("'{}': {error}", printable(value)),
            };
            ConfigError::Value(source.clone(), why)
        })
    }

    fn port(&self, key: OptionId) -> Result<Option<u16>, ConfigError> {
        self.parsed(key, |text| {
            text.parse().map_err(|_| "must be a port number from 0 to 65535; 0 picks a free port")
        })
    }

    fn address(&self, key: OptionId) -> Result<Option<IpAddr>, ConfigError> {
        self.parsed(key, addresses::ip)
    }

    fn size(&self, key: OptionId, least: u64, most: u64) -> Result<Option<u64>, ConfigError> {
        self.parsed(key, |text| {
            let bytes = size::parse(text)?;
            if (least..=most).contains(&bytes) {
                return Ok(bytes);
            }
            Err(format!("must be between {} and {}", size::render(least), size::render(most)))
        })
    }

    fn validate(&self, file: &Self) -> Result<Config, ConfigError> {
        let bind_addr = self.address(OptionId::BindAddr)?.unwrap_or(IpAddr::from([127, 0, 0, 1]));
        let bind = SocketAddr::new(bind_addr, self.port(OptionId::BindPort)?.unwrap_or(7946));
        let advertise_addr = self.parsed(OptionId::AdvertiseAddr, host)?;
        let advertise_addr = advertise_addr.unwrap_or_else(|| bind_addr.to_string());
        let advertise_port = self.port(OptionId::AdvertisePort)?.unwrap_or(bind.port());
        let http_addr = self.address(OptionId::HttpAddr)?.unwrap_or(bind_addr);
        let http = SocketAddr::new(http_addr, self.port(OptionId::HttpPort)?.unwrap_or(9070));
        let disk_max_bytes = self.size(OptionId::DiskMaxSize, DISK_BYTES_MIN, DISK_BYTES_MAX)?;
        let memory_size = |key| self.size(key, MEMORY_BYTES_MIN, MEMORY_BYTES_MAX);
        let kafka_request_bytes_max = self.size(
            OptionId::KafkaMaxRequestSize,
            kafka::REQUEST_BYTES_MIN,
            kafka::REQUEST_BYTES_MAX,
        )?;
        let body_max_bytes = self.size(OptionId::BodyMaxSize, BODY_BYTES_MIN, BODY_BYTES_MAX)?;
        Ok(Config {
            bind,
            advertise: (advertise_addr, advertise_port),
            http,
            health: self.port(OptionId::HealthPort)?.map(|port| SocketAddr::new(http_addr, port)),
            data_dir: self.parsed(OptionId::DataDir, path)?,
            name: self.parsed(OptionId::NodeId, |text| name(text, NAME_BYTES_MAX))?,
            seeds: self.parsed(OptionId::Seeds, seeds)?.unwrap_or_default(),
            founds: self.parsed(OptionId::Bootstrap, boolean)?.unwrap_or(false),
            cluster_key: self.parsed(OptionId::ClusterKey, secret)?,
            compresses: self.parsed(OptionId::CompressPeers, boolean)?.unwrap_or(false),
            zone: self
                .parsed(OptionId::Zone, |text| name(text, ZONE_BYTES_MAX))?
                .unwrap_or_default(),
            capacity: self.parsed(OptionId::Capacity, capacity)?.unwrap_or(CAPACITY_NORMAL),
            archive: self.archive()?,
            s3_layout: self.s3_layout()?,
            in_memory: self.in_memory()?,
            disk_max_bytes,
            cache_max_bytes: memory_size(OptionId::MemoryMaxSize)?,
            dedup_max_bytes: memory_size(OptionId::DedupMaxSize)?,
            memory_max_age: self.parsed(OptionId::MemoryToDiskAge, archive::age)?,
            copy_rate: self
                .parsed(OptionId::CopyRate, rate)?
                .unwrap_or(ShardOptions::default().older_rate),
            body_max_bytes: body_max_bytes.map_or(10 << 20, |bytes| bytes as usize),
            adaptive: self.adaptive()?,
            creation: self.creation()?,
            shards: self.parsed(OptionId::Shards, shards)?.unwrap_or_else(shards_default),
            log_level: self
                .parsed(OptionId::LogLevel, log_filter)?
                .unwrap_or_else(|| "info".to_owned()),
            log_format: self.parsed(OptionId::LogFormat, log_format)?.unwrap_or(LogFormat::Text),
            cors_origins: self
                .parsed(OptionId::CorsOrigins, AllowedOrigins::parse)?
                .unwrap_or_default(),
            allowed_hosts: self
                .parsed(OptionId::AllowedHosts, AllowedHosts::parse)?
                .unwrap_or_default(),
            insight: self.insight(file)?,
            scrub_rate: self.parsed(OptionId::ScrubRate, scrub_rate)?.unwrap_or(Some(SCRUB_RATE)),
            cpu_allowance: self.parsed(OptionId::CpuAllowance, str::parse)?,
            kafka_transaction_timeout_max: self
                .parsed(OptionId::KafkaMaxTransactionTimeout, kafka::transaction_timeout)?,
            kafka_request_bytes_max: kafka_request_bytes_max.map(|bytes| bytes as usize),
            // These depend on the options above, so `validate_all` sets them.
            protocols: ProtocolConfig::default(),
            kafka_listeners: Vec::new(),
            mqtt_listeners: Vec::new(),
            proxies: TrustedProxies::default(),
            memory_limit: None,
            security: SecurityConfig::default(),
            warnings: Vec::new(),
        })
    }
}

fn rate(text: &str) -> Result<Option<NonZeroU64>, ValueError> {
    let rate = NonZeroU64::new(size::parse(text).map_err(ValueError::Syntax)?);
    match rate {
        Some(rate) if rate < RATE_MIN => Err(ValueError::RateTooLow { min: RATE_MIN.get() }),
        Some(_) | None => Ok(rate),
    }
}

fn scrub_rate(text: &str) -> Result<Option<NonZeroU64>, String> {
    rate(text).map_err(|why| why.to_string().replace("for no limit", "to turn it off"))
}

/// Parses a memory limit, of which other options have already assigned `fixed_bytes`.
fn memory_limit(text: &str, fixed_bytes: u64) -> Result<u64, ValueError> {
    let bytes = size::parse(text).map_err(ValueError::Syntax)?;
    if bytes < MEMORY_LIMIT_MIN {
        return Err(ValueError::SizeTooSmall { min: MEMORY_LIMIT_MIN });
    }
    if bytes < 2 * fixed_bytes {
        return Err(ValueError::MemoryOvercommitted { fixed_bytes });
    }
    Ok(bytes)
}

fn boolean(text: &str) -> Result<bool, &'static str> {
    text::boolean(text).ok_or("must be true or false")
}

fn secret(text: &str) -> Result<Secret, &'static str> {
    if text.is_empty() { Err("must not be empty") } else { Ok(Secret(text.to_owned())) }
}

fn capacity(text: &str) -> Result<u32, ValueError> {
    let number = text.parse().ok().filter(|number| (1..=CAPACITY_MAX).contains(number));
    number.ok_or(ValueError::NumberRange { max: CAPACITY_MAX })
}

fn path(text: &str) -> Result<PathBuf, &'static str> {
    if text.is_empty() { Err("must not be empty") } else { Ok(PathBuf::from(text)) }
}

fn name(text: &str, bytes_max: usize) -> Result<String, ValueError> {
    let fits = (1..=bytes_max).contains(&text.len());
    if fits && !text.chars().any(char::is_control) {
        return Ok(text.to_owned());
    }
    Err(ValueError::Name { bytes_max })
}

fn shards(text: &str) -> Result<u16, ValueError> {
    let number = text.parse().ok().filter(|number| (1..=SHARDS_MAX).contains(number));
    number.ok_or(ValueError::NumberRange { max: SHARDS_MAX.into() })
}

/// Returns one shard per CPU, up to `SHARDS_MAX`.
fn shards_default() -> u16 {
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    u16::try_from(processors).map_or(SHARDS_MAX, |processors| processors.min(SHARDS_MAX))
}

fn log_filter(text: &str) -> Result<String, ValueError> {
    let known = ["off", "error", "warn", "info", "debug", "trace"];
    let level = text.to_ascii_lowercase().replace("warning", "warn");
    if known.contains(&level.as_str()) {
        return Ok(level);
    }
    let has_directives = text.contains(['=', ',']);
    match EnvFilter::try_new(text) {
        Ok(_) if has_directives => Ok(text.to_owned()),
        Ok(_) => Err(ValueError::LogLevel),
        Err(error) => Err(ValueError::Syntax(error.to_string())),
    }
}

fn log_format(text: &str) -> Result<LogFormat, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("must be text or json"),
    }
}
