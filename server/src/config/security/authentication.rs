//! The options of authentication.

use std::fs::File;
use std::io::Read as _;
use std::ops::RangeInclusive;
use std::time::Duration;

use sprawl_core::cluster::access::SecretHash;
use sprawl_io::text;
use sprawl_server_formats::duration;

use super::security_option;
use crate::config::options::{OptionSpec, ValueKind};
use crate::config::{Config, ConfigError, RawOptions, boolean};

/// The allowed lengths of the admin token.
const TOKEN_CHARS: RangeInclusive<usize> = 16..=1_024;
/// The number of bytes that are read from the token's file.
const FILE_BYTES_MAX: u64 = 64 << 10;
/// The allowed values of `--session-ttl`.
const SESSION_TTLS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(365 * 24 * 3_600);

const ADMIN_TOKEN: OptionSpec = security_option(
    ValueKind::Secret,
    ["admin-token", "SPRAWL_ADMIN_TOKEN"],
    "SECRET",
    "Turn authentication on, with this random token of 16 or more characters as the first admin. \
     Prefer the variable or --admin-token-file, which do not appear in the process list",
);
const ADMIN_TOKEN_FILE: OptionSpec = security_option(
    ValueKind::Path,
    ["admin-token-file", "SPRAWL_ADMIN_TOKEN_FILE"],
    "FILE",
    "Read the admin token from a file at startup",
);
const NO_AUTHENTICATION: OptionSpec = OptionSpec {
    is_switch: true,
    ..security_option(
        ValueKind::Text,
        ["no-authentication", "SPRAWL_NO_AUTHENTICATION"],
        "BOOL",
        "Turn authentication off in a cluster that has used it. Otherwise its nodes do not start \
         without an admin token [default: false]",
    )
};
const SESSION_TTL: OptionSpec = security_option(
    ValueKind::Text,
    ["session-ttl", "SPRAWL_SESSION_TTL"],
    "DURATION",
    "Lifetime of the session token that a login creates [default: 12h]",
);

pub(super) const OPTIONS: &[OptionSpec] =
    &[ADMIN_TOKEN, ADMIN_TOKEN_FILE, NO_AUTHENTICATION, SESSION_TTL];

/// The validated options of authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthenticationConfig {
    /// The hash of the admin token, which turns authentication on.
    pub admin_token: Option<SecretHash>,
    /// Whether the node may run without authentication although its cluster has used it.
    pub is_turned_off: bool,
    /// The lifetime of a session; `None` means the default.
    pub session_ttl: Option<Duration>,
}

/// The reason why an option of authentication is invalid. It never quotes the token.
#[derive(Debug, thiserror::Error)]
enum AuthOptionError {
    #[error("cannot be used together with --admin-token")]
    TwoTokens,
    #[error("has no effect without --admin-token")]
    NoToken,
    #[error("the token must be one word of visible ASCII, without a line break")]
    TokenCharacters,
    #[error(
        "the token must have {} to {} characters; `openssl rand -hex 32` prints a good one",
        TOKEN_CHARS.start(),
        TOKEN_CHARS.end()
    )]
    TokenLength,
    #[error("cannot read the file: {0}")]
    Read(std::io::Error),
    #[error("{0}")]
    Encoding(std::io::Error),
    #[error(transparent)]
    Duration(duration::InvalidDuration),
    #[error("must be from 1s to 365d")]
    TtlRange,
}

impl RawOptions {
    pub(super) fn validate_authentication(&self, config: &mut Config) -> Result<(), ConfigError> {
        let given = self.parsed(ADMIN_TOKEN.key, admin_token)?;
        let from_file = self.parsed(ADMIN_TOKEN_FILE.key, |path| match given {
            Some(_) => Err(AuthOptionError::TwoTokens),
            None => read_admin_token(path),
        })?;
        let admin_token = given.or(from_file);
        let session_ttl = self.parsed(SESSION_TTL.key, |text| match admin_token {
            Some(_) => session_ttl(text),
            None => Err(AuthOptionError::NoToken),
        })?;
        // If the flag could stay beside a token, losing the token would open the node.
        let is_turned_off = self.parsed(NO_AUTHENTICATION.key, |text| match boolean(text)? {
            true if admin_token.is_some() => Err("cannot be used together with an admin token"),
            is_turned_off => Ok(is_turned_off),
        })?;
        let is_turned_off = is_turned_off.unwrap_or(false);
        config.security.authentication =
            AuthenticationConfig { admin_token, is_turned_off, session_ttl };
        Ok(())
    }
}

fn admin_token(text: &str) -> Result<SecretHash, AuthOptionError> {
    // Other characters do not survive in an HTTP header.
    if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(AuthOptionError::TokenCharacters);
    }
    if !TOKEN_CHARS.contains(&text.len()) {
        return Err(AuthOptionError::TokenLength);
    }
    Ok(SecretHash::of(text.as_bytes()))
}

fn read_admin_token(path: &str) -> Result<SecretHash, AuthOptionError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(AuthOptionError::Read)?;
    admin_token(text::decode(&bytes).map_err(AuthOptionError::Encoding)?.trim())
}

fn session_ttl(text: &str) -> Result<Duration, AuthOptionError> {
    let ttl = duration::parse(text).map_err(AuthOptionError::Duration)?;
    if SESSION_TTLS.contains(&ttl) { Ok(ttl) } else { Err(AuthOptionError::TtlRange) }
}
