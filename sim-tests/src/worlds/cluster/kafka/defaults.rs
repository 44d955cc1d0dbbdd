//! A client that changes the cluster's defaults, as the configs of Kafka's default broker. For
//! AdminChangeIsKept, it expects topics to follow them unless they have a value of their own.
//!
//! It sets each value once, so an attempt with an unknown outcome can undo nothing.

use sprawl_core::cluster::topic::RETENTION_DEFAULT;

use super::administrator::{TOPIC_RESOURCE, configs_request};
use super::client::{Client, Target};
use crate::invariants::kafka::TopicState;

pub(super) const COUNTED: [&str; 2] = ["created topics", "changed defaults"];

/// The resource type of brokers, in the APIs for configs. The default broker has no name.
const BROKER_RESOURCE: i8 = 4;
/// A topic without configs, one with its own retention, and one that is created after the change.
const INHERITING: &str = "defaults.inheriting";
const OVERRIDING: &str = "defaults.overriding";
const LATER: &str = "defaults.later";
/// Limits that no other client of the run reaches.
const RETENTION_BYTES: &str = "1099511627776";
const GROUP_EXPIRY_MINUTES: &str = "100000";

impl Client {
    pub(super) async fn change_defaults(mut self) {
        while self.next_round().await {
            if self.shared.has_topics() {
                self.raise_retention().await;
                return;
            }
        }
    }

    async fn raise_retention(&mut self) -> Option<()> {
        let old_ms = RETENTION_DEFAULT.as_millis().to_string();
        let new_ms = (2 * RETENTION_DEFAULT).as_millis().to_string();
        self.create(INHERITING).await?;
        self.create(OVERRIDING).await?;
        // Only its mark distinguishes this value from an inherited one.
        let request = configs_request(TOPIC_RESOURCE, OVERRIDING, &[("retention.ms", &old_ms)]);
        self.change(&Target::Any, &request, None).await?;
        self.expect(OVERRIDING, true, has_config("retention.ms", &old_ms)).await;

        self.forget(&Target::Any);
        let defaults = [
            ("log.retention.ms", new_ms.as_str()),
            ("log.retention.bytes", RETENTION_BYTES),
            ("offsets.retention.minutes", GROUP_EXPIRY_MINUTES),
        ];
        self.change(&Target::Any, &configs_request(BROKER_RESOURCE, "", &defaults), None).await?;
        self.shared.count("changed defaults", 1);
        self.expect(INHERITING, true, has_config("retention.ms", &new_ms)).await;
        self.expect(OVERRIDING, false, has_config("retention.bytes", RETENTION_BYTES)).await;

        // The next node may not know the new defaults yet.
        self.forget(&Target::Any);
        self.create(LATER).await?;
        self.expect(LATER, false, has_config("retention.ms", &new_ms)).await;
        Some(())
    }
}

fn has_config(name: &str, value: &str) -> impl FnOnce(&mut TopicState) + use<> {
    let config = (name.to_owned(), value.to_owned());
    |state| state.configs.extend([config])
}
