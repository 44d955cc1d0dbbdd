//! Calls to the task that stores MQTT sessions. They work on a node without an MQTT listener too.

pub mod admin;
mod catch_up;
mod retained;
mod topic_use;

use std::sync::OnceLock;
use std::time::Duration;

use sprawl_core::broker::command::CommandResponse;
use sprawl_core::tasks::mqtt::{SessionReply, SessionRequest};

pub use self::catch_up::TopicMapping;
use crate::{Service, ServiceError, response};

/// The stored MQTT sessions and retained messages.
#[derive(Clone, Copy, Debug)]
pub struct MqttStore<'a> {
    service: &'a Service,
    /// Unset if the MQTT listener is off.
    mapping: &'a OnceLock<Box<dyn TopicMapping>>,
}

impl<'a> MqttStore<'a> {
    pub(crate) fn new(service: &'a Service, mapping: &'a OnceLock<Box<dyn TopicMapping>>) -> Self {
        Self { service, mapping }
    }

    /// Sends one request to the session task.
    pub async fn call_session_task(
        self,
        request: &SessionRequest,
    ) -> Result<SessionReply, ServiceError> {
        let request = request.to_request(self.service.view().level);
        let response = self.service.request(request, Duration::ZERO).await;
        let CommandResponse::Task(reply) = response::command(response)? else {
            return Err(unexpected_reply());
        };
        reply.decode::<SessionReply>().map_err(|_| unexpected_reply())
    }
}

/// Returns the error for a reply of the wrong type, which comes from another version.
pub fn unexpected_reply() -> ServiceError {
    ServiceError::OutcomeUnknown("the MQTT session store sent an unexpected reply".to_owned())
}
