//! Permissions by MQTT topic.
//!
//! The service layer knows only Sprawl topics. A client whose grant covers an MQTT topic therefore
//! acts on it with a lent role, which allows the mapped topics. ACLs and quotas still apply.

use std::borrow::Cow;

use sprawl_core::cluster::access::{Action, ClusterAccess, Grant, Role};
use sprawl_server_service::{Caller, ServiceError};

use super::settings::{EVENTS_TOPIC, MqttSettings, is_own_bridge_state, is_system};
use crate::Mqtt;

/// Returns the role that allows the mapped topics, and the subscriptions of all shares.
pub(super) fn lent_role(settings: &MqttSettings) -> Role {
    let topics = settings.topics().into_iter().chain([EVENTS_TOPIC.clone()]);
    let grant = Grant {
        actions: [Action::Publish, Action::Consume].into(),
        topics: topics.flat_map(|topic| topic.as_str().parse()).collect(),
        groups: vec!["mqtt-share.>".parse().expect("a valid pattern")],
    };
    Role {
        name: "mqtt".parse().expect("a valid name"),
        description: String::new(),
        cluster: ClusterAccess::None,
        grants: vec![grant],
        members: [].into(),
    }
}

impl Mqtt {
    /// Returns the caller that performs an action on a name or a filter for a client. The service
    /// layer then authorizes it.
    pub(super) fn acting<'a>(
        &self,
        caller: &'a Caller,
        client: &str,
        action: Action,
        requested: &str,
    ) -> Result<Cow<'a, Caller>, ServiceError> {
        if action == Action::Publish
            && is_system(requested)
            && !is_own_bridge_state(requested, client)
        {
            return Err(ServiceError::Denied("the topics below $SYS are read-only".to_owned()));
        }
        let granted = self.service.access().permissions(caller)?;
        Ok(match granted.is_some_and(|granted| granted.allows_mqtt(action, requested, client)) {
            true => {
                Cow::Owned(Caller { lent: Some(self.state.lent_role.clone()), ..caller.clone() })
            }
            false => Cow::Borrowed(caller),
        })
    }
}
