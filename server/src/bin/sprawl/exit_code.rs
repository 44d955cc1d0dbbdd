//! Tells a service manager whether a restart can help.

use std::process::ExitCode;

use sprawl_io::data_dir::IdentityError;
use sprawl_io::halt::HaltCause;
use sprawl_io::start::StartError;
use sprawl_server::config::ConfigError;

use crate::authentication::MissingAdminToken;

/// The exit code of a permanent failure: `EX_CONFIG` of `sysexits.h`.
const PERMANENT: u8 = 78;

/// Returns the exit code for a failure.
pub(super) fn of(error: &anyhow::Error) -> ExitCode {
    // The failure may be that the command line cannot be parsed.
    let is_detailed = std::env::args_os().any(|argument| argument == "--detailed-exit-codes");
    if is_detailed && is_permanent(error) { PERMANENT.into() } else { ExitCode::FAILURE }
}

/// Whether every start fails until an operator acts. In doubt it is not, so the node is restarted.
fn is_permanent(error: &anyhow::Error) -> bool {
    if let Some(error) = error.downcast_ref::<ConfigError>() {
        // A mount or a secrets agent may provide a file a moment later.
        return match error {
            ConfigError::File(..) => false,
            ConfigError::Value(source, _) => !source.to_string().to_lowercase().ends_with("file"),
            ConfigError::CommandLine(_)
            | ConfigError::Toml(..)
            | ConfigError::UnknownKey { .. }
            | ConfigError::Missing(_) => true,
        };
    }
    if error.is::<MissingAdminToken>() {
        return true;
    }
    if let Some(StartError::Identity(error)) = error.downcast_ref() {
        return !matches!(error, IdentityError::Io(_));
    }
    matches!(error.downcast_ref(), Some(HaltCause::Rejected(halt)) if halt.is_final())
}
