//! Admits the steps of this node's jobs under the grants and quotas of their owners.

use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::broker::log::Message;
use sprawl_core::cluster::access::{Action, Actor, Allowance, Traffic};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{PartitionId, TopicName};
use sprawl_core::streams::{
    Document, Extensions, FormatError, FunctionError, JsonForm, Part, Value,
};
use sprawl_server_service::owners::WeakService;

/// The extensions that the tasks of jobs get.
#[derive(Debug)]
pub(super) struct JobAdmission {
    pub(super) service: WeakService,
    pub(super) inner: Arc<dyn Extensions>,
}

impl Extensions for JobAdmission {
    fn decode(
        &self,
        view: &View,
        task: Option<PartitionId>,
        form: JsonForm<'_>,
        payload: &[u8],
    ) -> Result<Document<'static>, FormatError> {
        self.inner.decode(view, task, form, payload)
    }

    fn wire_format(
        &self,
        view: &View,
        topic: &TopicName,
        message: &Message,
        is_key: bool,
    ) -> Result<Bytes, FormatError> {
        self.inner.wire_format(view, topic, message, is_key)
    }

    fn encode(&self, view: &View, schema: u32, value: Part<'_>) -> Result<Vec<u8>, FormatError> {
        self.inner.encode(view, schema, value)
    }

    fn call(
        &self,
        view: &View,
        name: &str,
        arguments: &[Value],
    ) -> (Result<Value, FunctionError>, u64) {
        self.inner.call(view, name, arguments)
    }

    fn admit(&self, job: &Actor) -> Option<Allowance> {
        self.service.upgrade()?.actors().admit(job).ok()
    }

    fn charge(&self, job: &Actor, action: Action, topic: &TopicName, used: Traffic) {
        if let Some(service) = self.service.upgrade() {
            service.quotas().charge_actor(job, action, topic, used);
        }
    }
}
