//! The options that limit what connectors may reach and read.

use std::path::PathBuf;

use sprawl_server_service::settings::AdvertisedAddress;

use super::security_option;
use crate::config::options::{OptionSpec, ValueKind};
use crate::config::value_error::ValueError;
use crate::config::{Config, ConfigError, RawOptions, addresses, path};

/// The maximum number of allowed destinations.
const DESTINATIONS_MAX: usize = 1_000;

const ALLOW: OptionSpec = security_option(
    ValueKind::List,
    ["connector-allow", "SPRAWL_CONNECTOR_ALLOW"],
    "HOST:PORT",
    "A destination that connectors may reach; repeat the flag, or separate several by commas \
     [default: none]",
);
const SECRETS_DIR: OptionSpec = security_option(
    ValueKind::Path,
    ["connector-secrets-dir", "SPRAWL_CONNECTOR_SECRETS_DIR"],
    "DIR",
    "Directory with one file for each secret that connectors may name [default: none]",
);

pub(super) const OPTIONS: &[OptionSpec] = &[ALLOW, SECRETS_DIR];

/// The validated options of connectors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectorAccessConfig {
    /// The destinations that connectors may reach.
    pub allowed: Vec<AdvertisedAddress>,
    /// The directory of the secrets.
    pub secrets_dir: Option<PathBuf>,
}

impl RawOptions {
    pub(super) fn validate_connectors(&self, config: &mut Config) -> Result<(), ConfigError> {
        config.security.connectors = ConnectorAccessConfig {
            allowed: self.parsed(ALLOW.key, destinations)?.unwrap_or_default(),
            secrets_dir: self.parsed(SECRETS_DIR.key, path)?,
        };
        Ok(())
    }
}

fn destinations(text: &str) -> Result<Vec<AdvertisedAddress>, ValueError> {
    let all = text.split(',').map(str::trim).filter(|one| !one.is_empty());
    if all.clone().count() > DESTINATIONS_MAX {
        return Err(ValueError::TooMany { max: DESTINATIONS_MAX, items: "destinations" });
    }
    let parse = |one| match addresses::reachable(one) {
        Ok((host, Some(port))) => Ok(AdvertisedAddress { host, port }),
        Ok((_, None)) | Err(_) => Err(ValueError::Destination),
    };
    all.map(parse).collect()
}

#[cfg(test)]
mod tests {
    use crate::config::{CliAction, read};

    fn allowed(flags: &[&str], variable: Option<&str>) -> Result<Vec<String>, String> {
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let variable =
            |name: &str| variable.filter(|_| name == "SPRAWL_CONNECTOR_ALLOW").map(str::to_owned);
        match read(flags, &variable).map_err(|error| error.to_string())? {
            CliAction::Start(config, _) => {
                Ok(config.security.connectors.allowed.iter().map(ToString::to_string).collect())
            }
            CliAction::Check(_, text) | CliAction::Print(text) => Err(text),
        }
    }

    #[test]
    fn no_destination_is_allowed_by_default() {
        assert_eq!(allowed(&[], None), Ok(Vec::new()));
    }

    #[test]
    fn repeated_flags_add_up_and_override_the_variable() {
        let flags = ["--connector-allow", "db:5432, [::1]:80", "--connector-allow=a.example:443"];
        let all = allowed(&flags, Some("other:1")).expect("valid options");
        assert_eq!(all, ["db:5432", "[::1]:80", "a.example:443"]);
        assert_eq!(allowed(&[], Some("a:1,b:2")).expect("valid options"), ["a:1", "b:2"]);
    }

    #[test]
    fn destination_needs_one_host_and_a_port() {
        for given in ["db", "db:0", "*:443", "*.example:443", "0.0.0.0:80", "http://db:80"] {
            let error = allowed(&["--connector-allow", given], None).expect_err(given);
            assert!(error.starts_with("flag --connector-allow: '"), "{error}");
        }
    }
}
