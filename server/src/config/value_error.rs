//! The errors of the parsers of option values.

use sprawl_core::insight::thresholds::ThresholdError;
use sprawl_server_formats::duration::InvalidDuration;
use sprawl_server_formats::size;

/// The reason why a value is invalid. `RawOptions::parsed` adds the option and its source.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum ValueError {
    #[error(transparent)]
    Duration(#[from] InvalidDuration),
    #[error(transparent)]
    Threshold(#[from] ThresholdError),
    /// The message of the parser of sizes, switches, log filters or MQTT rules.
    #[error("{0}")]
    Syntax(String),
    #[error("must be a number")]
    NotANumber,
    #[error("must be a number between 1 and {max}")]
    NumberRange { max: u32 },
    #[error("must be a whole number from 0 to {max}")]
    LimitRange { max: usize },
    #[error("must be 1 to {max} whole seconds")]
    SecondsRange { max: u64 },
    #[error("must be between 1ms and {max}ms")]
    MillisRange { max: i32 },
    #[error("must be at least {}, or 0 for no limit", size::render(*min))]
    RateTooLow { min: u64 },
    #[error("must be at least {}", size::render(*min))]
    SizeTooSmall { min: u64 },
    #[error(
        "must be at least twice the {} of --memory-max-size, --dedup-max-size and \
         --metrics-history-size",
        size::render(*fixed_bytes)
    )]
    MemoryOvercommitted { fixed_bytes: u64 },
    #[error("must be 1 to {bytes_max} bytes long, without control characters")]
    Name { bytes_max: usize },
    #[error("must be off, error, warn, info, debug or trace")]
    LogLevel,
    #[error("at most {max} {items} are allowed")]
    TooMany { max: usize, items: &'static str },
    #[error("invalid seed '{0}': write HOST:PORT or [IPv6]:PORT, separated by commas")]
    Seed(String),
    #[error("each destination must be HOST:PORT or [IPv6]:PORT, without wildcards")]
    Destination,
}
