//! Roles and their grants. These are stored forms: append new variants at the end.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};

use super::name::{AccessName, Selector};
use super::pattern::GrantPattern;

/// The name of the built-in role with [`ClusterAccess::Admin`].
pub const ADMIN_ROLE: &str = "admin";
/// The name of the built-in role with [`ClusterAccess::Monitor`].
const MONITOR_ROLE: &str = "monitor";

static BUILT_IN: LazyLock<[Arc<Role>; 2]> = LazyLock::new(|| {
    let role = |name: &str, description: &str, cluster| Role {
        name: name.parse().expect("a valid name"),
        description: description.to_owned(),
        cluster,
        grants: Vec::new(),
        members: BTreeSet::new(),
    };
    [
        role(ADMIN_ROLE, "Allows everything", ClusterAccess::Admin),
        role(MONITOR_ROLE, "Reads status and metrics, but no messages", ClusterAccess::Monitor),
    ]
    .map(Arc::new)
});

/// A kind of operation on a topic, or on a subscription or consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Write messages.
    Publish,
    /// Read and acknowledge messages.
    Consume,
    /// Create, configure and delete.
    Manage,
    /// The three other actions.
    Admin,
}

impl Action {
    /// Returns the name that the API uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Consume => "consume",
            Self::Manage => "manage",
            Self::Admin => "admin",
        }
    }
}

/// The access to the cluster as a whole. Each level includes the lower ones.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum ClusterAccess {
    /// Only what the grants allow.
    #[default]
    None,
    /// Read status, metrics and settings, but no messages and no credentials.
    Monitor,
    /// Everything.
    Admin,
}

impl ClusterAccess {
    /// Returns the name that the API uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Monitor => "monitor",
            Self::Admin => "admin",
        }
    }
}

/// The permission to perform some actions on some topics and groups.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// The allowed actions.
    pub actions: BTreeSet<Action>,
    /// The patterns of topic names, and from feature level 9 those of MQTT topics.
    pub topics: Vec<GrantPattern>,
    /// The patterns of subscription and consumer group ids.
    pub groups: Vec<GrantPattern>,
}

impl Grant {
    /// Returns whether the grant includes an action.
    #[must_use]
    pub fn includes(&self, action: Action) -> bool {
        self.actions.contains(&action) || self.actions.contains(&Action::Admin)
    }
}

/// A named set of permissions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Role {
    /// The unique name.
    pub name: AccessName,
    /// Free text for operators.
    pub description: String,
    /// The access to the cluster as a whole.
    pub cluster: ClusterAccess,
    /// The access to topics and groups.
    pub grants: Vec<Grant>,
    /// The principals that have this role, in addition to the users and tokens that list it.
    pub members: BTreeSet<Selector>,
}

impl Role {
    /// Returns the roles that every cluster has.
    pub fn built_in() -> impl Iterator<Item = &'static Arc<Self>> {
        BUILT_IN.iter()
    }

    /// Returns whether a name is that of a built-in role.
    #[must_use]
    pub fn is_built_in(name: &str) -> bool {
        name == ADMIN_ROLE || name == MONITOR_ROLE
    }
}
