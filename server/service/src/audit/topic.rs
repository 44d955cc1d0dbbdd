//! Publishes audit events to the audit topic.

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::{Routing, TopicConfig};
use sprawl_core::ids::Source;

use super::{Destination, audit_topic};
use crate::{Service, ServiceError, response};

/// The retention with which the topic is created.
const RETENTION: Duration = Duration::from_secs(90 * 24 * 3600);

/// Publishes the queued events in order. A retry keeps the ids, so each event is stored once.
pub(super) async fn write_all(service: Service, mut destination: Destination) {
    while let Some(batch) = destination.next_batch().await {
        let messages: Vec<_> = batch.into_iter().map(|line| message(&service, line)).collect();
        let write = || async { publish(&service, &messages).await.map_err(|e| e.to_string()) };
        destination.store(messages.len(), write).await;
    }
}

fn message(service: &Service, payload: Bytes) -> PublishRequest {
    let id = service.generate_id().parse().expect("a generated id is valid");
    let content_type = Some("application/json".to_owned());
    PublishRequest {
        source: Source::NODE,
        topic: audit_topic(),
        message: Message { content_type, ..Message::published(id, payload) },
        options: PublishOptions::default(),
    }
}

async fn publish(service: &Service, messages: &[PublishRequest]) -> Result<(), ServiceError> {
    if !service.view().topics.contains_key(&audit_topic()) {
        service.await_first_level().await;
        let config = TopicConfig { retention: Some(RETENTION), ..TopicConfig::default() };
        let name = audit_topic();
        service
            .change_metadata(ControlRequest::CreateTopic {
                name,
                config,
                routing: Routing::Range,
                basis: None,
            })
            .await?;
    }
    let responses = service.submit_batch(messages.to_vec()).await;
    responses.into_iter().try_for_each(|response| response::published(response).map(drop))
}
