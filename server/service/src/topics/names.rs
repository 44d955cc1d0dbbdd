//! The names of the topics that requests read or manage.
//!
//! Only Kafka clients create topics such as `db..orders`. For other clients such a name is valid
//! once the topic exists. So a slip such as `orders.` is still reported as one, and the name never
//! reaches a node that is too old to decode it.

use sprawl_core::ids::{BadName, TopicName};

use super::Topics;
use crate::Caller;
use crate::authorization::Need;

impl Topics<'_> {
    /// Parses the name of a topic to read or manage. The result does not reveal a hidden topic.
    pub fn topic_name(self, caller: &Caller, text: &str) -> Result<TopicName, BadName> {
        let name = TopicName::parse_any(text)?;
        let is_known = || {
            self.service.view().topics.contains_key(&name)
                && self.service.access().permits(caller, Need::DescribeTopic(text))
        };
        if name.has_empty_level() && !is_known() {
            return Err(BadName::EmptyLevel);
        }
        Ok(name)
    }
}
