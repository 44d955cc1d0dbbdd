//! The reason codes for failures.

use rmqtt_codec::v5::{
    ConnectAckReason, DisconnectReasonCode, PublishAckReason, SubscribeAckReason,
};
use sprawl_core::tasks::mqtt::SessionError;
use sprawl_server_service::ErrorKind;

use crate::codec::PacketError;
use crate::service::session::protocol::SessionFailure;

/// Returns the reason with which a failure ends a connection.
pub(crate) fn of_failure(failure: &SessionFailure) -> DisconnectReasonCode {
    use DisconnectReasonCode as Code;
    match failure {
        SessionFailure::SlowConsumer => Code::QuotaExceeded,
        SessionFailure::InvalidFilter(_) => Code::TopicFilterInvalid,
        SessionFailure::Service(error) => match error.kind() {
            ErrorKind::Unauthenticated | ErrorKind::Denied => Code::NotAuthorized,
            ErrorKind::QuotaExceeded | ErrorKind::DiskFull => Code::QuotaExceeded,
            ErrorKind::TooLarge => Code::PacketTooLarge,
            ErrorKind::Invalid | ErrorKind::Conflict => Code::ImplementationSpecificError,
            ErrorKind::Corrupt => Code::UnspecifiedError,
            ErrorKind::NotFound
            | ErrorKind::OverQuota
            | ErrorKind::Overloaded
            | ErrorKind::Unavailable
            | ErrorKind::OutcomeUnknown => Code::ServerBusy,
        },
        SessionFailure::Session(error) => match error {
            SessionError::Fenced => Code::SessionTakenOver,
            SessionError::NotOwner => Code::NotAuthorized,
            SessionError::TooLarge => Code::PacketTooLarge,
            SessionError::Lagging => Code::ServerBusy,
            SessionError::TooManySubscriptions
            | SessionError::TooManyUnreleased
            | SessionError::TooManyPartitions
            | SessionError::Full => Code::QuotaExceeded,
            SessionError::Superseded | SessionError::InvalidClientId | SessionError::NotFound => {
                Code::UnspecifiedError
            }
        },
    }
}

/// Returns the reason with which a bad packet ends a connection.
pub(crate) fn of_packet(error: &PacketError) -> DisconnectReasonCode {
    match error {
        PacketError::TooLarge(..) => DisconnectReasonCode::PacketTooLarge,
        _ => DisconnectReasonCode::MalformedPacket,
    }
}

/// Returns the reason for which a session was not opened.
pub(crate) fn for_connect(failure: &SessionFailure) -> ConnectAckReason {
    if matches!(failure, SessionFailure::Session(SessionError::InvalidClientId)) {
        return ConnectAckReason::ClientIdentifierNotValid;
    }
    // A reason has the same number in every packet that allows it.
    match of_failure(failure) {
        DisconnectReasonCode::ServerBusy => ConnectAckReason::ServerUnavailable,
        code => u8::from(code).try_into().unwrap_or(ConnectAckReason::UnspecifiedError),
    }
}

/// Returns the reason for which a message was not stored.
pub(crate) fn for_publish(failure: &SessionFailure) -> PublishAckReason {
    u8::from(of_failure(failure))
        .try_into()
        .unwrap_or(PublishAckReason::ImplementationSpecificError)
}

/// Returns the reason for which a filter was rejected.
pub(crate) fn for_subscribe(failure: &SessionFailure) -> SubscribeAckReason {
    u8::from(of_failure(failure)).try_into().unwrap_or(SubscribeAckReason::UnspecifiedError)
}
