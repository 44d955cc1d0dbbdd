//! The feature level that each request and response between nodes requires, based on its wire form.

use super::{
    PeerRequest, PeerResponse, RequestHead, ResponseHead, WireError, WireFetchFrom, WireOutcome,
    WireSettlement, split_request, split_response,
};
use crate::level::{
    AGEING_LEVEL, BASE_LEVEL, CHAINS_LEVEL, GROUPS_LEVEL, LARGE_TABLES_LEVEL, OWNERS_LEVEL,
    PACKS_LEVEL, SAFE_DEFAULTS_LEVEL, Versioned,
};

impl Versioned for PeerRequest {
    fn level(&self) -> u32 {
        match split_request(self).0.request {
            RequestHead::AwaitTurn { .. } => AGEING_LEVEL,
            RequestHead::Prefetch(..)
            | RequestHead::Settle {
                settlement: WireSettlement::Probe(_) | WireSettlement::Disconnect(_),
                ..
            } => OWNERS_LEVEL,
            RequestHead::Fetch { from: WireFetchFrom::Delayed(_), .. } => SAFE_DEFAULTS_LEVEL,
            RequestHead::Fetch { from: WireFetchFrom::Packs(_), .. } => PACKS_LEVEL,
            RequestHead::Fetch { from: WireFetchFrom::Matching(..), .. } => LARGE_TABLES_LEVEL,
            RequestHead::Fetch { from: WireFetchFrom::Ordered(..), .. } => CHAINS_LEVEL,
            // Below this level, a member's id does not decode.
            RequestHead::Pull { subscription, .. }
            | RequestHead::Settle { subscription, .. }
            | RequestHead::Await { subscription, .. }
                if subscription.split_member().is_some() =>
            {
                GROUPS_LEVEL
            }
            RequestHead::Publish(..)
            | RequestHead::Batch(..)
            | RequestHead::Fetch { .. }
            | RequestHead::Trim { .. }
            | RequestHead::Pull { .. }
            | RequestHead::Settle { .. }
            | RequestHead::Await { .. } => BASE_LEVEL,
            RequestHead::PullAfter { .. } => GROUPS_LEVEL,
            RequestHead::Command(request) => request.command.level(),
        }
    }
}

impl Versioned for PeerResponse {
    fn level(&self) -> u32 {
        match split_response(self).0.response {
            ResponseHead::Published { .. }
            | ResponseHead::Fetched { .. }
            | ResponseHead::Trimmed { .. }
            | ResponseHead::Pulled(..)
            | ResponseHead::Settled { .. }
            | ResponseHead::Available(..)
            | ResponseHead::Unknown => BASE_LEVEL,
            ResponseHead::Command(response) => response.level(),
            ResponseHead::Batch(outcomes) => outcomes.level(),
            ResponseHead::Refused(error) => error.level(),
        }
    }
}

impl Versioned for WireOutcome {
    fn level(&self) -> u32 {
        match self {
            Self::Published { .. } | Self::Unknown => BASE_LEVEL,
            Self::Refused(error) => error.level(),
        }
    }
}

impl Versioned for WireError {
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
            Self::Append(_) | Self::Group(_) => GROUPS_LEVEL,
        }
    }
}
