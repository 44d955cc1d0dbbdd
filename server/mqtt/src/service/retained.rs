//! Refuses a retained message that would not be kept, before it is stored (rule H8).

use std::sync::atomic::Ordering;

use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::mqtt::{
    MqttMessage, RETAINED_MESSAGE_BYTES_MAX, RetainedWrite, SessionError, SessionReply,
    SessionRequest,
};
use sprawl_server_service::ServiceError;
use sprawl_server_service::mqtt::unexpected_reply;

use super::calls::retry;
use crate::Mqtt;

/// An upper bound of what a row has besides its message: its key, its position and its times.
const ROW_EXTRA_BYTES: u64 = 1_536;
/// The part of the free space that one node may fill without asking again, and its maximum.
const ALLOWANCE_DIVISOR: u64 = 16;
const ALLOWANCE_BYTES_MAX: Limit<u64> =
    Limit::new(32 << 20, "retained-allowance-bytes", &[2_000, 8_000]);

impl Mqtt {
    /// Returns for each message whether it may be published.
    pub(super) async fn admit_retained(
        &self,
        messages: &[&MqttMessage],
    ) -> Result<Vec<Result<(), SessionError>>, ServiceError> {
        let mut admissions = vec![Ok(()); messages.len()];
        let mut places = Vec::new();
        let mut writes = Vec::new();
        let kept =
            messages.iter().enumerate().filter(|(_, it)| it.retain && !it.payload.is_empty());
        for (at, message) in kept {
            let topic = self.settings().topic_of(&message.topic).clone();
            let write = RetainedWrite::new(topic, message);
            if write.bytes + ROW_EXTRA_BYTES > RETAINED_MESSAGE_BYTES_MAX as u64 {
                admissions[at] = Err(SessionError::TooLarge);
            } else {
                places.push(at);
                writes.push(write);
            }
        }
        let bytes: u64 = writes.iter().map(|write| write.bytes + ROW_EXTRA_BYTES).sum();
        let allowance = &self.state.retained_allowance;
        let spend = |left: u64| left.checked_sub(bytes);
        if writes.is_empty()
            || allowance.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok()
        {
            return Ok(admissions);
        }
        let request = SessionRequest::AdmitRetained(self.settings().retained_bytes_max, writes);
        // Boxed, so that the future of an ordinary publish stays small.
        let reply = Box::pin(retry(|| self.service.mqtt().call_session_task(&request))).await?;
        let SessionReply::RetainedRoom(room) = reply else { return Err(unexpected_reply()) };
        let allowance_max = ALLOWANCE_BYTES_MAX.get();
        allowance.store((room.free / ALLOWANCE_DIVISOR).min(allowance_max), Ordering::Relaxed);
        for (at, _) in places.into_iter().zip(room.fits).filter(|(_, fits)| !fits) {
            admissions[at] = Err(SessionError::Full);
        }
        Ok(admissions)
    }
}
