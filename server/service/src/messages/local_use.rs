//! Takes a consumer from its mirrors when a client of this cluster uses it (rule F14b).

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::ids::SubscriptionId;

use super::Messages;
use crate::ServiceError;

impl Messages<'_> {
    /// Stores that no mirror may change a subscription or group from now on. Call it before a
    /// client gets messages or moves a cursor. It waits only if a mirror still follows the
    /// consumer.
    pub async fn mark_local_use(self, id: &SubscriptionId) -> Result<(), ServiceError> {
        let id = id.without_member();
        let marks = self.service.view().local_consumer_marks(&id);
        if marks.is_empty() {
            return Ok(());
        }
        Box::pin(self.service.change_metadata(ControlRequest::Set(marks))).await?;
        tracing::info!(consumer = %id, "consumer is used here, so mirrors no longer change it");
        Ok(())
    }

    /// Like [`Self::mark_local_use`], for a consumer that a client has just created.
    pub(crate) async fn mark_local_creation(self, id: &SubscriptionId) -> Result<(), ServiceError> {
        if self.service.view().settings.has_mirrored_topics() {
            self.service.await_view(|view| view.subscriptions.contains_key(id)).await;
        }
        self.mark_local_use(id).await
    }
}
