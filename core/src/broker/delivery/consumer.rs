//! The identity under which a client pulls and settles messages.

use crate::ids::{MemberId, SubscriptionId};

/// A consumer of a plain subscription, or a member of a group.
#[derive(Clone, Debug)]
pub(crate) struct ConsumerId {
    /// The subscription or group.
    pub(crate) subscription: SubscriptionId,
    pub(crate) member: Option<MemberId>,
}

impl ConsumerId {
    /// Splits the id of a request.
    pub(crate) fn of(id: &SubscriptionId) -> Self {
        match id.split_member() {
            Some((subscription, member)) => Self { subscription, member: Some(member) },
            None => Self { subscription: id.clone(), member: None },
        }
    }
}
