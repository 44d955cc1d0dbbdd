//! The options that limit the creation of topics and subscriptions.

use sprawl_core::cluster::creation::CreationPolicy;

use super::options::OptionId;
use super::{ConfigError, RawOptions, boolean};

impl RawOptions {
    pub(super) fn creation(&self) -> Result<CreationPolicy, ConfigError> {
        let default = CreationPolicy::default();
        let topics = self.parsed(OptionId::MaxTopics, count)?;
        let subscriptions = self.parsed(OptionId::MaxSubscriptions, count)?;
        let auto_create = self.parsed(OptionId::AutoCreateTopics, boolean)?;
        Ok(CreationPolicy {
            topics_max: topics.unwrap_or(default.topics_max),
            subscriptions_max: subscriptions.unwrap_or(default.subscriptions_max),
            auto_create_topics: auto_create.unwrap_or(default.auto_create_topics),
        })
    }
}

/// Parses a limit on topics or subscriptions. Rejects zero as ambiguous, because it means "no
/// limit" in other options.
fn count(text: &str) -> Result<usize, &'static str> {
    text.trim().parse().ok().filter(|count| *count > 0).ok_or("must be a whole number, 1 or more")
}
