//! The administration of topics and brokers by Kafka clients.

mod broker_defaults;
mod catalog;
mod cluster;
mod configs;
mod error;
mod group_configs;
mod offset_reset;
mod overrides;
pub(crate) mod quotas;
mod replication;
mod topics;
mod transactions;
pub(crate) mod users;

use sprawl_core::ids::TopicName;
use sprawl_server_service::audit::{AuditEvent, AuditOutcome};
use sprawl_server_service::{Caller, ServiceError};

use crate::Kafka;
pub(crate) use configs::ConfigEntry;
pub(crate) use error::AdminError;
pub(crate) use overrides::{AlterMode, ConfigChange, ConfigEdit};
pub(crate) use topics::{CreatedTopic, NewTopic};

impl Kafka {
    /// Waits briefly for the changes that other nodes have confirmed, including the creation of
    /// `topics`. Clients send consecutive administrative requests to different nodes.
    pub(crate) async fn refresh_view(&self, topics: Vec<TopicName>) {
        self.service.catch_up_view().await;
        let topics: Vec<&TopicName> = topics.iter().collect();
        self.view_with(&topics).await;
    }

    /// Records an attempt to change a topic. Denials are recorded by the permission check.
    fn audit_topic_change<T>(
        &self,
        caller: &Caller,
        api: &str,
        topic: &TopicName,
        detail: Option<String>,
        result: &Result<T, ServiceError>,
    ) {
        self.audit_change(caller, api, format!("topic {topic}"), detail, result);
    }

    /// Records an attempt to change a resource.
    pub(super) fn audit_change<T>(
        &self,
        caller: &Caller,
        api: &str,
        resource: String,
        detail: Option<String>,
        result: &Result<T, ServiceError>,
    ) {
        let mut event = AuditEvent::new(api, resource, AuditOutcome::Success);
        event.detail = detail;
        if let Err(error) = result {
            event.outcome = AuditOutcome::Failure;
            event.may_have_effect = error.may_be_stored();
            event.detail =
                Some(event.detail.map_or_else(|| error.to_string(), |it| format!("{it}: {error}")));
        }
        self.service.audit().record(caller, event);
    }
}
