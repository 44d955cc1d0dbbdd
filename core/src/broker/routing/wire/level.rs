//! The feature level that each request and response between nodes requires, based on its wire form.

use super::{Answer, Ask, No, Outcome, RequestHead, ResponseHead, split_answer, split_ask};
use crate::level::{BASE_LEVEL, Versioned};

impl Versioned for Ask {
    fn level(&self) -> u32 {
        match split_ask(self).0.request {
            RequestHead::Publish(..)
            | RequestHead::Batch(..)
            | RequestHead::Fetch { .. }
            | RequestHead::Trim { .. }
            | RequestHead::Pull { .. }
            | RequestHead::Settle { .. }
            | RequestHead::Await { .. } => BASE_LEVEL,
        }
    }
}

impl Versioned for Answer {
    fn level(&self) -> u32 {
        match split_answer(self).0.response {
            ResponseHead::Published { .. }
            | ResponseHead::Fetched { .. }
            | ResponseHead::Trimmed { .. }
            | ResponseHead::Pulled(..)
            | ResponseHead::Settled { .. }
            | ResponseHead::Available(..)
            | ResponseHead::Unknown => BASE_LEVEL,
            ResponseHead::Batch(outcomes) => outcomes.level(),
            ResponseHead::Refused(error) => error.level(),
        }
    }
}

impl Versioned for Outcome {
    fn level(&self) -> u32 {
        match self {
            Self::Published { .. } | Self::Unknown => BASE_LEVEL,
            Self::Refused(error) => error.level(),
        }
    }
}

impl Versioned for No {
    fn level(&self) -> u32 {
        match self {
            Self::Topic(..)
            | Self::Partition(..)
            | Self::Subscription(..)
            | Self::OffsetMoved(..)
            | Self::NumberPassed(..)
            | Self::PayloadTooLarge(..)
            | Self::TooLargeToForward
            | Self::ExpiresBeforeDue
            | Self::Message(..)
            | Self::Overloaded
            | Self::OverShare(..)
            | Self::Busy(..)
            | Self::NotReady
            | Self::DiskFull
            | Self::Frozen
            | Self::Damaged(..)
            | Self::Unread(..) => BASE_LEVEL,
        }
    }
}
