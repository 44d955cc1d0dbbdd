//! The stored form of a [`TopicFailure`]: one text, whose start tells its kind.

use crate::definition::TopicFailure;

/// The start of a [`TopicFailure::LostMessages`]. It must never be reworded.
const LOST: &str = "the source has lost messages: ";

impl From<TopicFailure> for String {
    fn from(failure: TopicFailure) -> Self {
        match failure {
            TopicFailure::LostMessages(detail) => format!("{LOST}{detail}"),
            TopicFailure::Resumable(reason) => reason,
        }
    }
}

impl From<String> for TopicFailure {
    fn from(stored: String) -> Self {
        match stored.strip_prefix(LOST) {
            Some(detail) => Self::LostMessages(detail.to_owned()),
            None => Self::Resumable(stored),
        }
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::wire;

    use super::*;

    #[test]
    fn failures_have_the_bytes_of_the_released_texts() {
        for (failure, released) in [
            (TopicFailure::LostMessages("x".to_owned()), "the source has lost messages: x"),
            (TopicFailure::Resumable("x".to_owned()), "x"),
        ] {
            let frame = wire::encode(&released.to_owned());
            assert_eq!(wire::encode(&failure), frame);
            assert_eq!(wire::decode::<TopicFailure>(&frame).ok(), Some(failure));
        }
    }
}
