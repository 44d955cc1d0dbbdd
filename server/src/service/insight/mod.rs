//! Requests between nodes about forecasts, anomalies and advice.

use bytes::Bytes;

use super::Service;

impl Service {
    /// Responds to another node's [`call_insight`](Self::call_insight). A node that runs no models
    /// gives no response.
    pub(crate) async fn on_insight_call(&self, _request: Bytes) -> Option<Bytes> {
        None
    }
}
