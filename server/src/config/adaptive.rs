//! The option that turns on the adaptive behaviours of the shards.

use sprawl_core::broker::AdaptiveOptions;

use super::options::OptionId;
use super::{ConfigError, RawOptions, archive, boolean};

impl RawOptions {
    /// A configured `--disk-to-cloud-age` is exact, unless `--adaptive-placement` is also given.
    pub(super) fn adaptive(&self) -> Result<AdaptiveOptions, ConfigError> {
        let has_age = self.parsed(OptionId::DiskToCloudAge, archive::age)?.is_some();
        Ok(match self.parsed(OptionId::AdaptivePlacement, boolean)? {
            Some(true) => AdaptiveOptions::ALL,
            Some(false) => AdaptiveOptions::default(),
            None => AdaptiveOptions { tiers_by_access: !has_age, ..AdaptiveOptions::ALL },
        })
    }
}
